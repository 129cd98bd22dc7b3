"""The types of workflows as users see them."""

from typing import assert_type

from quorate.services import Client, Run
from quorate.services.workflows import branch, first, parallel, signal, sleep, step, wait_until, workflow
from quorate.sync import SyncDatabase


@step
def release(city: str) -> None: ...


@step(attempts=3, undo=release)
async def reserve(city: str) -> int:
    return len(city)


@workflow(keep="1d")
async def child(city: str) -> int:
    return await reserve(city)


@workflow
async def book(city: str, nights: int) -> str:
    assert_type(await reserve(city=city), int)
    assert_type(await release(city), None)
    assert_type(await branch(child, city), int)
    assert_type(await parallel(reserve, [city]), list[int])
    assert_type(await signal("paid", float, within="1d"), float | None)
    assert_type(await signal("paid", float, heartbeat="5m"), float)
    assert_type(await wait_until(lambda: nights > 1, within="1d"), bool)
    assert_type(await child(city=city), int)
    await first(child(city), sleep(1))
    await reserve(nights)  # type: ignore[arg-type]
    return city


async def of_a_client(db: Client, twin: SyncDatabase) -> None:
    db.workflow_worker(book, child)
    assert_type(await db.start(book, "Rome", 2, id="trip-7"), Run[str])
    assert_type(await db.workflow_run(book, "trip-7"), str)
    assert_type(twin.start(book, "Rome", 2).result(), str)
    twin.workflow_run("book", "trip-7").signal("paid", 1.5)
    assert_type(await db.start(book, "Rome", nights=2), Run[str])
    assert_type(await db.start(book.bind(city="Rome", nights=2), id="trip-7"), Run[str])
    await db.start(book, 2, "Rome")  # type: ignore[call-arg, misc]
    await db.start(book, "Rome", nights="2")  # type: ignore[arg-type]
    book.bind("Rome", nights="2")  # type: ignore[arg-type]
