"""Steps whose rows are in PostgreSQL; see `tickets/evidence.py`.

The key of a receipt names only the run and the path. After a restore of the cluster alone, PostgreSQL has the receipts
of steps that the run has yet to start, and new signals may lead to other calls at those paths. So a receipt also has a
digest of its call, and one of another call pauses the run. Its result would hide that no rows were written. Running
the step could write them twice: its signal may be a repeat of one that a step at another path has handled.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from typing import Any

import msgspec

from quorate.base.common.queue_messages import parts_prefix
from quorate.client import Database, Held, Transaction
from quorate.kernel.errors import BadPayload
from quorate.services.argument_digests import hash_texts
from quorate.services.handler_calls import has_django_block
from quorate.services.queues.worker import Declined
from quorate.services.tickets import duties
from quorate.services.tickets.calls import RunOwner
from quorate.services.tickets.evidence import LostCommit, RunEvidence, read_fields
from quorate.services.tickets.gates import gates_of, needs_sweeps
from quorate.services.values import decode
from quorate.services.workflows.history import STOPPED, Address, Event, RunInfo, to_data
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.operations import Call
from quorate.services.workflows.pulse import Pulse
from quorate.services.workflows.records import STEPS_PREFIX, Records, key_of
from quorate.services.workflows.replay_check import OTHER_ARGUMENTS, is_accepted
from quorate.services.workflows.steps import failure, run_attempt


class OtherArguments(LostCommit):
    """The cluster has lost a step. It has the name of `OTHER_ARGUMENTS`, because `resume` treats both alike."""


def _progress_of(db: Database, run: Address) -> bytes:
    return Records(db, run.workflow).key(run.id, "progress")


async def forget_rows(db: Database, info: RunInfo) -> None:
    """Make a paused run independent of its earlier commits."""
    keys = [_progress_of(db, info.address)]
    if info.parent and info.address.workflow.startswith(STEPS_PREFIX):
        keys.append(_progress_of(db, info.parent[0]))
    for key in keys:
        if fields := await read_fields(db, key):
            await db.execute("HDEL", key, *fields)


def _leave_at_stop(is_stopping: Callable[[], bool]) -> None:
    """A stop has no time limit, and the database of this worker may never return, as after a move."""
    if is_stopping():
        raise Declined("its worker stops, and PostgreSQL does not serve it")


async def _is_excused(evidence: RunEvidence, records: Records, duty: duties.Duty, failure: Event) -> bool:
    """Return whether PostgreSQL has caused a failure. If so, wait until the step may begin again."""
    wait_s = await evidence.gates.excuse(parts_prefix(records.queue.key), duty.key, duty, failure.error)
    if wait_s is None:
        return False
    await asyncio.sleep(wait_s)
    with suppress(Declined):
        await evidence.patiently(lambda: evidence.gates.require_recovered(duty.key))
    return True


async def is_foreign(records: Records, run_id: str, is_stopping: Callable[[], bool]) -> bool:
    """Return whether a run belongs to a database that this worker lacks, although it has one of its own."""
    gates = gates_of(records.db)
    if gates is None or not gates.has_postgresql:
        return False
    progress = records.key(run_id, "progress")
    return await RunEvidence(records.db, gates, progress, partial(_leave_at_stop, is_stopping)).is_foreign()


class StepReceipts:
    """Runs the attempts of one activation. Without a database in PostgreSQL it adds nothing to them."""

    def __init__(
        self,
        records: Records,
        info: RunInfo,
        interpreter: Interpreter,
        held: Held,
        pause: Callable[[LostCommit], None],
        *,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._db = db = records.db
        self._info = info
        self._interpreter = interpreter
        self._held = held
        self._pause = pause
        self._evidence = None
        origin, _ = self._origin_of("")
        self._origin_records = records if origin == info.address else Records(db, origin.workflow)
        if (gates := gates_of(db)) and gates.has_postgresql:
            progress = self._origin_records.key(origin.id, "progress")
            self._evidence = RunEvidence(db, gates, progress, partial(_leave_at_stop, is_stopping))

    def _origin_of(self, path: str) -> tuple[Address, str]:
        """Return the run and the path of a step. One that was sent to these workers belongs to its sender."""
        if not (self._interpreter.workflow._runs_sent_steps and self._info.parent):
            return self._info.address, path
        run, path = self._info.parent
        return run, "".join(path.partition("-undo")[:2])  # an undo step keeps its key after `resume`

    def _receipt_of(self, call: Call[Any]) -> str:
        """Return the key of a receipt. A sent step keeps the path of its sender, so a restart does not change that."""
        run, path = self._origin_of(call.path)
        if run != self._info.address:
            for event in self._interpreter.history:
                if event.type == "restarted" and event.error and event.error.type == OTHER_ARGUMENTS:
                    path += f"r{event.attempt}"
        return duties.receipt_key("step", key_of(run, path).encode())

    async def check(self) -> None:
        """Raise LostCommit if PostgreSQL has lost a commit of the run."""
        if self._evidence is not None:
            await self._evidence.check()

    def may_have_committed(self, call: Call[Any]) -> bool:
        """Return whether an attempt of a step that has not succeeded could have left a receipt."""
        return self._evidence is not None and len(call.attempts_without_rows) < call._attempt

    async def find_outcome(self, call: Call[Any], tx: Transaction) -> Event | None:
        """Return the outcome of a step that has lost its worker or has failed, if its rows have committed anyway."""
        duty = self._duty_of(self._origin_of(call.path)[0], call, tx, Pulse())
        duty.is_first = False
        if self._evidence is None or not await self._evidence.maybe_settle(duty):
            return None
        success = call._event("succeeded", data=msgspec.Raw(duty.result or b"null"))
        return await self._with_receipt(self._evidence, duty, call, tx, success)

    async def _settle_original(self, evidence: RunEvidence, run: Address, original: Call[Any], tx: Transaction) -> None:
        """Give an undo step the result in the receipt. The original may have been abandoned between two attempts."""
        duty = self._duty_of(run, original, tx, Pulse())
        duty.key = duties.receipt_key("step", key_of(run, original.path).encode())
        duty.is_first = False
        if not await evidence.maybe_settle(duty):
            return
        has_run_here = self._interpreter.operations.get(original.path) is original
        if not (has_run_here and self._has_found_other_call(duty, original)):
            original._value, original.has_succeeded = duty.stored_result(), True

    async def turn_of(self, call: Call[Any]) -> AbstractAsyncContextManager[None]:
        """Return the block in which an attempt may run.

        Django gives each thread a connection, and a process works on 100 runs of each workflow. Without a limit, a
        backlog would take all connections of PostgreSQL from the site. Steps for named workers have their own limit.
        """
        has_own_workers = self._interpreter.workflow._runs_sent_steps and call.step.workers is not None
        if self._evidence is None or has_own_workers or not has_django_block(call.step.function):
            return nullcontext()
        if not await needs_sweeps(self._db):  # the project has not migrated
            return nullcontext()
        return self._evidence.gates.step_turns

    async def run_attempt(self, call: Call[Any], tx: Transaction, pulse: Pulse) -> Event:
        """Run the current attempt of a call, and return its outcome."""
        evidence = self._evidence
        run, path = self._origin_of(call.path)
        if evidence is None:
            return await run_attempt(self._origin_records, run, path, call, tx, pulse)
        not_counted = call._event("delayed", error=STOPPED, delay_s=0.0)
        duty = self._duty_of(run, call, tx, pulse)
        try:
            duty.evidence = await evidence.check(is_before_step=True)
        except LostCommit as loss:
            self._pause(loss)
            return not_counted
        except Declined:
            return not_counted
        if call.undoes and not call.undoes.has_succeeded and self.may_have_committed(call.undoes):
            try:
                await self._settle_original(evidence, run, call.undoes, tx)
            except BadPayload as error:
                return failure(call, error, may_retry=False)
        duties.latest.set(duty)
        try:
            event = await run_attempt(self._origin_records, run, path, call, tx, pulse)
        finally:
            if not duty.has_begun:
                call.attempts_without_rows.add(call._attempt)
        if event.type != "succeeded":
            records = Records(self._db, self._info.address.workflow)
            return not_counted if await _is_excused(evidence, records, duty, event) else event
        return await self._with_receipt(evidence, duty, call, tx, event) if duty.is_done else event

    async def _with_receipt(
        self, evidence: RunEvidence, duty: duties.Duty, call: Call[Any], tx: Transaction, success: Event
    ) -> Event:
        """Make the run depend on a receipt, and return the success; or pause the run if it is of another call."""
        assert duty.receipt_source is not None, "the step has committed"
        run, path = self._origin_of(call.path)
        title = f"the step {call.name!r} ({path})"
        if self._has_found_other_call(duty, call):
            self._pause(
                OtherArguments(
                    f"{duty.receipt_source.title} has a receipt that may be of another call than {title}, so the "
                    "cluster was restored to a time before that call. Restart the run to write the rows of this "
                    "step, or resume it with `skip` if the rows and the result of that call are right for it"
                )
            )
            return call._event("delayed", error=STOPPED, delay_s=0.0)
        if run == self._info.address:
            await evidence.add(tx, duty, title)
        else:  # that run may be in another Raft group
            await evidence.patiently(lambda: self._db.run(lambda own: evidence.add(own, duty, title)))
        return success

    def _digest_of(self, call: Call[Any]) -> str:
        """Return the same digest in all attempts of a call. It depends only on the stored history."""
        if self._interpreter.workflow._runs_sent_steps and call.undoes is None:  # the run has the arguments
            return hash_texts([bytes(self._interpreter.history[0].data).decode()])
        return hash_texts([call.name, *call.inputs])

    def _has_found_other_call(self, duty: duties.Duty, call: Call[Any]) -> bool:
        if not duty.found_owner:
            return False
        history = self._interpreter.history
        if is_accepted(history, call.path):
            return False
        if digest := msgspec.json.decode(duty.found_owner, type=RunOwner).call:
            return digest != self._digest_of(call)
        # Release 0.4.0 has stored no digest. A first attempt finds a receipt only if the run has gone back, and its
        # call may differ if signals have arrived, in this history or in an earlier one.
        return duty.is_first and (history[0].attempt > 1 or any(event.type == "signalled" for event in history))

    def _duty_of(self, run: Address, call: Call[Any], tx: Transaction, pulse: Pulse) -> duties.Duty:
        kind = call.step.result_type
        what = f"the result of {call.name!r}"
        is_sent = run != self._info.address
        generation = 0 if is_sent else self._interpreter.history[0].attempt

        def encode(result: object) -> bytes:
            data = to_data(result, what, kind)
            decode(data, kind, what)  # the rows of a step that fails for its result must not commit
            return bytes(data)

        def is_over() -> bool:
            return tx._is_left or self._held.remaining <= 0 or pulse.attempt.loop.time() >= pulse.attempt.ends_at

        return duties.Duty(
            key=self._receipt_of(call),
            owner=RunOwner(self._origin_records.stored_name, run.id, run.token, generation, self._digest_of(call)),
            is_over=is_over,
            has_used_tx=lambda: not tx.is_empty,
            encode=encode,
            decode=lambda data: decode(data, kind, what),
            is_first=call._attempt == 1 and not is_sent,
        )
