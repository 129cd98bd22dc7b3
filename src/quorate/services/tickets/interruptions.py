"""What PostgreSQL can do to an attempt, and how often that does not count. `outages.py` finds out which it was."""

import enum
import math
import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.client import Database
from quorate.services.tickets import counters
from quorate.services.tickets.sources import TicketSource

READ_ONLY: Final = "25006"
# A serialization failure, and a deadlock.
_CONFLICTS: Final = ("40001", "40P01")
# idle_in_transaction_session_timeout, and transaction_timeout.
_OWN_TIMEOUTS: Final = ("25P03", "25P04")
# Older releases of psycopg drop the code of an error that closes the connection, and keep only the server's text.
_OWN_TIMEOUT_TEXT: Final = re.compile("terminating connection due to (idle-in-)?transaction timeout")
# A broken connection, a shutdown, a crash, a start, a database that takes no connections, and too many of them.
_SERVER_GONE: Final = ("08", "57P01", "57P02", "57P03", "55000", "53300", READ_ONLY)
_KEY_COUNT_MAX: Final = 10_000
# All processes together repeat a piece of work as often as this many would alone.
_PROCESS_COUNT: Final = 4
_COUNTER_KEEP_S: Final = 86_400


class Interruption(enum.Enum):
    """What PostgreSQL has done to an attempt."""

    # No connection to a primary could be opened.
    UNREACHABLE = enum.auto()
    # The connection was lost or read-only, and so was one of our own.
    OUTAGE = enum.auto()
    # Only the handler's connection was lost: an administrator or the handler itself has ended it.
    DISCONNECTED = enum.auto()
    # A write was refused as read-only, which the handler may have chosen.
    READ_ONLY = enum.auto()
    # A move has paused the writes, or has sent them to another server. The handler is never the cause.
    FENCED = enum.auto()
    # Another transaction has won.
    CONFLICT = enum.auto()


class ExcuseLimits(NamedTuple):
    """What differs between the kinds of workers."""

    # How often a process repeats one piece of work without counting the attempt.
    free_counts: dict[Interruption, float]
    # What a failure counts as while its server is still down.
    while_down: Interruption


LIMITS: Final = ExcuseLimits(
    free_counts={
        Interruption.UNREACHABLE: math.inf,
        Interruption.OUTAGE: 25,
        Interruption.DISCONNECTED: 2,
        Interruption.READ_ONLY: 0,
        Interruption.FENCED: math.inf,
        Interruption.CONFLICT: 25,
    },
    while_down=Interruption.OUTAGE,
)
"""Of Quorate's own workers. Their work waits for the end of an outage before it begins again, so only work that crashes
the server reaches the limit for outages."""


def sqlstate_of(error: BaseException) -> str | None:
    """Return the code of a driver's error, which Django or SQLAlchemy may have wrapped."""
    cause = error.__cause__ or error
    return getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)


def is_of_fence(error: BaseException) -> bool:
    """Return whether the fence of a move has raised an error. See `postgresql/moves/side.py`."""
    cause: BaseException | None = error
    while cause is not None:
        if getattr(getattr(cause, "diag", cause), "constraint_name", None) == "quorate_fence":
            return True
        cause = cause.__cause__
    return False


def is_server_gone(error: BaseException) -> bool:
    """Return whether the error of a statement of ours shows an outage. Errors of the network have no code."""
    state = sqlstate_of(error)
    return state is None or state.startswith(_SERVER_GONE)


def is_own_timeout(error: BaseException | None) -> bool:
    """Return whether the server has ended a session for the handler's slowness, now or in an error before this one."""
    while error is not None:
        state = sqlstate_of(error)
        if state in _OWN_TIMEOUTS or (state is None and _OWN_TIMEOUT_TEXT.search(str(error))):
            return True
        error = error.__context__
    return False


def interruption_in(error: BaseException) -> Interruption | None:
    """Return what the code of a handler's error shows."""
    state = sqlstate_of(error)
    if is_of_fence(error):
        return Interruption.FENCED
    if state in _CONFLICTS:
        return Interruption.CONFLICT
    if state == READ_ONLY:
        return Interruption.READ_ONLY
    return None


@dataclass(slots=True)
class _History:
    counts: dict[Interruption, int] = field(default_factory=dict)
    awaited: TicketSource | None = None


class Excuses:
    """What a process remembers of the interrupted attempts of each piece of work. It forgets the oldest work first.

    A process that is replaced after each piece of work would never reach its limit. So the cluster counts too.
    """

    def __init__(self, limits: ExcuseLimits = LIMITS) -> None:
        self._limits = limits
        self._histories: dict[str, _History] = {}

    async def grant(
        self, db: Database, prefix: bytes, key: str, interruption: Interruption, source: TicketSource | None
    ) -> bool:
        """Record an interruption, and return whether the attempt is free. The worker may write keys with the prefix."""
        history = self._histories.pop(key, None) or _History()
        self._histories[key] = history
        if len(self._histories) > _KEY_COUNT_MAX:
            del self._histories[next(iter(self._histories))]
        history.counts[interruption] = history.counts.get(interruption, 0) + 1
        lasting = (Interruption.UNREACHABLE, Interruption.OUTAGE, Interruption.FENCED)
        history.awaited = source if interruption in lasting else None
        free_count = self._limits.free_counts[interruption]
        if free_count == math.inf:
            return True
        if history.counts[interruption] > free_count:
            return False
        counter = prefix + f"excuses:{interruption.name.lower()}:{key}".encode()
        return await counters.increment(db, counter, keep_s=_COUNTER_KEEP_S) <= _PROCESS_COUNT * free_count

    def awaited_by(self, key: str) -> TicketSource | None:
        """Return the database that must be up before some work begins again."""
        history = self._histories.get(key)
        return None if history is None else history.awaited
