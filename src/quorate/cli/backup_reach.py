"""What `backup restore` and `backup open` say and check before their long work: the cluster, and the times."""

import math
import shlex
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from quorate.kernel.errors import Corrupt, UsageError

if TYPE_CHECKING:
    from quorate.node import backups
    from quorate.node.backups.postgresql.formats import Moment
    from quorate.node.backups.repository import Backup

_TIME_OPTIONS: Final = ("--before", "--before-index", "--backup")


def with_postgresql(timeline: "backups.Timeline", wanted: "backups.Point") -> "backups.Point":
    """Return the last moment with rows before a point. Raise UsageError or Corrupt if that is too early."""
    from quorate.node.backups import reach
    from quorate.node.backups.repository import to_date

    point = timeline.with_postgresql(wanted)
    if point.moment is None and (other := timeline.nearest_with_postgresql(point.backup)):
        raise UsageError(
            f"this state has no PostgreSQL, so the restored cluster would have no rows. The nearest backup with "
            f"PostgreSQL is number {other.number}, of {to_date(other.cluster.time_us)}; choose that, or give "
            "--without-postgresql"
        )
    try:
        reach.require_no_loss(timeline, wanted, point)
        reach.require_no_gap(timeline, wanted, point)
    except (Corrupt, UsageError) as cause:
        advice = advice_for(reach.option_for(point)) if point.moment else "--without-postgresql restores the rest"
        raise type(cause)(f"{cause}. {advice}") from cause
    if point.moment is not None:
        require_wal(timeline, point.backup, point.moment, reach.option_for)
    return point


def point_before(timeline: "backups.Timeline", time_us: int) -> "backups.Point":
    """Return the state before a time. Raise UsageError if the log does not cover it."""
    from quorate.node.backups.repository import to_date
    from quorate.node.backups.timeline import NotCovered

    try:
        return timeline.before(time_us)
    except NotCovered as cause:
        raise UsageError(f"{cause}. {advice_for(f'--before {to_date(cause.earlier_us)}')}") from cause


def require_wal(
    timeline: "backups.Timeline", backup: "Backup", moment: "Moment", option_for: Callable[["backups.Point"], str]
) -> None:
    """Raise Corrupt if a piece is missing between the base of a backup and a moment."""
    from quorate.node.backups import reach

    try:
        timeline.archive.pieces(backup, moment)
    except Corrupt as cause:
        earlier = reach.last_with_wal(timeline, backup)
        advice = advice_for(option_for(earlier)) if earlier else "No earlier time has its WAL"
        raise Corrupt(f"{cause}. {advice}") from cause


def heading(backup: "Backup", wanted_us: float, reached_us: int) -> str:
    """Return the first line of a restore. `wanted_us` is that of a `Point`."""
    from quorate.node.backups.repository import to_date

    if wanted_us == math.inf:
        wanted = "the latest state"
    else:
        wanted = f"the state before {to_date(int(wanted_us))}" if wanted_us else f"backup {backup.number}"
    return f"cluster {backup.cluster.name!r}: wanted {wanted}; this reaches {to_date(reached_us)}"


def advice_for(option: str) -> str:
    """Return the end of a refusal, with this command for an earlier time."""
    return f"Nothing was written. For the earlier time, run:\n  {command_with(option, sys.argv[1:])}"


def command_with(option: str, words: Sequence[str]) -> str:
    """Return a command line with an option in place of the one that has chosen its time."""
    kept = [
        word
        for previous, word in zip(["", *words], words, strict=False)
        if previous not in _TIME_OPTIONS and word.partition("=")[0] not in _TIME_OPTIONS
    ]
    return f"{shlex.join(['quorate', *kept])} {option}"
