"""Wide rows, compared with a model."""

import asyncio
import random

import pytest

from quorate.kernel.errors import OperationError, UsageError
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster import Fleet
from quorate.services import wide_rows
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow

FAMILIES = {"a": 1, "ab": 3}
ROWS = ("", "r", "r1", "s")
COLUMNS = ("a:", "a:x", "ab:x", "ab:x:y")
WEB = {"web": Keyspace(Placement("range", split_at=("quorate:rows:t\0ab\0r\0x:",)))}


def table_of(db):
    return db.wide_rows("t", keyspace="web", families=FAMILIES)


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_reads_of_the_present_and_the_past_agree_with_a_model(seed, monkeypatch):
    monkeypatch.setattr(wide_rows, "_DELETED_COUNT", 2)

    async def main(db):
        table, rng, model, states = table_of(db), random.Random(seed), {}, []
        for number in range(60):
            row, time = rng.choice(ROWS), rng.randrange(6)
            if rng.random() < 0.15:
                await table.delete(row, part := rng.choice([None, *FAMILIES, *COLUMNS]))
                model = {(r, c): v for (r, c), v in model.items() if r != row or part not in (None, c, c.split(":")[0])}
            else:
                values = {column: number if rng.random() < 0.9 else None for column in rng.sample(COLUMNS, 2)}
                await table.put(row, values, time=time)
                for column, value in values.items():
                    versions = sorted((dict(model.get((row, column), ())) | {time: value}).items(), reverse=True)
                    model[row, column] = [] if value is None else versions[: FAMILIES[column.split(":")[0]]]
            states.append((await table.keyspace.now(), dict(model)))
        for at, state in [*states[::6], (None, model)]:
            cells = [(*key, *version) for key in sorted(state) for version in state[key][:2]]
            for row in ROWS:
                found = [cell async for cell in table.cells(row, kind=int, versions=2, as_of=at)]
                assert found == [cell for cell in cells if cell[0] == row]
                newest = {"ab:x": versions[0][1]} if (versions := state.get((row, "ab:x"))) else {}
                assert await table.get(row, "ab:x", int, as_of=at) == newest
            for bounds in ({"prefix": "r"}, {"start": "r", "end": "s"}):
                found = [cell async for cell in table.scan("ab", kind=int, versions=2, as_of=at, **bounds)]
                assert found == [cell for cell in cells if cell[0][:1] == "r" and cell[1][:2] == "ab"]

    with World(seed) as world:
        Fleet(world, keyspaces=WEB, node_count=1).run(main)


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_under_faults_a_row_changes_at_once_and_keeps_its_number_of_versions(seed):
    async def write(db):
        while True:
            try:
                await table_of(db).put("r", dict.fromkeys(COLUMNS, db.executor.rng.getrandbits(32)))
            except OperationError:
                await asyncio.sleep(0.2)
            await asyncio.sleep(0.2 * db.executor.rng.random())

    async def main(db):
        faults, seen = asyncio.create_task(fleet.disturb(random.Random(seed), 2, length_s=2)), set()
        while not faults.done() or len(seen) < 5:
            seen.add(values := tuple(set((await table_of(db).get("r")).values())))
            assert len(values) <= 1
            await asyncio.sleep(0.1)
        assert len([cell async for cell in table_of(db).cells("r", versions=9)]) == 1 + 1 + 3 + 3

    with World(seed) as world:
        fleet = Fleet(world, keyspaces=WEB)
        fleet.start(write, 2)
        fleet.run(main)


def test_a_version_without_a_time_is_the_newest_and_invalid_arguments_are_refused():
    async def main(db):
        table = table_of(db)
        await table.put("r", {"a:x": "future"}, time=1 << 60)
        await table.put("r", {"a:x": "now"})
        for words, call in [
            ("must be one of a, ab, got 'b'", lambda: table.put("r", {"a:x": "1", "b:x": "1"})),
            ("family:name", lambda: table.put("r", {"a": "1"})),
            ("NUL", lambda: table.get("r\0")),
            ("time", lambda: table.put("r", {"a:x": "1"}, time=-1)),
            ("versions", lambda: db.wide_rows("t", keyspace="web", families={"a": 0})),
        ]:
            with pytest.raises(UsageError, match=words):
                await call()
        assert await table.get("r") == {"a:x": b"now"}

    with World(1) as world:
        Fleet(world, keyspaces=WEB, node_count=1).run(main)
