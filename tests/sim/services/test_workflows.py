"""Workflows on a simulated cluster."""

import asyncio
import contextlib
import functools
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from quorate import check
from quorate.client import Transaction
from quorate.kernel.errors import (
    BadPayload,
    IndefiniteError,
    NotLeader,
    Overloaded,
    Refused,
    TimedOut,
    TooLarge,
    Unreachable,
    UsageError,
)
from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.services.workflows import (
    Failed,
    Paused,
    Undo,
    branch,
    current_step,
    first,
    interpreter,
    parallel,
    patched,
    retire_patch,
    runs,
    signal,
    sleep,
    step,
    workflow,
)
from quorate.services.workflows.history import Address, Event
from quorate.services.workflows.records import Deliver
from quorate.sim import World

pytestmark = pytest.mark.slow

LOG: list[str] = []


@pytest.fixture
def fleet(monkeypatch) -> Iterator[Fleet]:
    monkeypatch.setattr("quorate.services.workflows.worker._RETURN_COUNT_MAX", 2)
    monkeypatch.setattr("quorate.services.workflows.worker._CRASH_COUNT_MAX", 3)
    LOG.clear()
    with World(1) as world:
        yield Fleet(world)


def serve(fleet, *workflows, count=1):
    async def work(db: Client) -> None:
        db.workflow_worker(*workflows, lease=2)

    return fleet.start(work, count)


def outcome(fleet, definition, *children):
    """Run a workflow; return its result, or the text of its error."""

    async def main(db: Client):
        try:
            return await (await db.start(definition, id="r"))
        except (Failed, Paused) as error:
            return str(error)

    serve(fleet, definition, *children)
    return fleet.run(main, timeout_s=100)


async def unbook(name, takes_s=0):
    LOG.append(f"-{name}")


@step(undo=unbook, attempts=2)
async def book(name, takes_s=0):
    await asyncio.sleep(takes_s)
    LOG.append(name)
    if name == "bad":
        raise OSError("sold out")
    return name


@step
async def echo(value):
    return value


@dataclass
class Trip:
    nights: int


@workflow(keep=5)
async def stay(trip: Trip) -> Trip:
    await book("room")
    return Trip(trip.nights + (await signal("longer", Trip, within="30d")).nights)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 100))])
def test_sagas_complete_or_are_undone_under_faults(seed: int) -> None:
    """The outside service follows the documented rule: after an undo it refuses the key of the original step."""
    rng, names = random.Random(seed), ["flight", "hotel", "car"]
    effects, keys, attempts = [], set(), []

    def record(f, run_id, value):
        effects.append(check.Operation(process=0, f=f, key=run_id, value=value, call=len(effects)))

    async def affect(f, name):
        attempt = current_step()
        attempts.append((attempt.key, attempt.number))
        await asyncio.sleep(rng.random() / 2)
        if attempt.key not in keys:
            keys.update([attempt.key, (attempt.undoes or attempt).key])
            record(f, attempt.run_id, name)
        if not attempt.undoes or attempt.undoes.has_succeeded:
            attempt.tx.execute("INCRBY", f"{{workflow.trip}}{attempt.run_id}", -1 if attempt.undoes else 1)
        await asyncio.sleep(rng.random() / 2)
        if rng.random() < 0.25:
            raise OSError("the reply was lost")

    @step(attempts=2, undo=step(attempts=50, delays=[1], name="release")(lambda name: affect("undo", name)))
    async def reserve(name):
        await affect("do", name)

    @workflow
    async def double(number: int) -> int:
        return await echo(2 * number)

    @workflow
    async def trip(number: int) -> int:
        for name in names:
            await reserve(name)
            await sleep(0.2)
        if number % 4 == 0:
            raise Undo("changed my mind")
        return sum(await parallel(double, [number, await signal("extra")]))

    async def insist(call):
        while True:
            with contextlib.suppress(IndefiniteError, Unreachable, NotLeader):
                return await call()

    async def travel(db: Client, number: int) -> str:
        await asyncio.sleep(number)
        run = await insist(lambda: db.start(trip, number, id=str(number)))
        await asyncio.sleep(4 * rng.random())
        with contextlib.suppress(Refused):
            await insist(run.cancel if number % 7 == 6 else lambda: run.signal("extra", 1, key="once"))
        with contextlib.suppress(Failed):
            assert await run == 2 * number + 2
        record("end", run.id, status := await insist(run.status))
        assert int(await insist(lambda: db.get(f"{{workflow.trip}}{number}")) or 0) == 3 * (status == "succeeded")
        trip.replay(await insist(run.export))
        return status

    async def main(db: Client):
        return await asyncio.gather(fleet.disturb(rng, 7, length_s=4), *(travel(db, number) for number in range(22)))

    with World(seed) as world:
        fleet = Fleet(world, group_count=1 + seed % 2 * 2)
        serve(fleet, trip, double, count=2)
        assert {"succeeded", "failed"} <= set(fleet.run(main, timeout_s=300))
    finding = check.workloads.check_saga(effects, steps=names)
    assert finding.is_valid, finding
    assert len(set(attempts)) == len(attempts)
    assert len({(each.key, each.f, each.value) for each in effects}) == len(effects), "the keys prevent repetitions"


@workflow
async def waits_forever():
    await book("child")
    await signal("never")


async def a_failed_step_is_undone_too():
    await book("a")
    await book("bad")


async def a_caught_failure_undoes_nothing():
    with contextlib.suppress(Failed):
        await book("bad")
    return "ok"


async def undo_waits_for_running_steps_and_does_not_retry_them():
    await first(book("slow", 3), book("bad", 2), sleep(0.1))
    raise Undo("late")


async def children_are_undone_first():
    await book("parent")
    await first(waits_forever(), sleep(1))
    raise KeyError(1)


async def a_race_has_the_same_winner_in_a_replay():
    order = []

    async def note(takes_s):
        order.append(await book(f"{takes_s}s", takes_s))

    slow, fast = branch(note, 2), branch(note, 1)
    await sleep(3)
    return f"{order} {await first(slow, fast) is fast}"


async def parallel_keeps_its_order_and_its_limit():
    return " ".join(await parallel(lambda takes_s: book(f"{takes_s}s", takes_s), [4, 2, 1], concurrency=2))


async def a_cancelled_branch_stops_its_branches():
    async def later():
        await sleep(2)
        await book("never")

    outer = branch(lambda: branch(later))
    await sleep(1)
    outer.cancel()
    await sleep(2)
    await outer


async def a_finally_block_runs_its_steps_once():
    try:
        return str(await signal("never", within=1))
    finally:
        await book("last")


async def a_step_cannot_change_the_variables_of_the_workflow():
    items = [1]
    await step(name="clear")(lambda given: given.clear())(items)
    return str(items)


async def a_step_times_out():
    await step(timeout=1, attempts=1)(book.function)("never", 2)


async def a_large_result_fails_the_step():
    await book("a")
    await echo("x" * 600_000)


async def a_large_transaction_fails_the_step():
    await step(name="write")(lambda: current_step().tx.put("k", "x" * 22_100_000))()


async def a_result_must_fit_its_annotation():
    @step
    def count() -> int:
        LOG.append("once")
        return "many"

    await count()


@workflow
async def length(text: str) -> int:
    return len(text)


async def large_checkpoints_are_split():
    return str(await parallel(length, ["x" * 400_000] * 3))


async def a_conflict_repeats_the_step():
    @step
    async def add(amount):
        tx = current_step().tx
        tx.put("sum", total := int(await tx.get("sum") or 0) + amount)
        return total

    return str(max(await parallel(add, [1, 2, 4])))


async def a_history_may_be_longer_than_in_the_last_release():
    await book("a")
    return str(sum([await echo(1) for _ in range(30)]))


async def a_wrong_result_pauses_the_run() -> float:
    await book("a")
    return "not a number"


CASES = {
    a_wrong_result_pauses_the_run: ("run 'r' of 'a_wrong_result_pauses_the_run' is paused: BadPayload", "a"),
    a_failed_step_is_undone_too: ("OSError: sold out", "a bad bad -bad -a"),
    a_caught_failure_undoes_nothing: ("ok", "bad bad"),
    undo_waits_for_running_steps_and_does_not_retry_them: ("Undo: late", "bad slow -bad -slow"),
    children_are_undone_first: ("KeyError: 1", "parent child -child -parent"),
    a_race_has_the_same_winner_in_a_replay: ("['1s', '2s'] True", "1s 2s"),
    parallel_keeps_its_order_and_its_limit: ("4s 2s 1s", "2s 1s 4s"),
    a_cancelled_branch_stops_its_branches: ("Cancelled", ""),
    a_finally_block_runs_its_steps_once: ("None", "last"),
    a_step_cannot_change_the_variables_of_the_workflow: ("[1]", ""),
    a_step_times_out: ("TimeoutError", ""),
    a_large_result_fails_the_step: ("TooLarge: the result of 'echo'", "a -a"),
    a_large_transaction_fails_the_step: ("TooLarge: a transaction", ""),
    a_result_must_fit_its_annotation: ("BadPayload", "once"),
    large_checkpoints_are_split: ("[400000, 400000, 400000]", ""),
    a_conflict_repeats_the_step: ("7", ""),
    a_history_may_be_longer_than_in_the_last_release: ("30", "a"),
}


@pytest.mark.parametrize("function", CASES)
def test_outcome_and_effects(fleet, function, monkeypatch) -> None:
    monkeypatch.setattr(interpreter, "EVENT_COUNT_MAX", 50)
    monkeypatch.setattr("quorate.services.workflows.history.LARGE_VALUE_BYTES_MAX", 550_000)
    text, log = CASES[function]
    assert outcome(fleet, workflow(function, fail_on=KeyError), waits_forever, length).startswith(text)
    assert log == " ".join(LOG)


def test_an_id_names_one_run_until_its_retention_ends(fleet) -> None:
    async def main(db: Client) -> None:
        for nights in (1, 10):
            run = await db.start(stay, Trip(nights), id="r")
            await db.start(stay, Trip(nights), id="r")
            await run.signal("longer", Trip(2))
            assert await run == Trip(nights + 2)
            assert [(each.name, each.result) for each in await run.steps()] == [
                ("book", "room"),
                ("longer", {"nights": 2}),
            ]
            assert [info.status async for info in db.workflow_runs()] == ["succeeded"]
            for call in (run.cancel, run.resume, functools.partial(run.signal, "late")):
                with pytest.raises(Refused, match="succeeded"):
                    await call()
            await db.queue("workflow.stay").put(Deliver((await run.info()).address, Event("cancelled")))
            await asyncio.sleep(7)
            assert [item async for item in db.scan("quorate:workflow:")] == []
            assert (await db.queue("workflow.stay").counts()).delayed == 0
            with pytest.raises(Refused, match="does not exist"):
                await run

    serve(fleet, stay)
    fleet.run(main)
    assert LOG == ["room", "room"]


def test_a_message_to_an_earlier_run_with_the_same_id_is_ignored(fleet) -> None:
    async def main(db: Client) -> None:
        run = await db.start(stay, Trip(1), id="r")
        await db.queue("workflow.stay").put(Deliver(Address("stay", "r", "earlier"), Event("cancelled")))
        await asyncio.sleep(3)
        assert await run.status() == "running"

    serve(fleet, stay)
    fleet.run(main)


@pytest.mark.parametrize("number", range(6))
def test_a_checkpoint_whose_reply_is_lost_is_applied_once(fleet, number, monkeypatch) -> None:
    """The worker keeps its tenure, so only the version of the history can refuse the second request."""
    commit, numbers = Transaction.commit, itertools.count()

    async def lose_reply(tx):
        replies = await commit(tx)
        if tx._holds and next(numbers) == number:
            raise TimedOut("no reply")
        return replies

    @workflow
    async def count():
        await step(name="add")(lambda: current_step().tx.execute("INCR", "count"))()
        return [await signal("n"), await signal("n")]

    async def main(db: Client) -> None:
        run = await db.start(count)
        for value in (1, 1, 2):
            await run.signal("n", value, key=str(value))
        db.workflow_worker(count)
        assert (await run, await db.get("count")) == ([1, 2], b"1")
        count.replay(await run.export())

    monkeypatch.setattr(Transaction, "commit", lose_reply)
    fleet.run(main, timeout_s=60)


def test_early_signals_are_kept_in_order_up_to_a_limit(fleet, monkeypatch) -> None:
    monkeypatch.setattr(runs, "INBOX_COUNT_MAX", 4)

    @workflow
    async def collect():
        await sleep(1)
        with pytest.raises(Failed, match="BadPayload"):
            await signal("n", int)
        return [await signal("n", int, within=1) for _ in range(3)]

    async def main(db: Client) -> None:
        run = await db.start(collect)
        for value in ("text", 1, 1, 2):
            await run.signal("n", value, key=str(value))
        with pytest.raises(Overloaded):
            await run.signal("n", 3)
        db.workflow_worker(collect)
        assert await run == [1, 2, None]

    fleet.run(main)


@pytest.mark.parametrize(("remedy", "log"), [("repair", "a -b -a"), ("skip", "a -a"), ("give up", "a")])
def test_a_failed_undo_step_pauses_the_run(fleet, remedy, log) -> None:
    keys = []

    async def refund(name):
        keys.append(current_step().key)
        if len(keys) <= 2:
            raise Undo("the bank is closed")
        await unbook(current_step().undoes.result)

    @workflow
    async def saga():
        await book("a")
        await step(undo=refund)(echo.function)("b")
        while True:  # a run that never waits also notices that it was cancelled
            await step(asyncio.sleep)(0.1)

    async def main(db: Client) -> None:
        run = await db.start(saga)
        await asyncio.sleep(2)
        for call in (run.cancel, run.resume):
            await call()
            with pytest.raises(Paused, match="'refund' failed with Undo: the bank is closed"):
                await run
            await run.signal("ignored")
        assert [info.address.id async for info in db.workflow_runs(saga, status="paused")] == [run.id]
        await (run.cancel(undo=False) if remedy == "give up" else run.resume(skip=remedy == "skip"))
        with pytest.raises(Failed, match="Cancelled"):
            await run
        assert await run.status() == "cancelled"

    serve(fleet, saga)
    fleet.run(main, timeout_s=60)
    assert log == " ".join(LOG)
    assert len(set(keys)) == 1


def version(is_new):
    @workflow
    async def order():
        await (echo if is_new() else book)("a")
        await signal("go")
        return is_new()

    return order


def test_code_that_does_not_fit_pauses_a_run_until_it_is_patched(fleet) -> None:
    old, new, both = version(lambda: False), version(lambda: True), version(lambda: patched("echo"))

    async def main(db: Client) -> tuple[str, str]:
        worker = db.workflow_worker(old)
        run = await db.start(old)
        await asyncio.sleep(2)
        await worker.stop()
        worker = db.workflow_worker(new)
        await run.signal("go")
        with pytest.raises(Paused, match="event 2 is: step 1 'book' started; the code produces: step 1 'echo' started"):
            await run
        await worker.stop()
        db.workflow_worker(both)
        await run.resume()
        later = await db.start(both)
        await later.signal("go")
        assert (await run, await later) == (False, True)
        return await run.export(), await later.export()

    before, after = fleet.run(main, timeout_s=60)
    retired = version(lambda: retire_patch("echo") or True)
    for code, history in ((old, before), (both, before), (both, after), (retired, after)):
        code.replay(history)
    for code, history in (
        (new, before),
        (old, after),
        (new, after),
        (retired, before),
        (version(lambda: 1 / 0), before),
    ):
        with pytest.raises(Paused, match="Mismatch"):
            code.replay(history)
    assert LOG == ["a"]


def test_an_old_worker_leaves_a_run_to_a_new_one(fleet) -> None:
    async def main(db: Client) -> None:
        old, new = version(lambda: False), version(lambda: patched("echo"))
        worker, run = db.workflow_worker(new), await db.start(new)
        await asyncio.sleep(2)
        await worker.stop()
        worker = db.workflow_worker(old)
        await run.signal("go")
        await asyncio.sleep(1)
        await worker.stop()
        db.workflow_worker(new)
        assert await run is True

    fleet.run(main, timeout_s=60)


def test_asyncio_pauses_the_run_and_records_nothing_that_corrected_code_must_repeat(fleet) -> None:
    @workflow
    async def wrong():
        await echo(1)
        await asyncio.gather(book("never"), return_exceptions=True)

    assert "paused: UsageError: 'wrong' awaits asyncio" in outcome(fleet, wrong)
    assert [each.name for each in fleet.run(lambda db: db.workflow_run(wrong, "r").steps())] == ["echo"]


def test_a_worker_whose_tenure_has_ended_unnoticed_cannot_write(fleet) -> None:
    async def main(db: Client) -> None:
        @step
        async def write():
            attempt = current_step()
            attempt.tx.execute("APPEND", "attempts", attempt.number)
            for hold in attempt.tx._holds if attempt.number == 1 else ():
                [[holder, *_]] = await db.execute("QUORATE.HOLDERS", hold.name)
                await db.execute("QUORATE.RELEASE", hold.name, holder)

        @workflow
        async def once():
            await write()

        db.workflow_worker(once)
        await (await db.start(once))
        assert await db.get("attempts") == b"2"

    fleet.run(main, timeout_s=60)


def test_arguments_of_another_version_pause_the_run(fleet) -> None:
    async def main(db: Client) -> None:
        with pytest.raises(Paused, match="the argument 'trip' of 'stay' cannot be read"):
            await (await db.start(workflow(name="stay")(length.function), "two nights"))

    serve(fleet, stay)
    fleet.run(main, timeout_s=60)


@pytest.mark.parametrize(
    ("place", "text", "log"), [("step", "Interrupted", "a -a"), ("workflow", "paused: Crashes", "")]
)
def test_a_run_that_kills_every_worker_stops(fleet, place, text, log) -> None:
    def kill():
        fleet.world.at(fleet.world.now, lambda: (fleet.hosts[0].crash(), fleet.hosts[0].restart()))

    @workflow
    async def poison():
        if place == "workflow":
            kill()
        await book("a")
        await step(kill)()

    assert text in outcome(fleet, poison)
    assert log == " ".join(LOG)


def test_invalid_input_is_refused_before_anything_is_stored(fleet, monkeypatch) -> None:
    monkeypatch.setattr("quorate.services.workflows.history.LARGE_VALUE_BYTES_MAX", 550_000)

    async def main(db: Client) -> None:
        for error, text, call in (
            (UsageError, "attempts must be", lambda: step(attempts=0)(unbook)),
            (UsageError, "delays must be", lambda: step(delays="5s")(unbook)),
            (UsageError, "async def", lambda: workflow(serve)),
            (UsageError, "no braces", lambda: workflow(name="a}")(unbook)),
            (UsageError, "only the code of a @workflow", lambda: book("a")),
            (UsageError, "do not fit unbook", lambda: step(undo=unbook)(echo.function)(value=1)),
            (UsageError, "only a @step", current_step),
            (UsageError, "@workflow", lambda: db.start(unbook)),
            (UsageError, "missing a required argument", lambda: db.start(stay)),
            (BadPayload, "nights", lambda: db.start(stay, {})),
            (TooLarge, "arguments", lambda: db.start(length, "x" * 600_000)),
            (UsageError, "id of a run", lambda: db.start(length, "x", id="")),
            (UsageError, "lease", lambda: db.workflow_worker(stay, lease=0)),
            (UsageError, "different names", lambda: db.workflow_worker(stay, stay)),
            (UsageError, "status must be", lambda: anext(db.workflow_runs(status="done"))),
            (UsageError, "not a history", lambda: stay.replay("[]")),
        ):
            with pytest.raises(error, match=text):
                await call()
        assert [item async for item in db.scan()] == []

    fleet.run(main)
