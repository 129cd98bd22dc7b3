"""Two schedules never share ticks through a default name."""

import asyncio
import collections
import sys
import types

import pytest

import quorate.sync
from quorate.kernel.errors import UsageError
from quorate.races.cluster import Fleet
from quorate.sim import World

pytestmark = pytest.mark.slow


def run(main):
    with World(1) as world:
        Fleet(world).run(main, timeout_s=60)


def counter(ticks, tenant):
    async def backup():
        ticks[tenant] += 1

    return backup


class Export:
    count = 0

    async def tick(self):
        self.count += 1


class Import(Export):
    pass


def test_a_second_schedule_of_the_same_code_is_refused_until_the_first_has_ended():
    async def main(db):
        ticks = collections.Counter()
        first = db.every(1)(function := counter(ticks, "a"))
        for when, other in [(1, counter(ticks, "b")), (2, function)]:
            with pytest.raises(UsageError, match="name="):
                db.every(when)(other)
        await first.stop()
        db.every(1)(counter(ticks, "b"))
        await asyncio.sleep(3)
        assert await db.unschedule(f"{__name__}.backup")
        ticks.clear()
        db.every(1)(counter(ticks, "c"))
        await asyncio.sleep(4.5)
        assert list(ticks) == ["c"]
        assert ticks["c"] >= 3

    run(main)


def test_methods_of_two_classes_get_all_their_ticks_and_keep_their_names():
    async def main(db):
        names = {}
        for objects in ([Export(), Import()], [Import(), Export()]):
            workers = [db.every(1)(one.tick) for one in objects]
            with pytest.raises(UsageError, match="name="):
                db.every(1)(Export().tick)
            await asyncio.sleep(5.5)
            for one, worker in zip(objects, workers, strict=True):
                assert one.count >= 4
                assert names.setdefault(type(one), worker.queue.name) == worker.queue.name
                await worker.stop()
        assert min(names.values()) == f"schedule.{__name__}.tick" != max(names.values())

    run(main)


def test_two_scripts_have_a_schedule_each_and_copies_of_one_share_theirs(monkeypatch):
    async def main(db):
        ticks, names = collections.Counter(), []
        for path in ("/v1/billing.py", "/v1/mail.py", "/v2/billing.py"):
            function = counter(ticks, path)
            function.__module__ = "__main__"
            with monkeypatch.context() as patch:
                patch.setitem(sys.modules, "__main__", types.SimpleNamespace(__file__=path))
                worker = db.every(1)(function)
            await asyncio.sleep(2.5)
            await worker.stop()
            names.append(worker.queue.name)
        assert names[0] == names[2] == "schedule.__main__.backup" != names[1]
        assert len(ticks) == 3

    run(main)


def test_two_lambdas_are_refused_but_one_function_may_be_declared_twice():
    def tick():
        pass

    with quorate.sync.open(":memory:") as db:
        db.every("@daily")(tick)
        db.every("@daily")(tick)
        db.every("@daily")(lambda: 1)
        with pytest.raises(UsageError, match="name="):
            db.every("@daily")(lambda: 2)
