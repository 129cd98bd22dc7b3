"""Small programs on widely used libraries, each with a planted bug. They generate docs/testing/simulated-libraries.md.

The docstring of a program names its bug. Libraries are imported on first use, which keeps the collection of tests fast.
"""

import asyncio
import contextlib
import functools
import os
import random
import runpy
import smtplib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from quorate.sim import (
    LinkPolicy,
    Recipe,
    Setup,
    TCPPolicy,
    World,
    burying,
    patched,
    run_trial,
    settings,
)

ROOT = Path(__file__).parents[3]
CASES: dict[str, tuple[Any, str, Setup]] = {}
SPLITTING = TCPPolicy(fragment=0.5)


def case(library: str, parts: str, **setup: Any) -> Any:
    return lambda program: CASES.setdefault(library, (program, parts, Setup(**setup)))


async def send(data: bytes) -> bytes:
    """Return all that the host `web` answers."""
    reader, writer = await asyncio.open_connection("web", 80)
    with contextlib.closing(writer):
        writer.write(data)
        return await reader.read()


async def post(body: bytes = b"") -> bytes:
    head = b"POST / HTTP/1.0\r\nHost: web\r\nContent-Length: %d\r\n\r\n" % len(body)
    return (await send(head + body)).partition(b"\r\n\r\n")[2]


@contextlib.asynccontextmanager
async def serving(world: World, main: Any, *args: Any, **options: Any) -> Any:
    """Run a server as its documentation says. At the end it must exit on SIGTERM."""
    task = world.host("web").launch_sync(main, *args, **options)
    await asyncio.sleep(1)
    yield
    world.host("web").stop()
    await world.result(task)


async def restart_soon(host: Any, within_s: float) -> None:
    await asyncio.sleep(random.uniform(0, within_s))
    host.power_cut()
    await host.world.result(host.restart())


def stall_soon(host: Any) -> None:
    """Pause a server for 1.5 s, at about the time of the first request."""
    host.world.at(host.world.now + random.randrange(1, 1_000_000), host.pause)
    host.world.at(host.world.now + 1_500_000_000, host.resume)


class Seats:
    """Sells each seat once, if callers exclude each other."""

    def __init__(self, has_lock: bool = False) -> None:
        self.sold, self.lock = 0, threading.Lock() if has_lock else contextlib.nullcontext()

    def sell(self) -> str:
        with self.lock:
            seat = self.sold + 1
            ticket = f"seat {seat}"
            self.sold = seat
        return ticket


async def assert_distinct(sell: Any) -> None:
    tickets = await asyncio.gather(*(sell() for _ in range(4)))
    assert len(set(tickets)) == 4


# -- servers ----------------------------------------------------------------------------------------------------------


@case("aiohttp", "`web.run_app`, SIGTERM")
async def _(world: World, bug: bool) -> None:
    """a shutdown timeout shorter than the slowest request"""
    from aiohttp import web

    async def report(_: Any) -> Any:
        await asyncio.sleep(random.uniform(0, 5))
        return web.Response(text="done")

    app = web.Application()
    app.router.add_post("/", report)
    async with serving(world, web.run_app, app, port=80, shutdown_timeout=1 if bug else 10):
        reply = asyncio.create_task(post())
        await asyncio.sleep(1)
    assert await reply == b"done"


@case("uvicorn", "`uvicorn.run`, SIGTERM")
async def _(world: World, bug: bool) -> None:
    """work in a detached task is lost at shutdown"""
    import uvicorn

    saves = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 202})
        await send({"type": "http.response.body"})
        saves.append(asyncio.create_task(asyncio.sleep(random.uniform(0, 0.4))))
        if not bug:
            await saves[-1]

    async with serving(world, uvicorn.run, app, host="0.0.0.0", port=80, lifespan="off", log_config=None):
        await post()
    assert not saves[0].cancelled()


@case("hypercorn", "`asyncio.run(serve(…))`, SIGTERM", tcp=SPLITTING)
async def _(world: World, bug: bool) -> None:
    """only the first part of a request body is read"""
    from hypercorn.asyncio import serve
    from hypercorn.config import Config

    async def app(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            parts = [await receive()]
            while parts[-1]["more_body"] and not bug:
                parts.append(await receive())
            await send({"type": "http.response.start", "status": 200})
            await send({"type": "http.response.body", "body": b"".join(part["body"] for part in parts)})

    async with serving(world, asyncio.run, serve(app, Config.from_mapping(bind="0.0.0.0:80", errorlog=None))):
        assert await post(bytes(500)) == bytes(500)


@case("fastapi", "`def` endpoints, under uvicorn")
async def _(world: World, bug: bool) -> None:
    """worker threads sell one seat twice"""
    import fastapi
    import uvicorn

    app = fastapi.FastAPI()
    app.post("/")(Seats(has_lock=not bug).sell)
    async with serving(world, uvicorn.run, app, host="0.0.0.0", port=80, loop="asyncio", log_config=None):
        await assert_distinct(post)


@case("starlette", "`TestClient`, from several threads")
async def _(world: World, bug: bool) -> None:
    """the current user is stored in the application"""
    from starlette import applications, responses, routing, testclient

    def greet(request: Any) -> Any:
        state = request.app.state if bug else request.state
        state.user = request.path_params["user"]
        return responses.PlainTextResponse(state.user)

    app = applications.Starlette(routes=[routing.Route("/{user}", greet)])
    with testclient.TestClient(app) as client, ThreadPoolExecutor() as pool:
        assert [reply.text for reply in pool.map(client.get, ["/a", "/b", "/c"])] == ["a", "b", "c"]


@case("flask", "`app.run`: Werkzeug's threaded server")
async def _(world: World, bug: bool) -> None:
    """request threads sell one seat twice"""
    import flask

    app = flask.Flask("shop")
    app.post("/")(Seats(has_lock=not bug).sell)
    async with serving(world, app.run, "0.0.0.0", 80):
        await assert_distinct(post)


@case("tornado", "server and `AsyncHTTPClient`")
async def _(world: World, bug: bool) -> None:
    """an `await` between checking and booking a room"""
    from tornado import httpclient, locks, web

    guests, lock = [], contextlib.nullcontext() if bug else locks.Lock()

    class Book(web.RequestHandler):
        async def get(self) -> None:
            async with lock:
                if not guests:
                    guests.append(await asyncio.sleep(0.0001, self.request.query))

    async def main() -> None:
        web.Application([("/", Book)]).listen(80)
        await asyncio.Event().wait()

    async with serving(world, asyncio.run, main()):
        await asyncio.gather(*(httpclient.AsyncHTTPClient().fetch(f"http://web/?{name}") for name in "ab"))
    assert len(guests) == 1


@case("uvloop", "`uvloop.run`; a simulated loop replaces it", tcp=SPLITTING)
async def _(world: World, bug: bool) -> None:
    """one `read` is taken for one message"""
    import uvloop

    async def shout(reader: Any, writer: Any) -> None:
        writer.write((await (reader.read(100) if bug else reader.readline())).upper())
        writer.close()

    async def main() -> None:
        await (await asyncio.start_server(shout, port=80)).serve_forever()

    async with serving(world, uvloop.run, main()):
        # A server that closes with unread data resets the connection.
        assert await asyncio.gather(send(b"hello\n"), return_exceptions=True) == [b"HELLO\n"]


@case("anyio", "`anyio.run`, listeners, worker threads")
async def _(world: World, bug: bool) -> None:
    """code that is not thread-safe runs without a limiter"""
    import anyio

    async def main() -> None:
        seats, limiter = Seats(), None if bug else anyio.CapacityLimiter(1)

        async def sell(stream: Any) -> None:
            async with stream:
                await stream.send((await anyio.to_thread.run_sync(seats.sell, limiter=limiter)).encode())

        await (await anyio.create_tcp_listener(local_port=80)).serve(sell)

    async with serving(world, anyio.run, main):
        await assert_distinct(lambda: send(b""))


@case("websockets", "server and client")
async def _(world: World, bug: bool) -> None:
    """a subscriber misses updates between snapshot and subscription"""
    from websockets.asyncio import client, server

    prices, subscribers = ["old"], []

    async def follow(socket: Any) -> None:
        subscribers.extend([] if bug else [socket])
        await socket.send(prices[-1])
        await socket.recv()
        subscribers.extend([socket] if bug else [])
        await socket.wait_closed()

    async def main() -> None:
        async with server.serve(follow, "0.0.0.0", 80):
            prices.append(await asyncio.sleep(random.uniform(0, 0.001), "new"))
            server.broadcast(subscribers, prices[-1])
            await asyncio.sleep(1)

    world.host("web").launch(main)
    async with client.connect("ws://web/", proxy=None) as socket:
        await socket.send("ready")
        assert "new" in [price async for price in socket]


@case("grpclib", "server and client")
async def _(world: World, bug: bool) -> None:
    """a deadline cancels a transfer halfway"""
    from google.protobuf.empty_pb2 import Empty
    from grpclib import GRPCError, client, const, server

    ledger = []

    async def transfer() -> None:
        ledger.append(-10)
        ledger.append(await asyncio.sleep(random.uniform(0, 2), 10))

    class Bank:
        async def call(self, stream: Any) -> None:
            await (transfer() if bug else asyncio.shield(transfer()))
            await stream.send_message(await stream.recv_message())

        def __mapping__(self) -> Any:
            return {"/Bank/Transfer": const.Handler(self.call, const.Cardinality.UNARY_UNARY, Empty, Empty)}

    async def main() -> None:
        await server.Server([Bank()]).start("0.0.0.0", 80)

    world.host("web").launch(main)
    async with client.Channel("web", 80) as channel:
        with contextlib.suppress(TimeoutError, GRPCError):
            await client.UnaryUnaryMethod(channel, "/Bank/Transfer", Empty, Empty)(Empty(), timeout=1)
    await asyncio.sleep(2)
    assert ledger == [-10, 10]


# -- clients ----------------------------------------------------------------------------------------------------------


@case("httpx", "`AsyncClient`")
async def _(world: World, bug: bool) -> None:
    """concurrent requests are expected to arrive in order"""
    import httpx

    api = world.http("api")
    async with httpx.AsyncClient(verify=False, trust_env=False) as client:
        updates = [client.put("http://api/order", content=state) for state in (b"paid", b"shipped")]
        for update in [asyncio.gather(*updates)] if bug else updates:
            await update
    assert api.received[-1].body == b"shipped"


@case("requests", "a `Session` in a thread pool")
async def _(world: World, bug: bool) -> None:
    """threads share the headers of a session"""
    import requests

    world.http("api", lambda request: (200, request.headers["user"].encode()))

    def profile(user: str) -> str:
        session.headers["User"] = user
        return session.get("http://api/", headers={} if bug else {"User": user}).text

    with requests.Session() as session, ThreadPoolExecutor(2) as pool:
        session.trust_env = False
        assert list(pool.map(profile, "abc")) == ["a", "b", "c"]


@case("urllib3", "`PoolManager`, `Retry`")
async def _(world: World, bug: bool) -> None:
    """a POST is repeated after a read timeout"""
    import urllib3

    bank = world.http("bank")
    stall_soon(bank.host)
    retries = urllib3.Retry(3, allowed_methods=["GET", "POST"] if bug else ["GET"])
    with urllib3.PoolManager(retries=retries, timeout=1) as pool, contextlib.suppress(urllib3.exceptions.TimeoutError):
        pool.request("POST", "http://bank/charge")
    await asyncio.sleep(2)
    assert len(bank.received) == 1


@case("tenacity", "retries around aiohttp's client")
async def _(world: World, bug: bool) -> None:
    """each attempt has a new idempotency key"""
    import aiohttp
    import tenacity

    @tenacity.retry(wait=tenacity.wait_random_exponential())
    async def charge(key: str) -> None:
        async with asyncio.timeout(1), aiohttp.request("POST", "http://bank/", data=os.urandom(8) if bug else key):
            pass

    bank = world.http("bank")
    stall_soon(bank.host)
    await charge("order-1")
    assert len({request.body for request in bank.received}) == 1


@case("stamina", "retries around `smtplib` and httpx's `Client`")
async def _(world: World, bug: bool) -> None:
    """a retried block sends its mail again"""
    import httpx
    import stamina

    def register() -> None:
        httpx.put("http://api/ann", verify=False, trust_env=False).raise_for_status()

    def welcome() -> None:
        with smtplib.SMTP("mail") as smtp:
            smtp.sendmail("shop@example.com", "ann@example.com", ".Welcome")

    mail = world.smtp("mail")
    api = world.http("api", lambda _: (503 if len(api.received) < random.randrange(4) else 200, b""))
    for attempt in stamina.retry_context(on=httpx.HTTPError):
        with attempt:
            for step in (welcome, register) if bug else (register, welcome):
                step()
    assert [(one.recipients, one.data) for one in mail.received] == [(["ann@example.com"], b".Welcome\r\n")]


@case("redis", "the asyncio client, with `world.redis()`")
async def _(world: World, bug: bool) -> None:
    """GET and SET instead of INCR"""
    import redis.asyncio

    async def visit() -> None:
        await asyncio.sleep(random.uniform(0, 0.003))
        await (db.set("visits", int(await db.get("visits") or 0) + 1) if bug else db.incr("visits"))

    async with redis.asyncio.from_url((await world.redis().ready()).url) as db:
        await asyncio.gather(visit(), visit())
        assert await db.get("visits") == b"2"


@case("valkey", "the blocking client, with `world.redis()`")
async def _(world: World, bug: bool) -> None:
    """a crash between SETNX and EXPIRE leaves a lock forever"""
    import valkey

    def lock() -> None:
        db = valkey.Valkey("redis")
        if db.set("lock", "mine", nx=True, ex=None if bug else 30):
            db.expire("lock", 30)
        assert db.ttl("lock") > 0

    await world.redis().ready()
    world.host("worker").launch_sync(lock)
    await restart_soon(world.host("worker"), 0.004)


@case("dnspython", "`asyncquery` over UDP", link=LinkPolicy(lose=0.2))
async def _(world: World, bug: bool) -> None:
    """a lost datagram is taken for a missing name"""
    from dns import asyncquery, exception, message

    class Server(asyncio.DatagramProtocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def datagram_received(self, data: bytes, sender: Any) -> None:
            self.transport.sendto(message.make_response(message.from_wire(data)).to_wire(), sender)

    async def main() -> None:
        await asyncio.get_running_loop().create_datagram_endpoint(Server, ("0.0.0.0", 53))

    world.host("dns").launch(main)
    answer = None
    for _ in range(1 if bug else 20):
        with contextlib.suppress(exception.Timeout):
            answer = answer or await asyncquery.udp(message.make_query("shop.", "A"), world.host("dns").ip, 1)
    assert answer is not None


# -- storage and threads ----------------------------------------------------------------------------------------------


@case("aiosqlite", "a database file, power cuts")
async def _(world: World, bug: bool) -> None:
    """a transfer is committed in two parts"""
    import aiosqlite

    async def transfer() -> None:
        async with aiosqlite.connect("/disk/bank.db", isolation_level=None if bug else "DEFERRED") as db:
            await db.execute("CREATE TABLE IF NOT EXISTS ledger (amount)")
            for amount in (-10, 10):
                await db.execute("INSERT INTO ledger VALUES (?)", [amount])
            await db.commit()
            assert await db.execute_fetchall("SELECT sum(amount) FROM ledger") == [(0,)]

    world.host("bank").launch(transfer)
    await restart_soon(world.host("bank"), 0.003)


@case("sqlalchemy", "the async engine and its pool, on aiosqlite")
async def _(world: World, bug: bool) -> None:
    """a value is read, changed in Python and written back"""
    from sqlalchemy import column, select, table, text
    from sqlalchemy.ext.asyncio import create_async_engine

    engine, stock = create_async_engine("sqlite+aiosqlite:////disk/shop.db"), table("stock", column("n"))

    async def sell() -> None:
        async with engine.begin() as db:
            await db.execute(stock.update().values(n=(await db.scalar(select(stock)) if bug else stock.c.n) - 1))

    async with engine.connect() as db:
        await db.execute(text("CREATE TABLE stock AS SELECT 5 AS n"))
        await asyncio.gather(sell(), sell())
        assert await db.scalar(select(stock)) == 3
    await engine.dispose()


@case("aiofiles", "files on the simulated disk")
async def _(world: World, bug: bool) -> None:
    """a file is rewritten in place while another task reads it"""
    import aiofiles.os

    async def save() -> None:
        path = "/disk/config" if bug else "/disk/config.new"
        async with aiofiles.open(path, "w") as file:
            await file.write("{}")
        await aiofiles.os.replace(path, "/disk/config")

    async def load() -> None:
        async with aiofiles.open("/disk/config") as file:
            assert await file.read() == "{}"

    await save()
    await asyncio.gather(load(), save())


@case("filelock", "`SoftFileLock`")
async def _(world: World, bug: bool) -> None:
    """a condition is checked only before the lock is taken"""
    import filelock

    downloads = []

    def fetch() -> None:
        if not os.path.exists("/disk/model"):
            with filelock.SoftFileLock("/disk/model.lock"):
                if bug or not os.path.exists("/disk/model"):
                    downloads.append(Path("/disk/model").write_text("weights"))

    await asyncio.gather(asyncio.to_thread(fetch), asyncio.to_thread(fetch))
    assert len(downloads) == 1


@case("cachetools", "`TTLCache` and `cached` in threads")
async def _(world: World, bug: bool) -> None:
    """every thread reloads an expired entry"""
    import cachetools

    loads = []

    @cachetools.cached(cachetools.TTLCache(1, ttl=60), condition=None if bug else threading.Condition())
    def token() -> None:
        loads.append(time.time())

    token()
    await asyncio.sleep(61)
    await asyncio.gather(*(asyncio.to_thread(token) for _ in range(3)))
    assert len(loads) == 2


@case("asgiref", "`sync_to_async` inside `async_to_sync`")
async def _(world: World, bug: bool) -> None:
    """`thread_sensitive=False` for code that is not thread-safe"""
    from asgiref.sync import async_to_sync, sync_to_async

    sell = sync_to_async(Seats().sell, thread_sensitive=not bug)
    await world.result(world.host("shop").launch_sync(lambda: async_to_sync(assert_distinct)(sell)))


@case("dask", "the threaded scheduler")
async def _(world: World, bug: bool) -> None:
    """a task graph lacks a dependency"""
    import dask.threaded

    rows = []
    graph = {0: (lambda: rows.append("row"),), 1: (lambda _: len(rows), None if bug else 0)}
    assert dask.threaded.get(graph, [0, 1], num_workers=2)[1] == 1


@case("opentelemetry-sdk", "the export thread of `BatchSpanProcessor`")
async def _(world: World, bug: bool) -> None:
    """a short job ends without flushing its spans"""
    from opentelemetry.sdk import resources, trace
    from opentelemetry.sdk.trace.export import BatchSpanProcessor, in_memory_span_exporter

    exporter = in_memory_span_exporter.InMemorySpanExporter()

    def job() -> None:
        provider = trace.TracerProvider(resource=resources.Resource({}), shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(exporter))
        provider.get_tracer("job").start_span("load").end()
        time.sleep(random.uniform(0, 10))
        if not bug:
            provider.shutdown()

    await world.result(world.host("job").launch_sync(job))
    assert len(exporter.get_finished_spans()) == 1


# -- the tests --------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module", autouse=True)
def patch_once() -> Iterator[None]:
    with patched(), burying():
        yield


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore:Using `httpx`")
@pytest.mark.parametrize("library", CASES)
def test_the_bug_is_found_and_replayed_and_the_fix_passes(library: str) -> None:
    """`--sim-seeds` runs the fixed programs with more seeds."""
    program, _, setup = CASES[library]

    def run(seed: int, bug: bool) -> Any:
        return run_trial(functools.partial(program, bug=bug), setup, Recipe(seed=seed))

    seed, found = next((seed, outcome) for seed in range(100) if (outcome := run(seed, bug=True)).error)
    if found.mark[:2] != ("AssertionError", __file__):
        raise found.error
    assert run(seed, bug=True).trace_hash == found.trace_hash
    for other in {seed, *range(settings.seed_count or 4)}:
        if error := run(other, bug=False).error:
            raise error


def test_the_page_lists_these_programs(request: pytest.FixtureRequest) -> None:
    page, rule = ROOT / "docs" / "testing/simulated-libraries.md", "writes this list:\n\n"
    rows = ",\n".join(sorted(CASES)) + ".\n"
    if request.config.getoption("--rewrite"):
        page.write_text(page.read_text().partition(rule)[0] + rule + rows)
    assert page.read_text().partition(rule)[2] == rows


@pytest.mark.slow
@pytest.mark.parametrize("place", range(10))
def test_a_real_bug_is_found_and_its_fix_passes(place: int) -> None:
    space = runpy.run_path(str(ROOT / "examples" / "real_bugs" / "test_real_bugs.py"))
    test = [value for name, value in space.items() if name.startswith("test_")][place]

    def error_of(seed: int, bug: bool) -> Any:
        test.__wrapped__.__globals__["WITH_BUG"] = bug
        return run_trial(test.__wrapped__, test.quorate_setup, Recipe(seed=seed)).mark

    seed = next(seed for seed in range(100) if error_of(seed, bug=True))
    assert error_of(seed, bug=True)[0] == ("Deadlock" if "deadlock" in test.__name__ else "AssertionError")
    assert not any(error_of(other, bug=False) for other in {seed, *range(settings.seed_count or 4)})
