"""Undos run beside orders and crashes of the leader. They give no id twice, and bring rows back whole or not at all."""

import asyncio
import contextlib
import random
import sqlite3
import time

import pytest

import quorate.sql
from quorate.kernel import seconds
from quorate.kernel.errors import OperationError
from quorate.sim import World
from quorate.sql import _undo
from quorate.sql.files import copy_database
from quorate.sql.undo import databases, rows
from tests.searches import search
from tests.sim.sql.campaign import Bed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

FAILURES = (sqlite3.OperationalError, OperationError)
SCHEMA = """
CREATE TABLE orders (id INTEGER PRIMARY KEY, name TEXT);
INSERT INTO orders (name) VALUES ('early'), ('early'), ('early')
"""


class Shop(Bed):
    def __init__(self, world, seed, how):
        super().__init__(world)
        self.rng = random.Random(seed)
        self.how = how
        self.ids = []
        self.is_open = True

    def order(self, sql):
        while self.is_open:
            with contextlib.suppress(*FAILURES):
                self.ids += sql.execute("INSERT INTO orders (name) VALUES ('later') RETURNING id").fetchall()
            time.sleep(self.rng.uniform(0, 0.08))

    def undo(self, past, present):
        if self.how == "whole":
            _undo.replace_database(past, present)
            return
        options = _undo.UndoOptions(removes_later=self.how == "remove later")
        with _undo.planned(past, present, {"orders": ""}, options) as plans:
            _undo.apply_plans(present, plans)

    def crash_leader(self):
        if (leader := self.cluster.leader()) is not None:
            self.cluster.host_of(leader).crash()
            self.later(0.2, self.cluster.host_of(leader).restart)

    def operate(self, present):
        with contextlib.closing(quorate.sql.open(present.blocking, "past", isolation_level=None)) as past:
            copy_database(present, past, None)
            for has_fault in (True, False, True, False):
                time.sleep(0.3)
                present.execute("DELETE FROM orders WHERE name = 'early'")
                if has_fault:
                    self.later(self.rng.uniform(0, 0.03), self.crash_leader)
                allowed = (0, 3)
                with contextlib.suppress(*(FAILURES if has_fault else ())):
                    self.undo(past, present)
                    allowed = (3,)
                [(count,)] = present.execute("SELECT count(*) FROM orders WHERE name = 'early'")
                assert count in allowed, "rows are missing"
            time.sleep(0.3)

    async def run(self):
        await asyncio.sleep(2)
        async with self.client() as operator, self.client() as first, self.client() as second:
            await self.in_thread(operator, lambda sql: sql.executescript(SCHEMA) and None)
            orders = asyncio.gather(self.in_thread(first, self.order), self.in_thread(second, self.order))
            try:
                await self.in_thread(operator, self.operate, timeout=30)
            finally:
                self.is_open = False
                await orders
            assert len(self.ids) > 10
            assert len(set(self.ids)) == len(self.ids), "an id was given twice"
            if self.how == "rows":
                assert set(self.ids) <= set(await self.query(operator, "SELECT id FROM orders")), "an order is lost"
        await self.assert_sound()


def run(seed, how):
    with World(seed, patch=True) as world:
        world.run(Shop(world, seed, how).run(), timeout=seconds(300))


@pytest.mark.parametrize("how", ["rows", "remove later", "whole"])
@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_no_id_repeats_and_no_row_is_missing(seed, how):
    run(seed, how)


@pytest.mark.parametrize(("how", "module"), [("remove later", rows), ("whole", databases)], ids=["rows", "whole"])
def test_an_undo_that_forgets_the_positions_is_found(monkeypatch, how, module):
    def run_some():
        for seed in range(5):
            run(seed, how)

    monkeypatch.setattr(module, "advance_to", lambda *_args: [])
    with pytest.raises(AssertionError, match="given twice"):
        run_some()
