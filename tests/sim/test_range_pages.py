"""Large collections in ranges: replies, rounds, removal of pages, feeds, backups and damaged rows."""

import asyncio
import gc
import random
from functools import reduce
from pathlib import Path

import msgspec
import pytest

from quorate.base.common.limits import PageLimits
from quorate.base.datatypes import plain, rows
from quorate.base.datatypes.snapshot import Snapshot
from quorate.kernel import LogIndex
from quorate.kernel.errors import Refused, WrongType
from quorate.lab.campaigns.paged_collections import TINY_PAGES
from quorate.lab.campaigns.ranges.collections import RangeCollections, has_garbage
from quorate.node.backups import founding, range_backup
from quorate.node.backups.progress import Progress
from quorate.node.backups.range_backup import restore_backup, save_backup
from quorate.node.server import Index
from quorate.node.server.ranges import page_sweeper
from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, range_calls, transaction
from quorate.node.store.lua.translated import engine
from quorate.node.store.lua.translated.statements import translate
from quorate.node.store.range_pages.probe import Probe
from quorate.protocols.transactions import RESERVED, STRING, Get, Rows, Scan
from tests.sim.test_ranges import Bed, simulated

EXPORT = Path(__file__).parents[1] / "releases" / "export-with-pages-3.bin"


class Table:
    """Rows in a dictionary, with the cost of the last request."""

    def __init__(self, limits: PageLimits, cluster_format: int = 3) -> None:
        self.rows, self.limits, self.format, self.seed = {}, limits, cluster_format, 0

    async def _fetch(self, keys):
        self.fetch_count += 1
        self.row_count += len(keys)
        return [(key, 1, self.rows.get(key)) for key in keys]

    def run(self, *commands, is_atomic=False):
        commands = [one.encode().split() if isinstance(one, str) else one for one in commands]
        calls = [range_calls.parse_call(args, "shop", b"") for args in commands]
        keys = sorted({key for call in calls for key in call.keys})
        calls = [range_calls.Call(commands, keys, [], is_atomic=True)] if is_atomic else calls
        self.seed, self.fetch_count, self.row_count = self.seed + 1, 0, 0
        setting = range_calls.Setting(b"", self.seed, 1, 0, self.format, self.limits)
        read = Rows(1, [(key, 1, self.rows.get(key)) for key in keys])
        with pytest.raises(StopIteration) as done:
            range_calls.fetch_and_run(calls, read, setting, self._fetch).send(None)
        replies, self.writes = done.value.value
        assert all(range_calls.is_valid(value, key) for key, value in self.writes.items())
        self.rows |= self.writes
        return replies


def words(count: int, shape: str = "w{0}", step: int = 1) -> str:
    return " ".join(shape.format(number * step) for number in range(count))


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))])
def test_tiny_pages_reply_like_whole_values(seed: int) -> None:
    table, client = Table(TINY_PAGES), RangeCollections(None, random.Random(seed))
    model = KeyValueStore(MemoryBase(), Limits(pages=None))
    for index in range(1, 300):
        commands = client._draw()
        table.run(*client._draw(), "INCRBY n x", is_atomic=True)
        assert not table.writes
        expected = model.apply(LogIndex(index), 1, [Command(0, args) for args in commands])
        assert table.run(*commands) == expected, commands


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))])
def test_scripts_and_copies_on_tiny_pages_reply_like_whole_values(seed: int, caplog) -> None:
    rng, table, keys = random.Random(seed), Table(TINY_PAGES), [b"{pages}%c" % letter for letter in b"lmhszxt"]
    client, model = RangeCollections(None, rng), KeyValueStore(MemoryBase(), Limits(pages=None))
    for index in range(1, 100):
        commands = [args for _ in range(4) for args in client._draw()]
        pair = rng.choice(keys[:-1]), keys[-1]
        commands[1:1] = [[b"COPY", *pair, b"REPLACE"], [b"COPY", *pair[::-1], b"REPLACE"]] * (index % 2)
        if index % 3:
            calls = ", ".join(f"redis.pcall('{joined}')" for joined in (b"','".join(one).decode() for one in commands))
            commands = [[b"EVAL", f"return {{{calls}}}".encode(), b"7", *keys]]
        expected = model.apply(LogIndex(index), 1, [Command(0, args) for args in commands])
        assert table.run(*commands) == expected, commands
    assert not caplog.records


def test_the_refusal_of_a_listing_in_a_transaction_names_the_cause() -> None:
    request = transaction(0, [], [Command(0, [b"SCAN", b"0"])])
    assert "'scan' is not available inside MULTI" in range_calls.parse_call(request.args, "shop", b"").text


def test_rounds_follow_the_depth_and_pages_follow_the_elements() -> None:
    table = Table(PageLimits(whole_count_max=16, cell_count_max=16))
    table.run(f"HSET h {words(3000, 'w{0} v')}", f"ZADD z {words(3000, '{0} w{0}')}", f"SADD s {words(3000)}")
    table.run(f"RPUSH l {words(3000)}", "XGROUP CREATE x g 0 MKSTREAM", *["XADD x 1-* f v"] * 1000)
    # The trees have three levels. A request → its most reads of up to 256 rows, and its most rows.
    bounds = {
        "HLEN h": (0, 0), "HSET h w7 x": (4, 6), f"HMGET h {words(40)}": (3, 60), "HGETALL h": (4, 400),
        "HSCAN h 0 COUNT 10": (4, 25), f"HDEL h {words(500)}": (6, 400), "ZINCRBY z 1000 w7": (7, 14),
        f"ZADD z {words(40, '7 w{0}', 70)}": (7, 120), "ZRANGEBYSCORE z 100 900": (7, 90), "ZPOPMIN z 50": (9, 90),
        "SRANDMEMBER s 40": (3, 60), "SPOP s 60": (6, 200), "SINTERCARD 2 s s": (7, 400), "LRANGE l 900 1900": (3, 80),
        "LPOS l w2999": (9, 220), "LTRIM l 1000 2000": (5, 16), "XREADGROUP GROUP g c COUNT 500 STREAMS x >": (9, 80),
        f"XACK x g {words(200, '1-{0}', 2)}": (9, 140),
        "XPENDING x g - + 500 c": (7, 90), "COPY z y": (5, 600), "COPY x y REPLACE": (4, 220), "DEL h z s": (0, 0),
    }  # fmt: skip
    costs = {}
    for line in bounds:
        table.run(line)
        costs[line] = table.fetch_count, table.row_count
    assert {line[:20]: cost for line, cost in costs.items() if not all(map(int.__le__, cost, bounds[line]))} == {}
    assert len(table.writes) == 6
    assert table.run(*["LPOP l"] * 256)[-1] == b"w1255"
    assert table.fetch_count <= 12


@pytest.mark.parametrize(
    ("body", "total", "fetch_count_max", "row_count_max"),
    [
        ("n = n + get(i)", 5150, 9, 120),
        ("n = get(n * 37 % 2900)", None, 30, 300),  # each field depends on the last reply
    ],
)
def test_a_script_is_not_run_again_for_each_page(body, total, fetch_count_max, row_count_max, caplog) -> None:
    table = Table(PageLimits(whole_count_max=16, cell_count_max=32))
    table.run("HSET h " + " ".join(f"{number} {number + 1}" for number in range(3000)))
    source = "local function get(f) return tonumber(redis.call('HGET', KEYS[1], f)) end "
    source += f"local n = 0 for i = 1, 100 do {body} end redis.call('HSET', KEYS[1], 'n', n) return n"
    total = total or reduce(lambda number, _: number * 37 % 2900 + 1, range(100), 0)
    assert table.run([b"EVAL", source.encode(), b"1", b"h"]) == [total]
    assert table.fetch_count <= fetch_count_max and table.row_count <= row_count_max
    assert table.run("HGET h n", "HLEN h") == [b"%d" % total, 3001]
    assert not caplog.records


def test_a_script_is_translated_once_for_all_requests(monkeypatch) -> None:
    sources, table = [], Table(PageLimits())
    monkeypatch.setattr(engine, "translate", lambda source, kind: sources.append(source) or translate(source, kind))
    script = [b"EVAL", b"return redis.call('INCRBY', KEYS[1], 17)", b"1", b"n"]
    assert [table.run(script) for _ in range(3)] == [[17], [34], [51]]
    assert sources == [script[1]]


def test_the_pages_of_a_request_are_freed_without_the_garbage_collector() -> None:
    table = Table(TINY_PAGES)
    table.run(f"ZADD z {words(100, '{0} w{0}')}")
    gc.collect()
    gc.disable()
    try:
        table.run("COPY z y", [b"EVAL", b"return redis.call('ZRANGE', KEYS[1], 0, -1)", b"1", b"z"])
        assert not [one for one in gc.get_objects(0) if type(one) in (Snapshot, Probe)]
    finally:
        gc.enable()


def test_old_values_stay_whole_until_the_upgrade_is_finalized_and_they_are_written() -> None:
    table = Table(PageLimits(), cluster_format=2)
    table.run(f"ZADD z {words(5000, '{0} w{0}')}")
    assert list(table.rows) == [b"z"]
    assert "rollout finalize" in range_calls.parse_call(b"XADD x * f v".split(), "shop", b"", 2).text
    table.format = 3
    assert (table.run("ZCARD z"), table.writes) == ([5000], {})
    table.run("ZADD z 1 new")
    assert table.run("ZINCRBY z 3000 w7", "ZRANK z w7")[1] == 3008
    assert sum(len(key) + len(value or b"") for key, value in table.writes.items()) < 32_768


def test_rows_that_do_not_fit_together_are_refused() -> None:
    table = Table(TINY_PAGES)
    table.run(f"RPUSH l {words(40)}")
    sound, head = dict(table.rows), rows.head_in(table.rows[b"l"])
    key = RESERVED + head.file.id + head.elements.root
    root = rows.decode_page(sound[key])

    def root_with(**fields):
        return STRING + msgspec.msgpack.encode(msgspec.structs.replace(root, **fields))

    for bad in (b"\1", STRING, root_with(count=7), root_with(values=[b""] * len(root)), root_with(counts=[])):
        assert not range_calls.is_valid(bad, key)
    damages = [None, root_with(values=[head.elements.root, *root.values[1:]]), root_with(counts=root.counts[::-1])]
    for damage in damages:
        table.rows = sound | {key: damage}
        with pytest.raises(Refused, match="'l' is incomplete"):
            table.run("LRANGE l 0 -1")
        assert table.run("DEL l") == [1]
    table.rows = sound | {b"copy": sound[b"l"]}
    for line in ("LPOP copy", "RENAME copy mine"):
        with pytest.raises(Refused, match="another key"):
            table.run(line)


async def tiny(bed: Bed):
    for part in bed.parts():
        part.shared.page_limits = TINY_PAGES
    return await bed.redis()


async def page_rows(bed: Bed) -> list[bytes]:
    return [key async for key, _, _ in bed.shop.stored_rows(None, await bed.shop.now()) if key >= RESERVED]


@simulated(indexes={"f": Index("f", "global")})
async def test_pages_are_removed_however_their_head_ends(bed: Bed) -> None:
    ask, shop = await tiny(bed), bed.shop
    for key in ("deleted", "expired", "replaced", "put", "blind", "trimmed"):
        await ask(f"RPUSH s:{key} {words(70)}")
    before = await shop.now()
    for line in ("DEL s:deleted", "PEXPIRE s:expired 9", "SET s:replaced 1", "LTRIM s:trimmed 68 -1"):
        await ask(line)
    await ask("RENAME s:trimmed s:kept")
    assert await shop.check_pages() == []
    await asyncio.sleep(4)
    assert not await has_garbage(shop)
    await shop.put("put", 1)
    await shop.delete("blind")
    await asyncio.sleep(62)
    assert len(await page_rows(bed)) == 2
    assert await ask("LRANGE s:kept 0 -1") == [b"w68", b"w69"]
    assert [len(one.value) async for one in shop.changes(before - 2_000_000, before)] == [70] * 6
    owner, leaf = await page_rows(bed)
    [stored] = [value async for _, _, value in shop.stored_rows(None, await shop.now(), (leaf, leaf + b"\0"))]
    await range_backup.write_rows(shop, [(leaf, 0, None), (owner + b"\7" * 6, 0, stored)])
    assert await shop.check_pages() == ["b'kept': 1 pages are missing", "b'kept': 1 pages have leaked"]


@simulated()
async def test_concurrent_writers_and_a_feed_see_every_version(bed: Bed, monkeypatch) -> None:
    ask, since = await tiny(bed), await bed.shop.now()

    async def push(place: int) -> None:
        own = await bed.redis(place)
        for number in range(6):
            await own(f"RPUSH s:l {place}-{number}")

    await asyncio.gather(*map(push, range(3)))
    final, versions = await ask("LRANGE s:l 0 -1"), []
    async for commit in bed.shop.feed(since):
        if not commit.writes:
            break
        versions.append(commit.writes[b"l"])
    assert versions == [final[:length] for length in range(1, 19)]
    monkeypatch.setattr(plain, "ASSEMBLED_BYTES_MAX", 100)
    assert [one.value async for one in bed.shop.changes(since, await bed.shop.now())][-1] == ("list", 18)
    now, pages = await bed.shop.now(), await page_rows(bed)
    with pytest.raises(Refused, match="not its pages"):
        await bed.shop._channel.ask(Get([b"other", pages[1]], now))
    with pytest.raises(WrongType, match="newer Python client"):
        await bed.shop._channel.ask(Scan(b"l", RESERVED, now, 10))


FILL = [f"HSET s:h {words(9, 'w{0} v')}", f"SADD s:s {words(9)}", f"ZADD s:z {words(9, '{0} w{0}')}"]
FILL += [f"RPUSH s:l {words(70)}", *["XADD s:x 1-* f v"] * 5, "XGROUP CREATE s:x g 0"]
FILL += ["XREADGROUP GROUP g c COUNT 2 STREAMS s:x >", "XADD s:y 1-1 f v"]
NAMES = [b"w%d" % number for number in range(70)]
FILLED = {
    b"h": dict.fromkeys(NAMES[:9], b"v"), b"s": set(NAMES[:9]), b"z": dict(zip(NAMES, range(9), strict=False)),
    b"l": NAMES, b"x": {b"1-%d" % number: [b"f", b"v"] for number in range(5)}, b"y": {b"1-1": [b"f", b"v"]},
}  # fmt: skip


async def latest(bed: Bed, since: int) -> dict:
    return {one.key: one.value async for one in bed.shop.changes(since, await bed.shop.now()) if one.value != b""}


@simulated()
async def test_a_stored_export_with_pages_is_restored(bed: Bed) -> None:
    since = await bed.shop.now()
    await restore_backup(bed.shop, [EXPORT])
    assert await latest(bed, since) == FILLED | {range_backup.MARKER: None}
    assert (await (await bed.redis())("XPENDING s:x g"))[0] == 2


@simulated()
async def test_a_slow_restore_replaces_the_pages_of_a_later_state(bed: Bed, tmp_path: Path, monkeypatch) -> None:
    ask, shop, (empty, full, later) = await tiny(bed), bed.shop, [tmp_path / name for name in "012"]
    await save_backup(shop, empty)
    for line in FILL:
        await ask(line)
    saved_at = await save_backup(shop, full)
    assert [file.read_bytes()[:17] for file in (empty, full)] == [b"quorate backup 2\n", b"quorate backup 3\n"]
    await ask("LTRIM s:l 60 -1")
    await ask("RENAME s:z s:a")
    monkeypatch.setattr(range_backup, "BLOCK_ROW_COUNT", 7)
    await save_backup(shop, later, after=full)
    write_rows = range_backup.write_rows

    async def slowly(*args) -> None:
        await write_rows(*args)
        await asyncio.sleep(0.6)

    monkeypatch.setattr(range_backup, "write_rows", slowly)
    monkeypatch.setattr(page_sweeper, "CHECK_INTERVAL", 0)
    for until, key, length in ((saved_at, "z", 70), (None, "a", 10)):
        await ask(f"RPUSH s:l {words(30)}")
        await ask("LTRIM s:l -1 -1")
        await bed.fill(list("ahlsxyz"), None)
        await restore_backup(shop, [full, later], until=until)
        await asyncio.sleep(2)
        assert not await has_garbage(shop)
        assert await ask("LRANGE s:l 0 -1") == NAMES[-length:]
        assert await ask(f"ZRANGE s:{key} 0 -1") == NAMES[:9]


@simulated()
async def test_no_page_is_removed_during_a_restore(bed: Bed) -> None:
    ask = await tiny(bed)
    await ask(f"RPUSH s:l {words(9)}")
    stored = await page_rows(bed)
    await bed.shop.put(range_backup.MARKER, "attempt")
    await ask("DEL s:l")
    await asyncio.sleep(2)
    assert (await page_rows(bed))[1:] == stored  # after the garbage row
    await bed.shop.delete(range_backup.MARKER)
    await asyncio.sleep(2)
    assert await page_rows(bed) == []


@pytest.mark.parametrize("way", ["import", "import with an increment", "new cluster"])
@simulated()
async def test_restored_heads_are_committed_after_their_pages(bed: Bed, way: str, tmp_path: Path, monkeypatch) -> None:
    """A reader gets the pages as of the last commit in the range of the head."""
    ask, shop, files = await tiny(bed), bed.shop, [tmp_path / "full"]
    for module in (range_backup, founding):
        monkeypatch.setattr(module, "BLOCK_ROW_COUNT", 3)
    await ask(f"RPUSH s:a {words(20)}")
    await save_backup(shop, files[0])
    if way != "import":
        await ask("LSET s:a 19 new")
        files.append(tmp_path / "later")
        await save_backup(shop, files[1], after=files[0])
    expected = await ask("LRANGE s:a 0 -1")
    pairs = [(key, stored) async for key, _, stored in shop.stored_rows(None, await shop.now())]
    await range_backup.write_rows(shop, [(key, 0, None) for key, _ in pairs])

    await (
        founding._fill_ranges(bed.db, "shop", pairs, Progress())
        if way == "new cluster"
        else restore_backup(shop, files)
    )

    assert await ask("LRANGE s:a 0 -1") == expected
    times = {key: time async for key, time, _ in shop.stored_rows(None, await shop.now())}
    assert len(times) > 6
    assert times[b"a"] == max(times.values())
