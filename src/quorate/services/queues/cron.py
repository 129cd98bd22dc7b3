"""Cron expressions in time zones. cronsim matches wall-clock times; this file decides which instants they mean.

cronsim can do that too, but only for five fields, and it misses ticks where clocks move by 30 minutes or at midnight.
"""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final

import cronsim

NICKNAMES: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


def next_match(expression: str, after: datetime) -> datetime:
    """Return the first tick after an instant, in its zone. Raise CronSimError, or StopIteration if there is none.

    As in Debian's cron, an expression whose minute or hour begins with `*` follows the clock: it ticks in both passes
    of a repeated hour, and not in a skipped one. Any other ticks in the first pass, or when the skipped time ends.
    """
    wall = after.replace(tzinfo=None)
    matches = cronsim.CronSim(expression, wall)
    follows_clock = any(field.startswith("*") for field in expression.split()[-5:-3])
    ticks = [next(_ticks(matches, after, follows_clock=follows_clock))]
    # In the first pass of a repeated time, earlier times of the clock are still to come.
    if follows_clock and (repeated_s := after.replace(fold=1).timestamp() - after.timestamp()):
        earlier = cronsim.CronSim(expression, wall - timedelta(seconds=repeated_s))
        ticks.append(next(_ticks(earlier, after, follows_clock=True)))
    return min(ticks, key=datetime.timestamp)


def _ticks(matches: Iterator[datetime], after: datetime, *, follows_clock: bool) -> Iterator[datetime]:
    for match in matches:
        tick = match.replace(tzinfo=after.tzinfo, fold=0)
        if follows_clock:
            instants = [tick, tick.replace(fold=1)] if _exists(tick) else []
        else:
            while not _exists(tick):
                tick = tick.replace(second=0) + timedelta(minutes=1)
            instants = [tick]
        yield from (instant for instant in instants if instant.timestamp() > after.timestamp())


def _exists(time: datetime) -> bool:
    return time.astimezone(UTC).astimezone(time.tzinfo).replace(tzinfo=None) == time.replace(tzinfo=None)
