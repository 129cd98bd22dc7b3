"""The time of the cluster, for `now()` and its kin, without a request for each call.

A client compares its monotonic clock with the leader's time when it first needs that, and again when the comparison
is old. The error is at most the duration of that request. A wall clock that is right within this error is used as it
is, so that `now()` is never before a time that the application has read earlier.
"""

from functools import partial
from typing import Final, NamedTuple

from quorate.kernel import MILLISECOND, seconds
from quorate.sql.databases.keys import repeated
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import messages

_VALID_FOR: Final = seconds(30)
_TOLERANCE_NS: Final = 20 * MILLISECOND
_ATTEMPT_COUNT: Final = 3
_KEY: Final = "time of the cluster"


class LocalMoment(NamedTuple):
    """What the two clocks of this machine have shown together."""

    monotonic_ns: int
    wall_ns: int

    def has_jump_since(self, other: "LocalMoment") -> bool:
        """Return whether the wall clock was set in between, or the machine has slept."""
        return abs(self.wall_ns - other.wall_ns - (self.monotonic_ns - other.monotonic_ns)) > _TOLERANCE_NS


class _Comparison(NamedTuple):
    """At the moment, the cluster's time was between `earliest_ns` and `error_ns` later."""

    moment: LocalMoment
    earliest_ns: int
    error_ns: int


def local_moment(session: Session) -> LocalMoment:
    """Read the clocks of this machine."""
    clock = session.store.pages.db.executor.env.clock
    return LocalMoment(clock.now(), clock.wall_ns())


def cluster_time_ns(session: Session, moment: LocalMoment) -> int:
    """Return the cluster's time at a moment, in ns since 1970."""
    shared = session.store.pages.db.extensions
    known: _Comparison | None = shared.get(_KEY)
    now = local_moment(session)
    if known is None or now.monotonic_ns - known.moment.monotonic_ns > _VALID_FOR or now.has_jump_since(known.moment):
        known = session.runner.run(_best_comparison(session))
        shared[_KEY] = known
    if 0 <= known.moment.wall_ns - known.earliest_ns <= known.error_ns and not moment.has_jump_since(known.moment):
        return moment.wall_ns
    return known.earliest_ns + known.error_ns // 2 + moment.monotonic_ns - known.moment.monotonic_ns


async def _best_comparison(session: Session) -> _Comparison:
    found = []
    for _ in range(_ATTEMPT_COUNT):
        found.append(await repeated(session.store.pages.db, partial(_compare, session)))
        if found[-1].error_ns <= _TOLERANCE_NS:
            break
    return min(found, key=lambda one: one.error_ns)


async def _compare(session: Session) -> _Comparison:
    store = session.store
    before = local_moment(session)
    time_ms = messages.HEARTBEAT_ANSWERS.decode(await store.presence.ask(messages.Heartbeat([]))).time_ms
    after = local_moment(session)
    return _Comparison(after, time_ms * MILLISECOND, after.monotonic_ns - before.monotonic_ns + MILLISECOND)
