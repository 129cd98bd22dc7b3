"""Decides when a reply of the primary may pass. It does no I/O, and is told the time.

A barrier is a commit of the port itself. Its acknowledgement proves that a majority has all earlier WAL, and that no
other node serves until LEASE_S after its beginning. The gate is open during that lease, unless a cancel is in
progress. Otherwise a reply waits for a barrier that begins after it has arrived, or until the gate opens.

The standbys also grant the lease by messages, which do not queue behind WAL (`postgresql/lease.py`). That is enough
while the server shows only commits that a majority has, as it does by itself. It may show others before the first
barrier, after a barrier that has failed, and after a cancel. Then only a barrier opens the gate.

A cancel shuts the gate because it can end the wait of a commit for the standbys. PostgreSQL then reports success, and
shows the rows to all sessions. So a cancel is in progress from before its request is sent, until the acknowledgement of
a barrier that began when its signal could no longer reach a commit.

Nearly all cancels reach no commit, and a barrier may take long. So the port also *looks* at the server, again and
again, which waits for no WAL. A look tells which backends have made a commit visible since the look before. A cancel is
*harmless* as long as its backend was never among them. While all cancels are harmless, a look does for the replies
before it what a barrier would do, if the lease lasts. It also ends a harmless cancel as a barrier would.

A look cannot name the backend of a commit that has both begun and ended since the look before. Each cancel is then
judged by its own backend. It stays harmless if that is still where it was before the signal, in the same transaction or
idle. Otherwise it is in *doubt* until the session gets the error of a cancelled statement, which uses up the signal.

A signal that does not pass the port, as that of `pg_cancel_backend`, can end such a wait too. The port learns of that
*exposure* only afterwards, from the warning that the session gets. The gate is then shut until a later barrier.

During a pause, which a backup needs for a cut, no reply passes. The lease goes on, so its end opens the gate again.

A WAL sender also shows commits that still wait for the standbys (`streams`). So its replies have a queue of their own,
which neither a lease nor a look releases, but only a later barrier that is acknowledged outside a pause.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Generic, NamedTuple, TypeVar

from quorate.postgresql.channel import LEASE_S

Reply = TypeVar("Reply")

_IDLE_STATES: Final = ("idle", "idle in transaction", "idle in transaction (aborted)")


class Backend(NamedTuple):
    """A row of `pg_stat_activity`."""

    # With `track_activities = off`, these are "disabled" and empty.
    state: str
    statement_start: str
    is_waiting_for_client: bool
    has_written: bool
    is_waiting_for_standbys: bool = False


class Sight(NamedTuple):
    """The result of a look. The backends were read first."""

    # Those of the look's cancels that exist.
    backends: Mapping[int, Backend]
    # The backends whose commits have become visible since the look before; None if that may be any backend.
    committers: frozenset[int] | None
    # Whether there were further commits, of unknown backends.
    has_other_commits: bool = False
    # For some backends, a text that changes with each commit. These were read last.
    stages: Mapping[int, str] = {}


@dataclass(eq=False)
class Cancel:
    """A cancel in progress."""

    pid: int
    begun_at: float
    # That of its backend before the signal; empty if it is not known.
    stage: str = ""
    # Whether the server has closed the connection of the request, which it does after it has sent the signal.
    is_signalled: bool = False
    may_have_exposed: bool = False
    is_doubted: bool = False
    has_failed_statement: bool = False
    # The backend after the signal, as the latest barrier and the latest look have found it. These two run side by side,
    # so neither knows whether the other's row is older than its own.
    at_barrier: Backend | None = None
    at_look: Backend | None = None

    @property
    def is_harmless(self) -> bool:
        """Whether it has ended the wait of no commit so far."""
        return not self.may_have_exposed and (self.has_failed_statement or not self.is_doubted)

    @property
    def is_waiting_for_client(self) -> bool:
        """Whether its backend was last found in that state."""
        backend = self.at_look if self.is_harmless and self.at_look else self.at_barrier
        return backend is not None and backend.is_waiting_for_client


class Barrier(NamedTuple):
    """The state of the gate before the port reads the backends of the cancels, for a barrier or for a look."""

    begun_at: float
    # The replies that the gate has ever held.
    held_count: int
    cancels: tuple[Cancel, ...]
    signalled: frozenset[Cancel]
    # The replies of streams that it has ever held.
    streamed_count: int
    exposure_count: int


class Gate(Generic[Reply]):
    """The lease, the cancels in progress, and the held replies. One barrier and one look run at a time."""

    def __init__(self) -> None:
        # A reply passes at once if the clock, read after the reply, is below this. Otherwise it goes to `hold`.
        self.open_until = -math.inf
        self._lease_until = -math.inf
        # Whether a barrier has been acknowledged since the last `shut`, and has begun after the last exposure.
        self._is_confirmed = False
        self._exposure_count = 0
        self._held: list[Reply] = []
        # The replies that were held before those.
        self._former_count = 0
        # The same two for the replies of streams.
        self._streamed: list[Reply] = []
        self._former_streamed_count = 0
        self._cancels: dict[int, Cancel] = {}
        self._pause_count = 0

    @property
    def is_holding(self) -> bool:
        """Whether a reply waits, so that the next barrier should begin at once."""
        return bool(self._held)

    @property
    def held(self) -> Sequence[Reply]:
        """The replies that wait, oldest first."""
        return self._held

    @property
    def is_paused(self) -> bool:
        """Whether a cut is in progress."""
        return self._pause_count > 0

    @property
    def needs_looks(self) -> bool:
        """Whether a look can achieve anything."""
        return any(not cancel.may_have_exposed for cancel in self._cancels.values())

    def hold(self, reply: Reply) -> None:
        """Keep a reply until `acknowledge`, `finish_look`, `renew` or `resume` returns it."""
        self._held.append(reply)

    def hold_streamed(self, reply: Reply) -> None:
        """Keep a reply of a WAL sender until `acknowledge` returns it, also while the gate is open."""
        self._streamed.append(reply)

    def shut(self) -> None:
        """Give up the lease until the next barrier."""
        self.open_until = self._lease_until = -math.inf
        self._is_confirmed = False

    def note_exposure(self) -> None:
        """Handle a commit that is visible without the standbys. A barrier that is running may be before it."""
        self.shut()
        self._exposure_count += 1

    def pause(self) -> None:
        """Hold all replies until `resume`."""
        self._pause_count += 1
        self.open_until = -math.inf

    def resume(self, now: float) -> list[Reply]:
        """End one pause. Return the replies that pass."""
        self._pause_count -= 1
        return self._maybe_open(now)

    def renew(self, begun_at: float, now: float) -> list[Reply]:
        """Handle a lease that a majority has granted by messages. Return the replies that pass."""
        self._lease_until = max(self._lease_until, begun_at + LEASE_S)
        return self._maybe_open(now)

    def reset(self) -> None:
        """Give up the lease, the replies and the running barrier. Cancels stay, since backends outlive sessions."""
        self.shut()
        self._release(len(self._held))
        self._release_streamed(len(self._streamed))

    def begin_cancel(self, pid: int, now: float, stage: str = "") -> Cancel | None:
        """Shut the gate for a cancel request. Return None if one for that backend is still being sent."""
        earlier = self._cancels.get(pid)
        if earlier is not None and not earlier.is_signalled:
            return None
        self.open_until = -math.inf
        if earlier is None:
            self._cancels[pid] = Cancel(pid, now, stage)
        else:
            self._cancels[pid] = Cancel(pid, now, earlier.stage, may_have_exposed=not earlier.is_harmless)
        return self._cancels[pid]

    def note_failed_statement(self, pid: int) -> None:
        """Handle a session that has got the error of a cancelled statement."""
        if pid in self._cancels:
            self._cancels[pid].has_failed_statement = True

    def stalled_cancels(self, begun_before: float) -> list[int]:
        """Return the backends whose old cancels would end if their connections were closed."""
        return [
            cancel.pid
            for cancel in self._cancels.values()
            if cancel.begun_at < begun_before and (not cancel.is_signalled or cancel.is_waiting_for_client)
        ]

    def begin_barrier(self, now: float) -> Barrier:
        """Return what a barrier that begins now will cover."""
        cancels = tuple(self._cancels.values())
        signalled = frozenset(cancel for cancel in cancels if cancel.is_signalled)
        streamed_count = self._former_streamed_count + len(self._streamed)
        held_count = self._former_count + len(self._held)
        return Barrier(now, held_count, cancels, signalled, streamed_count, self._exposure_count)

    def acknowledge(self, barrier: Barrier, backends: Mapping[int, Backend], now: float) -> list[Reply]:
        """Handle the commit of a barrier, given the backends as they were before it. Return the replies that pass."""
        for cancel in barrier.cancels:
            cancel.at_barrier = self._follow(cancel, barrier, backends, earlier=cancel.at_barrier)
        self._is_confirmed = barrier.exposure_count == self._exposure_count
        streamed_count = 0 if self._pause_count else max(0, barrier.streamed_count - self._former_streamed_count)
        released = self._release_before(barrier) + self.renew(barrier.begun_at, now)
        return released + self._release_streamed(streamed_count)

    def begin_look(self, now: float) -> Barrier:
        """Return what a look that begins now will cover."""
        return self.begin_barrier(now)

    def finish_look(self, look: Barrier, sight: Sight | None, now: float) -> list[Reply]:
        """Handle the result of a look; None if it has failed. Return the replies that pass."""
        # Also the cancels that have begun meanwhile: the next look covers only the time after this one.
        for cancel in self._cancels.values():
            if sight is None or sight.committers is None or cancel.pid in sight.committers:
                cancel.may_have_exposed = True
            elif sight.has_other_commits and not (cancel.stage and cancel.stage == sight.stages.get(cancel.pid)):
                cancel.is_doubted = True
        if sight is None:
            return []
        for cancel in look.cancels:
            if cancel.is_harmless:
                cancel.at_look = self._follow(cancel, look, sight.backends, earlier=cancel.at_look)
        has_lease = self._is_confirmed and now < self._lease_until
        is_harmless = all(cancel.is_harmless for cancel in self._cancels.values())
        return (self._release_before(look) if has_lease and is_harmless else []) + self._maybe_open(now)

    def _follow(
        self, cancel: Cancel, barrier: Barrier, backends: Mapping[int, Backend], *, earlier: Backend | None
    ) -> Backend | None:
        """End a cancel whose signal can no longer reach a commit. Return its backend, if that was read after it."""
        if self._cancels.get(cancel.pid) is not cancel:
            return None  # it has ended, or a later cancel has replaced it
        backend, is_after_signal = backends.get(cancel.pid), cancel in barrier.signalled
        if backend is None or (is_after_signal and _is_past_signal(backend, earlier)):
            del self._cancels[cancel.pid]
        return backend if is_after_signal else None

    def _release_before(self, barrier: Barrier) -> list[Reply]:
        return [] if self._pause_count else self._release(max(0, barrier.held_count - self._former_count))

    def _maybe_open(self, now: float) -> list[Reply]:
        if self._is_confirmed and not self._cancels and not self._pause_count:
            self.open_until = self._lease_until
        return self._release(len(self._held)) if now < self.open_until else []

    def _release(self, count: int) -> list[Reply]:
        released, self._held = self._held[:count], self._held[count:]
        self._former_count += len(released)
        return released

    def _release_streamed(self, count: int) -> list[Reply]:
        released, self._streamed = self._streamed[:count], self._streamed[count:]
        self._former_streamed_count += len(released)
        return released

    def check_invariants(self, now: float) -> None:
        """Assert what must hold between calls."""
        if now < self.open_until:
            assert not self._held, "no reply overtakes a held one"
            assert not self._cancels, "a cancel shuts the gate"
            assert not self._pause_count, "a pause shuts the gate"
            assert self._is_confirmed, "a barrier precedes the first reply"


def _is_past_signal(backend: Backend, earlier: Backend | None) -> bool:
    """Return whether a signal that was sent before both rows of a backend can no longer end the wait of a commit.

    The signal sets a flag. The backend clears it after reading each message of the client, and turns it into an error
    between reporting a statement and running it (PostgresMain, exec_simple_query and exec_execute_message). So the flag
    is harmless once the backend is idle or has reported another statement, also in a pipeline.

    Any other state, such as "disabled", says nothing. Nor does a wait for the client alone, because the flag survives
    the wait for the data of COPY, and the commit can follow at once. But without a transaction id there is nothing to
    commit yet, and writing a row of COPY, or going on with a result, turns the flag into an error.
    """
    if backend.state in _IDLE_STATES:
        return True
    if backend.is_waiting_for_client and not backend.has_written:
        return True
    if earlier is None or not earlier.statement_start or not backend.statement_start:
        return False
    return backend.statement_start != earlier.statement_start
