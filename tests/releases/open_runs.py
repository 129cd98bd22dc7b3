"""Leaves runs open in an embedded store, or finishes them. It runs on this release and on the previous one.

Usage: open_runs.py DIRECTORY begin|finish. The second command prints how the runs have ended, and their effects.
"""

import asyncio
import contextlib
import json
import sys

import quorate
from quorate.services.workflows import Failed, Paused, current_step, parallel, patched, signal, sleep, step, workflow

IS_LATER = sys.argv[2] == "finish"
HELD = []


async def effect(text: str) -> None:
    """Have an effect once. One whose name ends with "!" is still running when the first process stops."""
    if text.endswith("!") and not IS_LATER:
        HELD.append(text)
        await asyncio.Event().wait()
    current_step().tx.execute("RPUSH", "effects", text)


async def take_back(text: str) -> None:
    await effect(f"{text} undone" + "!" * text.endswith("slowly"))


do, undoable = step(effect), step(effect, name="undoable", undo=take_back)


@workflow
async def approval() -> str:
    await do("approval asked")
    answer = await signal("go", str, within="1d")
    await sleep(0.01)
    await do(f"approval {answer}")
    return answer


@workflow
async def fan_out() -> None:
    await parallel(do, ["page 1", "page 2!", "page 3", "page 4!"])


@workflow
async def child() -> None:
    await do("child!")


@workflow
async def parent() -> None:
    await child()
    await do("parent")


@workflow
async def half_undone() -> None:
    for text in ("flight", "hotel slowly", "car"):
        await undoable(text)
    raise KeyError("not declared")


@workflow
async def unpatched() -> None:
    if IS_LATER or patched("insurance"):
        await do("insured")
    await signal("go")
    await do("shipped")


@workflow
async def cancelled() -> None:
    await undoable("reserved")
    await signal("never")


@workflow
async def paused() -> None:
    await undoable("charged")
    if not IS_LATER:
        raise NameError("typo")
    await do("mailed")


FLOWS = (approval, fan_out, parent, half_undone, unpatched, cancelled, paused)


async def begin(db):
    worker = db.workflow_worker(child, *FLOWS)
    runs = {flow: await db.start(flow, id="r") for flow in FLOWS}
    with contextlib.suppress(Paused):
        await runs[paused]
    while len(HELD) < 4 or await db.execute("LLEN", "effects") < 10:
        await asyncio.sleep(0.02)
    await worker.stop(0.2)
    await runs[cancelled].cancel()
    await runs[approval].signal("go", "given")


async def finish(db):
    db.workflow_worker(child, *FLOWS)
    await db.workflow_run(unpatched, "r").signal("go")
    await db.workflow_run(paused, "r").resume()
    ends = {}
    for flow in FLOWS:
        with contextlib.suppress(Failed, Paused):
            await (run := db.workflow_run(flow, "r")).result(timeout=60)
        ends[flow.name] = await run.status()
    print(json.dumps([ends, sorted(text.decode() for text in await db.execute("LRANGE", "effects", 0, -1))]))


async def main():
    async with quorate.open(sys.argv[1]) as db:
        await (finish if IS_LATER else begin)(db)


asyncio.run(main())
