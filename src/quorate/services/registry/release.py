"""Canary and blue-green releases: move the calls to a new version in steps, and back if more of them fail.

All state is in the store. A controller changes the record only if it is still the one that it judged, so any number of
controllers may run, crash and resume. The same transaction removes the counts, so each step is judged by its own calls.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.client import Database, Transaction
from quorate.kernel.errors import Conflict, UsageError
from quorate.services.registry.catalog import Catalog
from quorate.services.registry.gateways import GatewayMeter, Roster
from quorate.services.registry.traffic import ReleaseState, Tally, read_release, release_keys
from quorate.services.running import OUTAGES
from quorate.services.values import Span, to_seconds

_CHECK_INTERVAL_S: Final = 1.0
# A difference of this many standard errors is not chance (two-proportion z-test).
_SIGNIFICANCE: Final = 3
_COUNTS: Final = (b"old_calls", b"old_errors", b"new_calls", b"new_errors")


def judge(
    state: ReleaseState, old: Tally, new: Tally, *, healthy_count: int, elapsed_s: float, silent: Sequence[str] = ()
) -> ReleaseState:
    """Return the next state of a running release; the same state while its step continues.

    `silent` names the gateways whose counts are missing.
    """
    if state.percent == 100:
        old = state.baseline
    measured = f"{new.errors} of {new.calls} new and {old.errors} of {old.calls} old calls failed"
    sides, excess = ((old, new), new.rate - old.rate) if state.percent else ((old,), 0.0)
    is_hopeless = elapsed_s >= state.timeout_s
    if excess > state.tolerance:
        problem = "too many errors"
        is_hopeless |= min(old.calls, new.calls) >= state.calls and excess > _SIGNIFICANCE * _standard_error(old, new)
    elif silent:
        problem = f"the gateway {silent[0]:.200} has stopped reporting"
    elif healthy_count < state.instances:
        problem = f"{healthy_count} of {state.instances} new instances are healthy"
    elif any(side.calls - side.errors < state.calls for side in sides):
        problem = "too few successful calls"
    elif elapsed_s < state.every_s:
        return state
    elif state.percent == 100:
        return replace(state, status="done", reason=measured)
    else:
        percent = next(step for step in state.steps if step > state.percent)
        return replace(state, percent=percent, baseline=old, reason=measured)
    return _rolled_back(state, f"{problem}: {measured}") if is_hopeless else state


def _standard_error(old: Tally, new: Tally) -> float:
    rate = (old.errors + new.errors) / (old.calls + new.calls)
    return math.sqrt(abs(rate * (1 - rate)) * (1 / old.calls + 1 / new.calls))


def _rolled_back(state: ReleaseState, reason: str) -> ReleaseState:
    return replace(state, status="rolled back", percent=0, reason=f"at {state.percent} %, {reason}")


class Release:
    """Controls which version of a service gets its calls. Instances name theirs with `meta={"version": …}`."""

    def __init__(self, db: Database, service: str) -> None:
        self._db, self._service = db, service
        self._key, self._counts_key = release_keys(service)
        self._catalog = Catalog(db.executor, service)
        self._roster = Roster(None)

    async def start(
        self,
        *,
        old: str,
        new: str,
        steps: Sequence[int] = (1, 5, 25, 100),
        every: Span = "1m",
        patience: Span = "10m",
        calls: int = 100,
        tolerance: float = 0.01,
        instances: int = 1,
        retry: bool = False,
    ) -> ReleaseState:
        """Store the plan, with 0 % for the new version. If this release already exists, return it unchanged.

        Args:
            old: The version that gets the calls now; "" for instances without a version.
            new: The version to release.
            steps: Its shares of the calls in percent; `[100]` is a blue-green release.
            every: The shortest time for a step.
            patience: A step that has not passed after this additional time causes a rollback.
            calls: The successful calls that each version needs in each step.
            tolerance: How far the new error rate may exceed the old one; 0.01 is one percentage point.
            instances: The healthy instances that the new version needs.
            retry: Begin again if this release was rolled back.

        Raises:
            Conflict: Another release is running, or `old` gets no calls.
        """
        every_s = to_seconds(every, "every", least=_CHECK_INTERVAL_S)
        plan = {"old": old, "new": new, "steps": steps, "calls": calls, "tolerance": tolerance, "instances": instances}
        plan |= {"every_s": every_s, "timeout_s": every_s + to_seconds(patience, "patience")}
        try:
            state = msgspec.convert({"id": self._db.executor.rng.getrandbits(48), **plan}, ReleaseState)
        except ValueError as cause:
            raise UsageError(f"cannot release {plan!r:.300}: {cause}") from cause

        async def begin(tx: Transaction) -> ReleaseState:
            last = read_release(await tx.get(self._key))
            if last and (last.old, last.new) == (old, new) and not (retry and last.status == "rolled back"):
                return last
            if last and last.status == "running":
                raise Conflict(f"the release of {last.new!r} is running; finish it or roll it back first")
            await self._catalog.load()
            if old not in (versions := sorted({one.version for one in self._catalog.usable(self._service)})):
                raise Conflict(f"old must be a version that gets calls now, one of {versions}, got {old!r}")
            return self._store(tx, state)

        return await self._db.run(begin, attempt_count_max=3)

    async def run(self) -> ReleaseState:
        """Control the release until it is done or rolled back, also through outages; return its last state."""
        return [state async for state in self.steps()][-1]

    async def steps(self) -> AsyncIterator[ReleaseState]:
        """Like `run`, but yield every state. Raise Conflict if another release replaces this one."""
        loop, since = asyncio.get_running_loop(), 0.0
        seen: ReleaseState | None = None
        while True:
            try:
                state = await self._check(seen, loop.time() - since)
            except (*OUTAGES, Conflict):
                if self._db.is_closed:
                    raise
            else:
                if seen is not None and state.id != seen.id:
                    raise Conflict(f"the release of {seen.new!r} was replaced by one of {state.new!r}")
                if state != seen:
                    # No clocks are compared: a controller that resumes a step waits for its whole time again.
                    seen, since = state, loop.time()
                    yield state
                if state.status != "running":
                    return
            await asyncio.sleep(_CHECK_INTERVAL_S)

    async def _check(self, seen: ReleaseState | None, elapsed_s: float) -> ReleaseState:
        tx = self._db.transaction()
        state = await self._read(tx)
        if state != seen:
            return state
        await self._catalog.load()
        instances = self._catalog.services.get(self._service, {}).values()
        healthy_count = sum(one.version == state.new and one.health == "healthy" for one in instances)
        if self._roster.step != state:
            self._roster = Roster(state)
        # Before the counts, so that these include the reports that it has seen.
        fields = await self._db.executor.read([b"HGETALL", self._counts_key.encode()], "linearizable")
        silent = self._roster.silent(fields, asyncio.get_running_loop().time())
        judged = judge(state, *await self.counts(), healthy_count=healthy_count, elapsed_s=elapsed_s, silent=silent)
        if judged != state:
            self._store(tx, judged, keeps_gateways=judged.status == "running")
            await tx.commit()
        return judged

    async def state(self) -> ReleaseState | None:
        """Return the current or last release."""
        return read_release(await self._db.get(self._key))

    async def counts(self) -> tuple[Tally, Tally]:
        """Return the calls to the old and to the new version in the current step."""
        args = [b"HMGET", self._counts_key.encode(), *_COUNTS]
        counts = [int(count or 0) for count in await self._db.executor.read(args, "linearizable")]
        return Tally(*counts[:2]), Tally(*counts[2:])

    async def rollback(self) -> ReleaseState:
        """Send all calls to the old version, even if the release is done. A second call changes nothing."""

        async def undo(tx: Transaction) -> ReleaseState:
            state = await self._read(tx)
            return state if state.status == "rolled back" else self._store(tx, _rolled_back(state, "on request"))

        return await self._db.run(undo)

    async def clear(self) -> None:
        """Remove the release, so that instances of all versions get calls."""
        await self._db.execute("DEL", self._key, self._counts_key)

    def _gateway_meter(self, name: str) -> GatewayMeter:
        """Start to report for a gateway or a sidecar."""
        return GatewayMeter(self._db, self._service, name)

    async def _read(self, tx: Transaction) -> ReleaseState:
        if state := read_release(await tx.get(self._key)):
            return state
        raise UsageError(f"the service {self._service!r} has no release; start one first")

    def _store(self, tx: Transaction, state: ReleaseState, *, keeps_gateways: bool = False) -> ReleaseState:
        tx.put(self._key, msgspec.json.encode(state))
        if keeps_gateways:
            tx.execute("HDEL", self._counts_key, *_COUNTS)
        else:
            tx.delete(self._counts_key)
        return state
