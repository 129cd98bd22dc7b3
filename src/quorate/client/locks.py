"""Locks and semaphores: names that one client, or a few, hold at a time. Who holds a lock may lead.

The holder renews its lease in the background. If it cannot, its block is cancelled before another client can get the
lock. A paused process cannot be cancelled in time, so writes should also require the lock (`while_held`), or pass its
fencing token to the resource that they change.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Final, NamedTuple, Protocol

from quorate.base.common.commands import Hold
from quorate.base.common.keys import GRANTED_PREFIX, SEMAPHORE_MARK
from quorate.base.env import Clock, restarted
from quorate.client.binding import fork_count
from quorate.client.combiner import Combination, Combiner
from quorate.client.executor import Executor
from quorate.client.lock_cycles import enclosing_blocks, find_cycle, set_enclosing_blocks
from quorate.client.waiting_rooms import WaitingRooms
from quorate.client.watch import Watch
from quorate.kernel import SECOND, TimeSpan, parse_span
from quorate.kernel.errors import Conflict, ConnectionLost, LeaseLost, LockCycle, QuorateError, UsageError

log = logging.getLogger("quorate.locks")

LEASE_S_MIN: Final = 1.0
LEASE_S_MAX: Final = 86_400.0
NAME_BYTES_MAX: Final = 400
# Clocks of client and leader may differ by this share in speed.
_DRIFT_SHARE: Final = 0.02
# A renewal is late after this share of the lease, or after this time.
_LATE_SHARE: Final = 0.1
_LATE_S_MAX: Final = 2.0
_RELEASE_S_MAX: Final = 2.0
_RETRY_S: Final = 0.1


def _join(commands: list[list[bytes]]) -> list[bytes]:
    return [commands[0][0] + b"MANY", *[word for args in commands for word in args[1:]]]


_TAKES: Final = Combination(_join)
_RELEASES: Final = Combination(_join, timeout_s=_RELEASE_S_MAX)


class Held:
    """A lock that this client holds."""

    def __init__(self, name: bytes, fencing_token: int, ends_at: float, clock: Clock) -> None:
        self.name = name
        # Grows from holder to holder. A resource outside of the cluster should refuse lower tokens than it has seen.
        self.fencing_token = fencing_token
        # When the lease ends, by the clock of the event loop, unless it is renewed.
        self.ends_at = ends_at
        # The same time, but current: uvloop reads its clock only once per turn, so it misses blocking calls.
        self._clock = clock
        # Set when it was released or lost. No renewal that was in progress can undo that.
        self.has_ended = False
        # Set while another process renews the lease too. Returns the end that it has reached; see `LeaseTerms`.
        self.read_other_end: Callable[[], float] | None = None

    @property
    def remaining(self) -> float:
        """Seconds for which this client certainly holds the lock without a renewal; 0 if it may have lost it."""
        if self.has_ended:
            return 0.0
        if self.read_other_end is not None:
            self.ends_at = max(self.ends_at, self.read_other_end())
        return max(0.0, self.ends_at - self._clock.now() / SECOND)

    @property
    def hold(self) -> Hold:
        """The condition for writes that require the lock."""
        return Hold(self.name, self.fencing_token)


class LeaseTerms(NamedTuple):
    """What another process of the same machine needs to renew a lock that is held."""

    # The command that takes and renews it.
    take: list[bytes]
    epoch: int
    lease_s: float

    async def renew(self, executor: Executor) -> float:
        """Try once to renew the lease. Return its new end, by the clock of `Held`; 0 if it had ended."""
        ends_at = _end_from_now(executor, self.lease_s)
        if await executor.send(list(self.take), is_write=True) == self.epoch:
            return ends_at
        await executor.send([b"QUORATE.RELEASE", *self.take[1:3]], is_write=True)  # this has asked for it again
        return 0.0


def _end_from_now(executor: Executor, lease_s: float) -> float:
    return executor.env.clock.now() / SECOND + lease_s * (1 - _DRIFT_SHARE)


class Keeper(Protocol):
    """Renews locks from another thread while their event loop is blocked."""

    def add(self, holder: bytes, lock: "Lock") -> None:
        """Keep a lock of the running loop."""

    def remove(self, holder: bytes) -> None:
        """Stop keeping a lock."""


class Lock:
    """A lock, or one of several places of a semaphore. Use it once: `async with db.lock("name") as held`.

    Clients get the lock in the order in which they asked for it.

    Raises:
        TimeoutError: The wait took longer than `timeout`.
        LeaseLost: Raised at the end of the block. The lease ended before the block did.
        LockCycle: The wait would never end, because the holder waits for a lock in whose block the caller is.
    """

    def __init__(
        self,
        executor: Executor,
        name: bytes,
        lease: TimeSpan,
        slot_count: int = 1,
        *,
        wait: bool = True,
        timeout: TimeSpan | None = None,
        releases: dict[asyncio.Task[None], None],
        keeper: Keeper | None = None,
        combiner: Combiner | None = None,
        rooms: WaitingRooms | None = None,
    ) -> None:
        lease = parse_span(lease, "lease")
        if not LEASE_S_MIN <= lease <= LEASE_S_MAX:
            raise UsageError(f"lease must be from {LEASE_S_MIN:g} to {LEASE_S_MAX:g} seconds, got {lease!r}")
        if not 1 <= len(name) <= NAME_BYTES_MAX:
            raise UsageError(f"the name must have from 1 to {NAME_BYTES_MAX} bytes, got {len(name)}")
        if not isinstance(slot_count, int) or slot_count < 1:
            raise UsageError(f"slots must be an integer of at least 1, got {slot_count!r}")
        self._timeout_s = None if timeout is None else parse_span(timeout, "timeout")
        if self._timeout_s is not None and not 0 < self._timeout_s < math.inf:
            raise UsageError(f"timeout must be a number of seconds above 0, or None, got {timeout!r}")
        self._executor = executor
        # Releases in progress in the background; the database waits for them before it closes.
        self._releases = releases
        self._keeper = keeper
        self._combiner = combiner or Combiner(executor)
        self._rooms = rooms
        self._name = name
        self.lease = lease
        self._finds_cycles = slot_count == 1
        self._request = [b"QUORATE.TAKE", name, b"", b"%d" % round(lease * 1000), b"%d" % slot_count]
        self._choose_holder()
        self._may_wait = wait
        if not wait:
            self._request.append(b"NOWAIT")
        self._held: Held | None = None
        self._is_lost = self._is_released = False
        # If set, the block goes on while no node answers, and `Held.remaining` is 0 meanwhile. A new leader begins all
        # leases again, so the lock may turn out to be held still. Its holder must fence all that it does.
        self.outlasts_outages = False
        self._renewal: asyncio.Task[None] | asyncio.TimerHandle | None = None
        # Cancels the block when the lease ends; None without a block.
        self._limit: asyncio.Timeout | None = None
        self._expiry: asyncio.TimerHandle | None = None

    def _choose_holder(self) -> None:
        self._fork_count = fork_count()
        self._holder = self._request[2] = b"%016x" % self._executor.rng.getrandbits(64)

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to the parent of this process, which alone may release it."""
        return self._fork_count != fork_count()

    @property
    def holder(self) -> bytes | None:
        """The name under which this process holds the lock; None if it does not."""
        return self._holder if self._held is not None and self._held.remaining and not self.is_inherited else None

    @property
    def terms(self) -> LeaseTerms:
        """See `LeaseTerms`."""
        assert self._held is not None, "the lock was acquired"
        return LeaseTerms(list(self._request), self._held.fencing_token, self.lease)

    def enter_block(self) -> None:
        """Note that the calling task or thread will release the lock, so its waits delay that."""
        if self._finds_cycles:
            set_enclosing_blocks((*enclosing_blocks(), self))

    async def acquire(self) -> Held:
        """Wait for the lock, and renew it in the background until `release`."""
        if self._held is not None:
            raise UsageError("a lock object is used only once; call db.lock() again")
        if self.is_inherited:
            self._choose_holder()
        try:
            epoch, ends_at = await self._obtain_in_time()
        except Exception, asyncio.CancelledError:  # not GeneratorExit: then no loop could run the release
            self._release_later()
            raise
        if not epoch:
            raise Conflict(f"another client holds the lock {self._name.decode(errors='replace')!r}")
        held = self._held = Held(self._name, epoch, ends_at, self._executor.env.clock)
        # Most locks are released before their first renewal, and a timer costs less than a task.
        self._renewal = asyncio.get_running_loop().call_later(self._renewal_delay(held), self._start_renewals, held)
        if self._keeper is not None:
            self._keeper.add(self._holder, self)
        return held

    async def _obtain_in_time(self) -> tuple[int, float]:
        if self._timeout_s is None:
            return await self._obtain()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._timeout_s):
                return await self._obtain()
        raise TimeoutError(f"the wait for {self._awaited()} took over {self._timeout_s} s")

    def _awaited(self) -> str:
        return repr(self._name.decode(errors="replace"))

    async def _obtain(self) -> tuple[int, float]:
        """Like `_take`, but wait for the lock if the caller wants that."""
        if not self._may_wait:
            return await self._take()
        # Others find a circle of locks only through waiters that the cluster knows.
        if self._rooms is None or asyncio._get_running_loop() is None or (self._finds_cycles and enclosing_blocks()):
            return await self._ask_and_wait()
        async with self._rooms.turn_to_ask(self._name):
            return await self._ask_and_wait()

    async def _ask_and_wait(self) -> tuple[int, float]:
        ends_at = self._end_from_now()
        epoch = await self._combiner.write(list(self._request), _TAKES, on_late=self._release_later)
        return (epoch, ends_at) if epoch else await self._wait_unless_in_cycle()

    async def _take(self) -> tuple[int, float]:
        """Ask for the lock, or renew it; return the epoch (0: others hold it) and when the lease ends."""
        ends_at = self._end_from_now()
        epoch: int = await self._executor.write(list(self._request))
        return epoch, ends_at

    async def _wait_unless_in_cycle(self) -> tuple[int, float]:
        if not self._finds_cycles or not (blocks := enclosing_blocks()):
            return await self._wait()

        async def search() -> LockCycle | None:
            if cycle := await find_cycle(self._executor, self._name, self._holder, blocks):
                limit.reschedule(0)
            return cycle

        try:
            async with asyncio.timeout(None) as limit:
                searching = asyncio.create_task(search(), name="look for a circle of locks")
                try:
                    return await self._wait()
                finally:
                    searching.cancel()
        except TimeoutError as cause:
            raise (searching.result() if limit.expired() else None) or cause from None

    async def _wait(self) -> tuple[int, float]:
        while True:
            # If changes may have been missed, watch again.
            with contextlib.suppress(ConnectionLost):
                async with Watch(self._executor, GRANTED_PREFIX + self._holder) as grants:
                    while True:
                        # First because the lock may have been granted before the watch began, later to keep the place
                        # in the queue.
                        epoch, ends_at = await self._take()
                        if epoch:
                            return epoch, ends_at
                        with contextlib.suppress(TimeoutError):
                            async with asyncio.timeout(self.lease / 3):
                                await anext(grants)
            await asyncio.sleep(_RETRY_S)

    def _renewal_delay(self, held: Held) -> float:
        """Return the time until a third of the lease has passed; a short time if it has already."""
        return max(_RETRY_S, held.remaining - self.lease * 2 / 3)

    def _start_renewals(self, held: Held) -> None:
        self._renewal = asyncio.create_task(self._renew(held), name="renew a lock")
        if self._limit is not None:
            self._check_lease(held)

    @restarted
    async def _renew(self, held: Held) -> None:
        while self._may_be_held(held):
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(self.lease / 3):
                    with self._kept_if_late(self._executor, held):
                        epoch, ends_at = await self._take()
                self._on_renewed(held, epoch, ends_at)
            if self._may_be_held(held):
                await asyncio.sleep(min(held.remaining or math.inf, self._renewal_delay(held)))
        self._check_lease(held)

    def _may_be_held(self, held: Held) -> bool:
        return not held.has_ended if self.outlasts_outages else held.remaining > 0

    @contextlib.contextmanager
    def _kept_if_late(self, executor: Executor, held: Held) -> Iterator[None]:
        """While a renewal is late, ask for one that does not wait for a long command."""
        task = asyncio.create_task(self._keep(executor, held), name="keep a lock")
        try:
            yield
        finally:
            task.cancel()

    async def _keep(self, executor: Executor, held: Held) -> None:
        while True:
            await asyncio.sleep(min(self.lease * _LATE_SHARE, _LATE_S_MAX))
            ends_at = self._end_from_now()
            with contextlib.suppress(QuorateError):
                (epoch,) = await executor.admin([b"KEEP", *self._request[1:5]])
                if epoch == held.fencing_token and held.remaining:
                    self._on_renewed(held, epoch, ends_at)

    def _on_renewed(self, held: Held, epoch: int, ends_at: float) -> None:
        if epoch == held.fencing_token:
            held.ends_at = max(held.ends_at, ends_at)
        else:
            held.has_ended = True

    @property
    def overdue_in(self) -> float:
        """Seconds until half of the lease has passed without a renewal. For a `Keeper`, as are the next two methods."""
        return (self._held.remaining if self._held is not None else 0.0) - self.lease / 2

    def extend(self) -> None:
        """Begin the lease again without asking the cluster, unless it has ended."""
        ends_at = self._end_from_now()
        if self._held is not None and self._held.remaining:
            self._on_renewed(self._held, self._held.fencing_token, ends_at)

    async def renew_through(self, executor: Executor) -> None:
        """Try once to renew the lease, with an executor of another thread."""
        assert self._held is not None, "the lock was acquired"
        ends_at = self._end_from_now()
        with contextlib.suppress(QuorateError):
            # Without a session, because a renewal may be applied twice.
            with self._kept_if_late(executor, self._held):
                epoch = await executor.send(list(self._request), is_write=True)
            self._on_renewed(self._held, epoch, ends_at)
            if epoch != self._held.fencing_token:  # it was released or lost meanwhile, and this has asked for it again
                await executor.send([b"QUORATE.RELEASE", self._name, self._holder], is_write=True)

    def _end_from_now(self) -> float:
        return _end_from_now(self._executor, self.lease)

    def _check_lease(self, held: Held) -> None:
        """Report the loss and cancel the block if the lease has ended. Otherwise check again at its end."""
        if self._expiry is not None:
            self._expiry.cancel()
        if remaining_s := held.remaining:
            self._expiry = asyncio.get_running_loop().call_later(max(remaining_s, 0.001), self._check_lease, held)
            return
        if self._may_be_held(held):
            return
        held.has_ended = True
        self._stop_timers()
        self._log_loss()
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(0)

    def _log_loss(self) -> None:
        """Log it once, for holders that cannot be cancelled or that ignore the cancellation."""
        if not self._is_lost:
            self._is_lost = True
            log.warning("the lease of %r was lost", self._name.decode(errors="replace"))

    def stop_renewals(self) -> None:
        """Stop renewing, so that the lease ends by itself."""
        self._stop_timers()
        if self._held is not None and self._limit is not None and not self._held.has_ended:
            self._check_lease(self._held)

    def _stop_timers(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None
        if self._renewal is not None:
            self._renewal.cancel()
            self._renewal = None  # its context refers to the previous lock of this task, and so on
        if self._keeper is not None:
            self._keeper.remove(self._holder)

    async def release(self) -> None:
        """Give up the lock, or the wait for it. If no node answers soon, the lease ends by itself."""
        if self.is_inherited:
            return
        self._stop_timers()
        was_held = self._held is not None and not self._is_released
        if self._held is not None and was_held:
            if not self._held.remaining:
                self._log_loss()
            self._is_released = self._held.has_ended = True
        with contextlib.suppress(QuorateError, TimeoutError):
            if not await self._combiner.write([b"QUORATE.RELEASE", self._name, self._holder], _RELEASES) and was_held:
                self._log_loss()  # another client has ended the tenure since the last renewal

    def _release_later(self) -> None:
        """Release in the background, so that the caller does not wait for nodes that may be unreachable."""
        task = asyncio.create_task(self.release(), name="release a lock")
        self._releases[task] = None
        task.add_done_callback(self._releases.pop)

    def lease_lost(self) -> LeaseLost:
        """Return the error for a block whose lease ended."""
        return LeaseLost(f"the lease of {self._name.decode(errors='replace')!r} ended before its block did")

    def report_loss(self, error: BaseException | None) -> None:
        """Raise LeaseLost if the lease was lost. If the block has an error of its own, add a note to that instead."""
        if self._is_lost:
            if error is None:
                raise self.lease_lost()
            error.add_note(f"LeaseLost: {self.lease_lost()}")

    async def __aenter__(self) -> Held:
        held = await self.acquire()
        self._limit = await asyncio.timeout(None).__aenter__()
        if held.remaining < self.lease / 2:  # otherwise the timer of the first renewal comes in time
            self._check_lease(held)
        self.enter_block()
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._limit is not None, "the block was entered"
        assert self._held is not None, "the lock was acquired"
        if self.is_inherited:
            return
        self._stop_timers()
        try:
            await self._limit.__aexit__(kind, error, trace)
        except TimeoutError:
            self._release_later()
            raise self.lease_lost() from None
        if not self._held.remaining and not self._is_released:
            self._log_loss()
            self._release_later()
        else:
            try:
                await self.release()
            except asyncio.CancelledError:
                self._release_later()
                raise
        self.report_loss(error)


class Semaphore(Lock):
    """One place of a semaphore. The client that has asked last decides how many there are."""

    def _choose_holder(self) -> None:
        super()._choose_holder()
        self._holder = self._request[2] = SEMAPHORE_MARK + self._holder


def check_held(value: object) -> None:
    """Raise UsageError unless a value is a lock that was acquired."""
    if not isinstance(value, Held):
        raise UsageError(f"while_held must be what `async with db.lock(…) as held` returns, got {value!r}")
