"""For each kind of code: how a run calls it, and which properties it must have."""

import asyncio
import contextlib
import inspect
from collections import Counter
from typing import Any, Final

from quorate.api import SyncJob
from quorate.kernel import SECOND, seconds
from quorate.kernel.errors import OperationError, TimedOut, UsageError
from quorate.races.outside import SERVICE_S, Effect
from quorate.races.source import call_with
from quorate.races.trial import Process, Trial, unit
from quorate.services import Actor, Job, Run, Undo, Worker, Workflow, workflows
from quorate.workers.declared import asynchronous

FENCED: Final = "a former holder overwrites nothing"
NOT_REPEATED: Final = "no effect is repeated"
NOT_LOST: Final = "no effect is lost"
FINISHED: Final = "every job finishes"
ENDED: Final = "every run ends"
UNDONE: Final = "a failed run undoes its effects"
ONE_RESULT: Final = "all callers get the same result"
FRESH: Final = "no result is older than the bound"
ONE_OWNER: Final = "one owner applies each call once"
RECOVERS: Final = "calls succeed again after an overload"

_LEASE_S: Final = 3
# A step that may have more attempts gets its reply in the next one.
_LOST_REPLY_COUNT_MAX: Final = 20
_NO_EFFECT: Final = "the code changed no key, no row and no stand-in; name its outside systems in `outside`"


def _judge_effects(trial: Trial, *, finished: list[str]) -> None:
    """Compare how often each unit changed something with the run without faults.

    A different number alone is no violation: another unit may have done that work, or the writes may have led to the
    same state. Only `finished` units can have lost an effect.
    """
    now, calm = ([effect for effect in run.outside.effects if effect.cells] for run in (trial, trial.calm))
    # After an error the code may take another path on purpose.
    saw_error = any(fault.name in {"drop", "refuse", "fail", "exhaust", "conflict"} for fault in trial.injected)
    for name, action, place in dict.fromkeys((effect.unit, effect.action, effect.place) for effect in now + calm):
        # Over all lines, because the code may do the work elsewhere when it finds that it was interrupted.
        total, calm_total = ([one for one in run if one.action == action] for run in (now, calm))
        own, calm_own = ([one for one in run if (one.unit, one.place) == (name, place)] for run in (total, calm_total))
        cells = [cell for effect in own + calm_own for cell in effect.cells]
        differs = any(trial.outside.state.get(cell, ...) != trial.calm.outside.state.get(cell, ...) for cell in cells)
        text = f"{action} at {place} took effect {len(own)} times for {name}; without faults: {len(calm_own)}"
        is_repeated = len(own) > max(1, len(calm_own)) and len(total) > len(calm_total)
        trial.judge(NOT_REPEATED, text if differs and is_repeated else "")
        if name in finished and not saw_error:
            is_lost = len(own) < len(calm_own) and len(total) < len(calm_total)
            trial.judge(NOT_LOST, text if differs and is_lost else "")


class _Lock(Trial):
    """Processes compete for the lock. While one is paused, another one makes the same call."""

    properties = (FENCED,)
    hint = "no holder of a lock wrote to a key or a stand-in after its successor had"

    async def drive(self) -> None:
        await asyncio.gather(*(self.call(index % len(self.inputs)) for index in range(max(2, len(self.inputs)))))

    async def on_pause(self, paused_unit: str) -> None:
        await asyncio.sleep(self.lease_s + 1)
        await self.call(int(paused_unit.removeprefix("input ") or 1) - 1)

    def on_effect(self, effect: Effect) -> None:
        for earlier in self.outside.effects:
            if earlier.cells and any(earlier.locks.get(name, 0) > epoch for name, epoch in effect.locks.items()):
                cells = ", ".join(cell for cell in effect.cells if cell in earlier.cells)
                cure = (
                    "pass while_held=held" if effect.action == "write" else "pass held.fencing_token and check it there"
                )
                self.judge(FENCED, cells and f"{effect.place} changed {cells} after the next holder had; {cure}")


class _Workers(Trial):
    """Two processes serve. A process that crashes is replaced."""

    async def start_workers(self) -> Process:
        await self.start()
        return await self.start()

    async def on_crash(self) -> None:
        await self.start()


class _Queue(_Workers):
    properties = (NOT_REPEATED, NOT_LOST, FINISHED)
    hint = _NO_EFFECT

    async def serve(self, process: Process) -> None:
        worker = getattr(process.target, "_inner", process.target)
        if not isinstance(worker, Worker):
            worker = process.db.queue("proof").worker(lease=_LEASE_S)(asynchronous(worker, SyncJob))
        handler, self._queue = worker.handler, self.db.queue(worker.queue.name)

        async def handle(job: Job[Any]) -> None:
            unit.set(f"job {job.id}")
            await handler(job)
            if process.reach("repeat"):
                raise TimedOut("the acknowledgement was lost")

        worker.handler = handle

    async def drive(self) -> None:
        await self.start_workers()
        self._ids = await self._queue.put_many(self.scenario.inputs)
        while True:
            await asyncio.sleep(max(0.5, self.world.now / SECOND / 10))
            counts = await self._queue.counts()
            if not counts.ready + counts.delayed + counts.blocked + counts.running:
                break
        errors = {job.id: OperationError(job.error) async for job in self._queue.failed()}
        self.results = [errors.get(job_id) for job_id in self._ids]

    async def conclude(self) -> None:
        outcomes = list(zip(self._ids, self.results, self.calm.results, strict=True))
        _judge_effects(self, finished=[f"job {job_id}" for job_id, error, _ in outcomes if not error])
        # Which of two jobs that compete is dropped may depend on their order.
        has_more = self.results.count(None) < self.calm.results.count(None)
        for job_id, error, calm_error in outcomes:
            is_new = has_more and error and not calm_error
            self.judge(FINISHED, f"job {job_id} became a dead letter: {error}" if is_new else "")


class _Workflow(_Workers):
    properties = (NOT_REPEATED, NOT_LOST, UNDONE, ENDED)
    hint = _NO_EFFECT

    async def serve(self, process: Process) -> None:
        if isinstance(step := process.target, workflows.Step):

            async def proof(*args: Any) -> Any:
                return await call_with(step, args, process.db)

            process.names[self.source.name] = workflows.workflow(proof)
        found = dict.fromkeys(value for value in process.names.values() if isinstance(value, Workflow))
        process.db.workflow_worker(*found, lease=_LEASE_S)

    def current_unit(self) -> str:
        with contextlib.suppress(UsageError):
            attempt = workflows.current_step()
            return _step_name(attempt.run_id, attempt.key.partition("-")[2])
        return "the transaction of a step"

    def may_exhaust(self) -> bool:
        with contextlib.suppress(UsageError):
            attempt = workflows.current_step()
            return attempt.undoes is None and attempt.number <= _LOST_REPLY_COUNT_MAX
        return False

    def on_progress(self, process: Process) -> None:
        try:
            attempt = workflows.current_step()
        except UsageError:
            return
        if attempt.tx not in self._transactions:
            self._transactions[attempt.tx] = self.current_unit()
            if attempt.undoes is None and attempt.number == 1 and process.reach("fail"):
                raise Undo("the step failed")

    async def drive(self) -> None:
        self._transactions: dict[Any, str] = {}
        target = (await self.start_workers()).target
        self._runs = [await self.db.start(target, *args, id=str(n)) for n, args in enumerate(self.inputs, 1)]
        self._steps: dict[str, dict[str, workflows.StepInfo]] = {}
        self.results = await asyncio.gather(*map(self._finish, self._runs))

    async def _finish(self, run: Run[Any]) -> object:
        for name, value in self.scenario.signals.items():
            with contextlib.suppress(OperationError):  # the run has already ended
                await run.signal(name, value)
        result, skip_s = asyncio.ensure_future(run.result()), 3_600
        while not (await asyncio.wait([result], timeout=35))[0]:
            # Timers follow the wall clock of the cluster, so a sleep of days does not have to be simulated.
            for host in self.fleet.cluster.hosts:
                host.jump_wall(seconds(skip_s))
            skip_s = min(skip_s * 8, 30 * 86_400)
        self._steps[run.id] = {step.path: step for step in await run.steps()}
        outcome = result.exception() or result.result()
        self.note("", "", f"run {run.id} ends with {outcome!r}")
        return outcome

    async def conclude(self) -> None:
        finished = []
        for run, result in zip(self._runs, self.results, strict=True):
            self.judge(ENDED, str(result) if isinstance(result, workflows.Paused) else "")
            if isinstance(result, workflows.Failed):
                self._judge_undo(run.id)
            elif not isinstance(result, Exception):
                finished += [_step_name(run.id, path) for path in self._steps[run.id]]
        _judge_effects(self, finished=finished)

    def _judge_undo(self, run_id: str) -> None:
        changes = [effect for effect in self.outside.effects if effect.cells]
        committed = [name for tx, name in self._transactions.items() if tx.replies]
        for path, step in self._steps[run_id].items():
            name, undo = _step_name(run_id, path), _step_name(run_id, f"{path}-undo")
            own = [effect for effect in changes if effect.unit in {name, undo}]
            if step.kind != "step" or not (own or name in committed):
                continue
            if f"{path}-undo" not in self._steps[run_id]:
                self.judge(UNDONE, f"run {run_id} failed, but its step {step.name!r} took effect and has no undo=")
            elif own and own[-1].unit == name and undo not in committed:
                self.judge(UNDONE, f"{own[-1].action} at {own[-1].place} took effect, and no undo had one after it")
            else:
                self.judge(UNDONE)


def _step_name(run_id: str, path: str) -> str:
    return f"step {path} of run {run_id}"


class _Once(Trial):
    """Two processes make each call at the same time, and a third one after all faults."""

    properties = (NOT_REPEATED, NOT_LOST, ONE_RESULT)
    hint = _NO_EFFECT

    async def drive(self) -> None:
        self._finished = []
        for index in range(len(self.inputs)):
            outcomes = list(await asyncio.gather(self.call(index), self.call(index)))
            await self.settle()
            outcomes.append(await self.call(index))
            # As text, because each process has its own classes.
            if results := sorted({repr(one) for one in outcomes if not isinstance(one, Exception)}):
                self._finished.append(f"input {index + 1}")
                self.judge(ONE_RESULT, f"input {index + 1} returned {' and '.join(results)}" if results[1:] else "")

    async def conclude(self) -> None:
        _judge_effects(self, finished=self._finished)


class _Cache(Trial):
    """One process reads, a second one changes the source, and then the first and a third one read."""

    properties = (FRESH,)
    hint = "no result changed; `change` must name a function that changes the source for one of the inputs"

    async def _read(self, process: Process | None = None) -> list[Any]:
        return [await self.call(index, process) for index in range(len(self.inputs))]

    async def on_pause(self, paused_unit: str) -> None:
        await self._read()  # in the middle of the change, this may store the old result again

    async def _change(self) -> object:
        writer, (name, *args) = await self.start(), self.scenario.change
        return await writer.run(lambda: writer.call(writer.names[name], args))

    async def _load(self) -> list[str]:
        """Return the results of the function itself, without cache and without faults."""
        self.is_recording = False
        process = await self.start()
        process.names[self.source.name] = inspect.unwrap(process.target)
        results = await self._read(process)
        del self.results[-len(results) :]
        self.is_recording = True
        return [repr(result) for result in results]

    async def drive(self) -> None:
        if not self.scenario.change:
            raise UsageError('a cached function needs a scenario with change=("name of a function", argument, …)')
        old, reader = await self._load(), await self.start()
        self.spawn(self._read(reader))
        await asyncio.sleep(1)
        for _ in range(len(self.schedule) + 1):  # the bound begins when a change has succeeded
            if not isinstance(outcome := await self._change(), Exception):
                break
        else:
            self.obstacle = f"the change fails: {outcome!r}"
            return
        await asyncio.sleep(self.scenario.staleness)
        rounds = list(await asyncio.gather(self._read(reader), self._read()))
        await self.settle()
        rounds += [await self._read(reader), await self._read()]
        for before, after, *results in zip(old, await self._load(), *rounds, strict=True):
            if before != after:
                text = f"{before} was returned more than {self.scenario.staleness:g} s after the change to {after}"
                self.judge(FRESH, text if before in map(repr, results) else "")


class _Actor(_Workers):
    """One actor gets all inputs twice. A subclass adds the numbers of the applied calls to its state."""

    properties = (ONE_OWNER, NOT_REPEATED)
    hint = "no call succeeded"

    async def serve(self, process: Process) -> None:
        inputs = self.inputs

        async def apply(actor: Any, number: int) -> tuple[list[int], Any]:
            unit.set(f"call {number}")
            method, *args = inputs[(number - 1) % len(inputs)]
            result = call_with(getattr(actor, method), args, process.db)
            result = await result if inspect.isawaitable(result) else result
            actor.proof_calls.append(number)
            return actor.proof_calls, result

        async def applied(actor: Any) -> Any:
            return actor.proof_calls

        state = {"__annotations__": {"proof_calls": list[int]}, "proof_calls": []}
        self._kind = type(self.source.name, (process.target,), state | {"proof_apply": apply, "proof_read": applied})
        classes = [one for one in process.names.values() if inspect.isclass(one) and issubclass(one, Actor)]
        for kind in [self._kind, *(one for one in classes if not issubclass(process.target, one))]:
            hosting = process.db.host_actors(kind, host=process.host.ip, lease=_LEASE_S, idle=2, sigterm=False)
            await process.blocks.enter_async_context(hosting)

    async def drive(self) -> None:
        await self.start_workers()
        self._proxy: Any = self.db.actor(self._kind, "proof", timeout=60)
        self._seen: list[list[int]] = []
        for number in range(1, 2 * len(self.inputs) + 1):
            try:
                calls, result = await self._proxy.proof_apply(number)
                self._seen.append(calls)
            except OperationError as error:
                result = error
            self.note("", "", f"call {number} ends with {result!r}")
            self.results.append(result)

    async def conclude(self) -> None:
        await asyncio.sleep(3)  # the actor is deactivated, so the next call reads what the store contains
        final = await self._proxy.proof_read()
        for calls in self._seen:
            is_kept = final[: len(calls)] == calls and max(Counter(final).values()) == 1
            self.judge(ONE_OWNER, "" if is_kept else f"the calls {calls} were acknowledged, but the state has {final}")
        _judge_effects(self, finished=[])


class _Policy(Trial):
    """Single calls meet errors. Then a steady load meets systems that stall, and later work through their backlog."""

    properties = (RECOVERS, NOT_REPEATED)
    hint = "the code got no reply from an `async def` of a stand-in; name its outside systems in `outside`"
    faults = ("drop", "refuse", "overload")
    _UTILIZATION: Final = 0.6
    _WINDOW_S: Final = 5

    async def drive(self) -> None:
        process = await self.start()
        for index in range(len(self.inputs)):
            await self.call(index, process)
        requests = Counter(effect.action.partition(".")[0] for effect in self.outside.effects)
        if requests and not self.injected and process.reach("overload", line=self.source.line):
            self.is_recording = False
            await self._overload(process, max(requests.values()) / len(self.inputs) * SERVICE_S / self._UTILIZATION)

    async def _overload(self, process: Process, interval_s: float) -> None:
        async def load() -> int:
            """Call at a fixed rate for one window; return the number of replies that arrived in time."""
            before = self.outside.answered_count
            for number in range(round(self._WINDOW_S / interval_s)):
                self.spawn(self.call(number % len(self.inputs), process))
                await asyncio.sleep(interval_s)
            return self.outside.answered_count - before

        if not (usual := await load()):
            return
        async with contextlib.AsyncExitStack() as stalled:
            for name in self.outside.systems:
                await stalled.enter_async_context(self.outside.turns[name])
            window_count = 0
            while not self.outside.abandoned_count and window_count < 12:  # until the time-outs have begun
                await load()
                window_count += 1
            await load()
        # With 20 % of retries the backlog needs about three times as long as the stall.
        limit, good_count = max(14, 5 * (window_count + 1)), 0
        for _ in range(limit):
            abandoned_count, answered = self.outside.abandoned_count, await load()
            is_good = answered >= 0.9 * usual and self.outside.abandoned_count == abandoned_count
            good_count = good_count + 1 if is_good else 0
            if good_count == 2:
                self.judge(RECOVERS)
                return
        text = f"{limit * self._WINDOW_S} s after the stall, {answered} of the usual {usual} replies arrive in time"
        self.judge(RECOVERS, f"{text}; limit retries with a Budget")

    async def conclude(self) -> None:
        _judge_effects(self, finished=[])


KINDS: Final[dict[str, type[Trial]]] = {
    "lock": _Lock,
    "queue": _Queue,
    "workflow": _Workflow,
    "once": _Once,
    "cache": _Cache,
    "actor": _Actor,
    "policy": _Policy,
}
