"""Decides which backups have expired, although any clock that has dated them may have been wrong.

The age of a backup is the sum of the steps from each later backup to the next, and from the last one to the present. A
clock that jumps makes one step unusually long, so such a step counts as a usual one. A cluster that was switched off
for a month looks the same, and so keeps its backups too.
"""

from contextlib import suppress
from itertools import pairwise
from statistics import median_low
from typing import Final

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.pruning import remove_before
from quorate.node.backups.repository import Repository

# Backups by hand have no usual step, and little is lost if a step as short as this is wrong.
_BELIEVED_STEP_US: Final = 600_000_000


def oldest_needed(dates: dict[int, int], now_us: int, keep_us: int) -> int | None:
    """Return the newest backup that has an age of `keep_us`, given the dates of all by their ascending numbers."""
    if not dates:
        return None
    steps = [later - earlier for earlier, later in pairwise([*dates.values(), now_us])]
    usual_us = _usual_step_us(steps[:-1] or steps)
    age_us = 0
    for number, step_us in zip(reversed(dates), reversed(steps), strict=True):
        is_believed = step_us <= max(2 * usual_us, _BELIEVED_STEP_US)
        age_us += max(0, step_us) if is_believed else usual_us
        if min(age_us, now_us - dates[number]) >= keep_us:
            return number
    return None


def _usual_step_us(steps: list[int]) -> int:
    """Return the median step. For each step back there was a jump ahead, which does not count either."""
    ahead = sorted(step for step in steps if step >= 0)
    back_count = len(steps) - len(ahead)
    believed = ahead[: max(0, len(ahead) - back_count)]
    if back_count and len(believed) < 2:
        return 0
    return median_low(believed)


def remove_expired(repository: Repository, now_us: int, keep_s: float, known: dict[int, int] | None = None) -> int:
    """Remove what is not needed to restore this much of the past; return the number of removed backups.

    `known` keeps the dates of backups between calls, so that each is read only once for that.
    """
    numbers, known = repository.numbers(), {} if known is None else known
    for number in known.keys() - numbers:
        del known[number]
    for number in numbers:
        with suppress(Corrupt, Unreadable, UsageError):  # it is removed when a later one is old enough
            if number not in known:
                known[number] = repository.backup(number).cluster.time_us
    oldest = oldest_needed(dict(sorted(known.items())), now_us, round(keep_s * 1e6)) or 0
    if oldest <= numbers[0] and len(known) < len(numbers):  # none has expired, and any block may be in use
        return 0
    return remove_before(repository, oldest)
