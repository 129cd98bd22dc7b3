"""`map_reduce` with results in a keyspace, on simulated nodes: readers see one complete run, whatever fails."""

import asyncio
import contextlib
import operator
from concurrent.futures import Executor, Future
from functools import partial

import pytest

from quorate.api import BorrowedDatabase, connect
from quorate.api.blocking import batch_results
from quorate.kernel import seconds
from quorate.kernel.errors import Fenced, OperationError, TooLarge, UsageError
from quorate.lab.show.stage import start_store
from quorate.sim import World
from tests.searches import search

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

PAGES = {"a": "to be", "b": "or not", "c": "to be"}
PLACES = {b"to": b"ac", b"be": b"ac", b"or": b"b", b"not": b"b"}


class Inline(Executor):
    """Runs each task at once, calls `after` with its result, and remembers it for a late repetition."""

    def __init__(self, after=lambda _result: None):
        self.tasks, self._after = [], after

    def submit(self, task, /, *args):
        self.tasks.append(partial(task, *args))
        (future := Future()).set_result(task(*args))
        self._after(future.result())
        return future


def places(key, text):
    return [(word, key) for word in text.split()]


def run_job(db, mapper=places, executor=None, **options):
    job = {"connect": partial(contextlib.nullcontext, db), "into": db.ranges("out"), "name": "index", **options}
    return db.ranges("books").map_reduce(mapper, operator.add, executor=executor or Inline(), **job)


def read(db):
    with db.ranges("out").transaction() as tx:
        prefix = tx.get("index")
        return prefix and {key.removeprefix(prefix): value for key, value in tx.scan(prefix)}


def row_count(db):
    return len(list(db.ranges("out").scan("index#run:")))


@pytest.fixture
def simulate(monkeypatch):
    """Call a function with a synchronous database, in which a commit holds only one result."""
    monkeypatch.setattr(batch_results, "_ROW_COUNT_MAX", 1)

    def simulate(body, *, seed=1, node_count=1, meanwhile=None):
        async def main():
            books = {"placement": {"by": "range", "split_at": ["b", "c"]}}
            out = {"placement": {"by": "range", "split_at": ["index#run:"]}, "isolation": "snapshot"}
            urls = await start_store(world, node_count, books=books, out=out)
            async with connect("quorate://" + ",".join(url.partition("//")[2] for url in urls)) as db:
                for key, text in PAGES.items():
                    await db.ranges("books").put(key, text)
                borrowed = BorrowedDatabase(db, asyncio.get_running_loop())
                work = asyncio.ensure_future(asyncio.to_thread(body, borrowed))
                while meanwhile and not work.done():
                    await meanwhile(world, borrowed)
                await work

        with World(seed, patch=True) as world:
            world.run(main(), timeout=seconds(600))

    return simulate


def test_a_run_replaces_the_previous_one_all_at_once(simulate):
    def body(db):
        seen = []
        assert run_job(db, executor=Inline(lambda _: seen.append(read(db)))) == 4
        assert run_job(db, prefix="a", executor=Inline(lambda _: seen.append(read(db)))) == 2
        assert seen == [None] * 6 + [PLACES] * 2
        assert (read(db), row_count(db)) == ({b"to": b"a", b"be": b"a"}, 2)
        assert run_job(db, prefix="none") == 0
        assert (read(db), row_count(db)) == ({}, 0)

    simulate(body)


@pytest.mark.parametrize(("pair", "error"), [(("x", 0.5), UsageError), (("x" * 480, b""), TooLarge)])
def test_a_failed_run_leaves_only_the_previous_results(simulate, pair, error):
    def body(db):
        run_job(db)
        failing = Inline()
        with pytest.raises(error):
            run_job(db, lambda key, _: [*((n, key) for n in range(5)), pair], failing)
        with pytest.raises(Fenced):
            failing.tasks[3]()
        assert (read(db), row_count(db)) == (PLACES, 4)

    simulate(body)


def test_repeated_tasks_change_nothing_during_the_run_or_after_it(simulate):
    def body(db):
        executor = Inline(lambda _: executor.tasks[-1]())
        assert run_job(db, executor=executor) == 4
        assert read(db) == PLACES
        db.ranges("out").put(db.ranges("out").get("index") + b"to", "edited")
        for task in executor.tasks[3:]:
            with pytest.raises(Fenced):
                task()
        assert read(db) == {**PLACES, b"to": b"edited"}

    simulate(body)


def test_a_task_cannot_commit_if_its_run_ends_after_it_has_looked(simulate, monkeypatch):
    def body(db):
        out, require = db.ranges("out"), batch_results.BatchRun._require_current
        with contextlib.ExitStack() as running:
            run = running.enter_context(batch_results.publishing(out, b"index"))

            def require_then_end(self, tx):
                monkeypatch.setattr(batch_results.BatchRun, "_require_current", require)
                require(self, tx)
                running.close()

            monkeypatch.setattr(batch_results.BatchRun, "_require_current", require_then_end)
            with pytest.raises(Fenced):
                run.write(out, [(b"late", 1)])
        assert read(db) == {}

    simulate(body)


@pytest.mark.parametrize("between_count", [0, 1])
def test_a_replaced_run_neither_publishes_nor_harms_the_later_one(simulate, between_count):
    def body(db):
        out, first = db.ranges("out"), contextlib.ExitStack()
        first.enter_context(batch_results.publishing(out, b"index")).write(out, [(b"old", 1)])
        for _ in range(between_count):
            with pytest.raises(ZeroDivisionError):
                run_job(db, lambda *_: 1 / 0)
        with batch_results.publishing(out, b"index") as second:
            second.write(out, [(b"new", 2)])
            with pytest.raises(Fenced, match="a later run"):
                first.close()
            assert read(db) is None
        assert (read(db), row_count(db)) == ({b"new": b"2"}, 1)

    simulate(body)


def test_equal_keys_of_different_types_are_combined(simulate):
    def body(db):
        run_job(db, lambda key, _: [(1, key), ("1", b"s"), (b"1", b"b")])
        assert read(db) == {b"1": b"asbbsbcsb"}

    simulate(body)


def test_wrong_arguments_are_refused_before_anything_is_written(simulate):
    def body(db):
        db.ranges("out").put("index", "mine")
        for options, message in [
            ({}, "holds other data"),
            ({"name": ""}, "with a name"),
            ({"into": None}, "into must be"),
            ({"into": "out"}, "into must be"),
            ({"into": db.ranges("books")}, "input of the next run"),
            ({"executor": "dask"}, "executor must be"),
        ]:
            with pytest.raises(UsageError, match=message):
                run_job(db, **options)
        assert list(db.ranges("out").scan()) == [(b"index", b"mine")]

    simulate(body)


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_readers_see_complete_runs_while_nodes_lose_power(simulate, seed):
    seen = []

    def body(db):
        for version in range(6):
            with contextlib.suppress(OperationError):
                run_job(db, lambda _key, _text, version=version: [(word, version) for word in "wxyz"])
        run_job(db)
        assert (read(db), row_count(db)) == (PLACES, 4)

    async def disturb(world, db):
        rng = world.choices.random("faults")
        for _ in range(10):
            with contextlib.suppress(OperationError):
                seen.append(await asyncio.to_thread(read, db))
        if len(seen) <= 40:
            (host := world.host(f"store-{rng.randint(1, 3)}")).power_cut()
            await asyncio.sleep(rng.random() / 10)
            host.restart()

    simulate(body, seed=seed, node_count=3, meanwhile=disturb)
    complete = [None, PLACES, *(dict.fromkeys([b"w", b"x", b"y", b"z"], b"%d" % (3 * n)) for n in range(6))]
    order = [complete.index(one) for one in seen if one != PLACES]
    assert order == sorted(order)
    assert len(set(order)) > 1
