"""Objects and wide rows on a simulated cluster."""

import asyncio
from collections.abc import AsyncIterator
from random import Random

from quorate.api import connect
from quorate.lab.show.stage import outcome, simulated, start_store, table
from quorate.services import objects
from quorate.sim import World

CHUNK_BYTES = objects.CHUNK_BYTES


@simulated
async def videos(world: World) -> AsyncIterator[str]:
    """Store two versions of a video, lose a node, and collect the chunks that are no longer used."""
    intro, first, second = (Random(number).randbytes(CHUNK_BYTES) for number in range(3))
    urls = await start_store(world, 3)
    async with connect(urls[0]) as db:
        bucket, rows = db.objects("videos", grace=4), list[tuple[str, str, int]]()

        async def note(event: str) -> None:
            names = [f"{info.name} ({info.size_bytes // CHUNK_BYTES} MiB)" async for info in bucket.list()]
            chunk_count = len(await db.execute("KEYS", "quorate:objects:{videos}:chunk:*"))
            rows.append((event, ", ".join(names) or "-", chunk_count))

        upload = bucket.upload()
        await upload.write(intro + first)
        await note("a is being uploaded")
        await upload.commit("a")
        await note("a is complete")
        await bucket.put("b", intro + second)
        await note("b has the same first half")
        await bucket.delete("a")
        await note("a is deleted")
        await asyncio.sleep(8)
        await note("its grace time is over")
        yield table("event|objects|stored chunks", rows)
        yield f"reading a: {await outcome(bucket.get('a'))}"
    world.host("store-1").power_cut()
    async with connect(urls[1]) as db:
        middle = await db.objects("videos").get("b", CHUNK_BYTES - 50, CHUNK_BYTES + 50)
        is_right = middle == intro[-50:] + second[:50]
        yield f"node 1 is down; {len(middle)} bytes from the middle of b are right: {is_right}"


@simulated
async def wide_rows(world: World) -> AsyncIterator[str]:
    """Crawl pages into a table with two column families."""
    async with connect(*await start_store(world, web={"placement": {"by": "range"}})) as db:
        pages = db.wide_rows("pages", keyspace="web", families={"contents": 2, "anchor": 1})
        for day in (1, 2, 3):
            await pages.put("org.example.www", {"contents:html": f"day {day}"}, time=day)
            if day == 1:
                first_day = await pages.keyspace.now()
        await pages.put("org.example.www", {"anchor:a.test": "Example", "anchor:b.test": "home"}, time=3)
        for row in ("org.example.docs", "test.a"):
            await pages.put(row, {"contents:html": "day 3"}, time=3)
        yield "One row, after three crawls. The family `contents` keeps 2 versions:"
        cells = pages.cells("org.example.www", kind=str, versions=3)
        yield table("column|time|value", [(cell.column, cell.time, cell.value) async for cell in cells])
        yield f"as of the first day: {await pages.get('org.example.www', kind=str, as_of=first_day)}"
        rows = [cell.row async for cell in pages.scan("contents", "org.example.")]
        yield f"one scan finds the pages of a domain: {rows}"
