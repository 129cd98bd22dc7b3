"""Secondary indexes agree with the data, with all writers and under faults."""

import asyncio
import contextlib
import json
import random
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.client import ISOLATIONS, RangeTransaction, entry_of
from quorate.kernel.errors import Conflict, OperationError, Refused, TooLarge, UsageError
from quorate.node.server import Index
from quorate.node.server.ranges import index_builder, local_indexes
from quorate.node.storage import MemoryBase
from quorate.protocols.transactions import END, RESERVED
from tests.sim.test_ranges import Bed, simulated

BOTH = {"global": Index("n"), "local": Index("n", "local")}
LONG = "x" * 500


def doc(value: Any) -> str:
    return json.dumps({"n": value}, separators=(",", ":"))


def declare(bed: Bed, indexes: dict[str, Index]) -> None:
    bed.cluster._keyspaces = {"shop": replace(bed.cluster._keyspaces["shop"], indexes=indexes)}


async def keys(search: Any) -> str:
    return "".join(key[-1:].decode() for key, _value in await search)


async def assert_agreement(bed: Bed, fields: str) -> None:
    """Compare the stored entries, because `find` would hide surplus ones."""
    at = await bed.shop.now()
    wanted = {entry_of(field, key, value) async for key, _, value in bed.shop.stored_rows(None, at) for field in fields}
    assert {row[0] async for row in bed.shop.stored_rows(None, at, (RESERVED + b"i", END))} == wanted - {b""}
    for table in (part.copies.table for part in bed.parts()):
        rows = sorted(name for name, data in table.scan(b"d", b"e") if fields and b'{"n"' in data)
        assert sorted(name[16:] for name, _ in table.scan(b"i", b"j")) == rows


@simulated(indexes=BOTH | {"nested": Index("n.m")})
async def test_find_handles_all_values_and_lists_those_that_do_not_parse(bed: Bed) -> None:
    shop = bed.shop
    values = [doc(2), doc(2.0), doc(-1), doc("2"), doc(LONG + "a"), doc(LONG + "b"), doc(10**30), doc({"m": 1})]
    values += [doc(None), '{"n":', '{"n":' + "[" * 9_999, doc(10**400), "2", "{}", ""]
    await shop.find("nested")
    for key, value in zip("abcdefghijklmno", values, strict=True):
        await shop.put(key, value)
    await bed.fill(["\0" * 479 + "y", "\0" * 479 + "z"], doc(-7))
    before = await shop.now()
    await bed.fill(["a", "\0" * 479 + "y"], None)
    await asyncio.sleep(1)  # so that followers, which answer reads of the past, have applied the deletion
    for index in BOTH:
        assert [await keys(shop.find(index, one)) for one in (2, "2", LONG + "b", None)] == ["b", "d", "f", "hijkl"]
        assert sorted(await keys(shop.find(index, -7, as_of=before))) == ["y", "z"]
        assert await keys(shop.find(index, 2, as_of=before, limit=1)) == "a"
        assert await keys(shop.find(index, 2, as_of=before, prefix="b")) == "b"
    bounds: list[dict[str, Any]] = [{"low": -1}, {"high": 2}, {"low": "3"}, {"low": 3, "high": 2}]
    assert [await keys(shop.find("global", **one)) for one in bounds] == ["cbg", "zcb", "ef", ""]
    assert await keys(shop.find("nested", 1)) == "h"
    for call, kind, text in [
        (shop.find("other", 1), UsageError, "no index 'other'"),
        (shop.find("local", low=1), UsageError, "only equal"),
        (shop.find("global", float("nan")), UsageError, "got nan"),
        (shop.find("global", 10**400), UsageError, "cannot hold"),
        (shop.find("global", low="\ud800"), UsageError, "cannot hold"),
        (shop.find("global", 1, low=1), UsageError, "not both"),
        (shop.find("global", 1, as_of=before - 9_000_000), Refused, "not complete"),
        (shop.put(RESERVED, 1), UsageError, "reserved"),
        (bed.fill(list(map(str, range(5_001))), doc(1)), TooLarge, "index entries"),
    ]:
        with pytest.raises(kind, match=text):
            await call


@simulated(indexes=BOTH)
async def test_a_search_in_a_transaction_sees_own_writes_and_conflicts_with_others(bed: Bed) -> None:
    async def search(tx: RangeTransaction) -> None:
        tx.put("a", doc(2))
        tx.put("c", doc(1))
        assert await keys(tx.find(index, 1)) == "bc"
        assert await keys(tx.find("global", low=1) if index == "global" else tx.find(index, 2)) in ("bca", "a")
        await bed.shop.put(other, '{"n": 1, "changed": 1}')

    for index, other in [("global", "d"), ("global", "b"), ("local", "d")]:  # noqa: B007  (`search` uses them)
        await bed.shop.delete("d")
        await bed.fill(["a", "b"], doc(1))
        with pytest.raises(Conflict):
            await bed.shop.run(search, retry_for=0)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 21))])
@simulated(history_s=4, split_mb=0.001)
async def test_indexes_are_built_and_dropped_under_load_and_power_cuts(bed: Bed, seed: int, monkeypatch) -> None:
    monkeypatch.setattr(index_builder, "STEP_ROW_COUNT", 4)
    monkeypatch.setattr(local_indexes, "STEP_ROW_COUNT", 3)
    rng, names = random.Random(seed), [f"k{number}" for number in range(40)]

    async def change(tx: RangeTransaction) -> None:
        for key in rng.sample(names[:25], 2):
            tx.delete(key) if rng.random() < 0.2 else tx.put(key, doc(rng.randrange(3)))

    async def on_redis() -> None:
        one, other = rng.sample(names[:25], 2)
        line = rng.choice([f"SET s:{one} {doc(1)} PX 300", f"RENAME s:{one} s:{other}"])
        await asyncio.wait_for((await bed.redis(rng.randrange(3)))(line), 3)

    async def search() -> None:
        at, value = await bed.shop.now(), rng.randrange(3)
        wanted = [row async for row in bed.shop.scan(as_of=at) if row[1].decode() == doc(value)]
        for index in ["local", "global"][: 1 + len(bed.shop._channel.indexer.catalog.ready)]:
            assert await bed.shop.find(index, value, as_of=at) == wanted

    async def tolerant(work: Any) -> None:
        with contextlib.suppress(OperationError, UsageError, TimeoutError):
            await work

    bed.cluster._storage = replace(bed.cluster._storage, checkpoint_entry_count=150)
    await bed.fill(names, doc(0))
    for indexes in (BOTH, {}, BOTH):
        declare(bed, indexes)
        async with asyncio.TaskGroup() as tasks:
            for host in rng.sample(bed.cluster.hosts[:3], 3):
                host.power_cut()
                host.restart()
                for _ in range(4):
                    writes = [bed.shop.run(change, isolation=rng.choice(ISOLATIONS)) for _ in range(2)]
                    for work in (*writes, on_redis(), search()):
                        tasks.create_task(tolerant(work))
                    await asyncio.sleep(rng.random() * 0.7)
        await asyncio.sleep(5)
        await assert_agreement(bed, "n" if indexes else "")
    await search()
    assert await bed.shop.find("global", 0) == await bed.shop.find("local", 0) != []


@pytest.mark.parametrize("is_cancelled", [False, True])
@simulated()
async def test_writes_between_the_steps_of_a_build_are_indexed(bed: Bed, is_cancelled: bool) -> None:
    gateway = bed.parts()[0].gateway
    builder, scan = index_builder.IndexBuilder(gateway, ["n"]), gateway.scan

    async def disturbed(request: Any) -> Any:
        page = await scan(request)
        await bed.shop.put("a", doc(request.at))
        await bed.shop.put("c", doc(0))
        builder._fields = ["m"] if is_cancelled and request.start else builder._fields
        return page

    await bed.fill(["a", "b", "c"], doc(0))
    gateway.scan = disturbed
    assert not all([await builder.maybe_step() for _ in range(20)])
    gateway.scan = scan
    entries = bed.shop.stored_rows(None, await bed.shop.now(), (RESERVED + b"i", END))
    assert [value async for _, _, value in entries] == ([] if is_cancelled else [b"\0b", b"\0c", b"\0a"])


@simulated(indexes=BOTH)
async def test_concurrent_blind_writes_leave_one_entry(bed: Bed) -> None:
    await bed.shop.find("global")
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(pytest.raises(Conflict))
        tx = await stack.enter_async_context(bed.shop.transaction())
        await tx.get("b")
        tx.put("a", doc(1))
        await bed.shop.put("a", doc(2))
    await assert_agreement(bed, "n")


def test_a_local_index_is_not_used_before_it_is_complete() -> None:
    table = local_indexes.IndexedTable(MemoryBase(), ["n"])
    table.put(b"d1", bytes(9))
    states = [(table.entry_prefix("n", b"") is None, table.maybe_build()) for _ in range(3)]
    assert states == [(True, True), (True, True), (False, False)]
