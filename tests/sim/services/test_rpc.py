"""Remote calls at a known address: types, errors that say what happened, deadlines and limits."""

import asyncio
import functools
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

import pytest

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.races.cluster import Fleet
from quorate.resilience import deadline, remaining
from quorate.services import Client
from quorate.services.rpc import Call, Channels, EnvClock, Interface, RemoteError, RPCServer
from quorate.sim import World


@dataclass
class Item:
    name: str
    count: int


class Shop:
    def __init__(self) -> None:
        self.running = 0
        self.attribute = dict

    async def double(self, item: Item, *, extra: int = 0) -> Item:
        return Item(item.name, 2 * item.count + extra)

    async def wait(self, seconds: float) -> float | None:
        self.running += 1
        try:
            await asyncio.sleep(seconds)
            return remaining()
        finally:
            self.running -= 1

    async def fail(self) -> None:
        raise errors.Unreachable("the second step failed")

    async def text(self, length: int) -> int:
        return "x" * length

    async def _secret(self) -> None: ...


class Scene:
    def __init__(self, world: World) -> None:
        self.fleet, self.shop = Fleet(world), Shop()
        (self.host,) = self.fleet.start(self.serve)
        self.address = Address(self.host.ip, 80)

    async def serve(self, db: Client) -> None:
        self.server = RPCServer(db, "shop", functools.partial(Interface(Shop).invoke, self.shop), concurrency=3)
        await self.server.listen(self.address)

    def run(self, test: Callable[[Shop], Awaitable[None]]) -> None:
        async def main(db: Client) -> None:
            await asyncio.sleep(0.01)
            self.env, self.send = db.executor.env, functools.partial(Channels(db).call, self.address)
            await test(Interface(Shop).proxy("shop", self.send))

        self.fleet.run(main)


@pytest.fixture
def scene() -> Iterator[Scene]:
    with World(1) as world:
        yield Scene(world)


def test_an_error_is_definite_only_if_the_method_did_not_run(scene: Scene) -> None:
    @scene.run
    async def _(shop: Shop) -> None:
        for error, call in [
            *((errors.Refused, scene.send(Call("", name, b"{}"))) for name in ("_secret", "__init__", "attribute")),
            *((errors.BadPayload, scene.send(Call("", "wait", data))) for data in (b"{}", b"[", b'{"seconds":"1"}')),
            (errors.TooLarge, shop.double(Item("x" * 2**20, 1))),
            (RemoteError, shop.text(1)),
            (RemoteError, shop.text(2**20)),
            (RemoteError, shop.fail()),
        ]:
            with pytest.raises(error) as raised:
                await call
        assert raised.value.kind == "Unreachable"
        assert await shop.double(Item("x" * 10**6, 2), extra=1) == Item("x" * 10**6, 5)
        call = asyncio.create_task(shop.wait(5))
        await asyncio.sleep(0.1)
        scene.host.crash()
        with pytest.raises(errors.ConnectionLost):
            await call
        with pytest.raises(errors.Unreachable):
            await shop.wait(0)


def test_calls_above_the_limit_are_refused_and_cancelled_calls_free_their_places(scene: Scene) -> None:
    @scene.run
    async def _(shop: Shop) -> None:
        calls = [asyncio.create_task(shop.wait(8)) for _ in range(3)]
        await asyncio.sleep(0.1)
        with pytest.raises(errors.Overloaded):
            await shop.wait(0)
        calls.pop().cancel()
        await asyncio.sleep(0.1)
        assert await shop.wait(0)
        assert all(await asyncio.gather(*calls))


def test_both_sides_keep_the_deadline_and_a_silent_connection_is_closed(scene: Scene) -> None:
    @scene.run
    async def _(shop: Shop) -> None:
        with deadline(1, clock=EnvClock(scene.env)):
            assert 0.6 < await shop.wait(0.3) < 0.71
            call = asyncio.create_task(shop.wait(60))
        await asyncio.sleep(0.1)
        scene.fleet.world.partitions.isolate(scene.host, [scene.fleet.world.lab.host])
        await asyncio.sleep(0.7)
        assert isinstance(call.exception(), errors.TimedOut)
        assert scene.shop.running == 0
        await asyncio.sleep(6)
        with pytest.raises(errors.Unreachable):
            await shop.wait(0)


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1\r\n", b"\0\0\0\0", b"\0\0\0\4\x93\1\xc0\xff"])
def test_an_invalid_frame_closes_its_connection_only(scene: Scene, data: bytes) -> None:
    @scene.run
    async def _(shop: Shop) -> None:
        transport = await scene.env.streams.connect(scene.address, asyncio.Protocol)
        transport.write(data)
        assert await shop.wait(0.1)
        assert transport.is_closing()


def test_no_work_is_done_for_late_or_dead_callers_or_while_stopping(scene: Scene) -> None:
    @scene.run
    async def _(shop: Shop) -> None:
        await shop.wait(0)
        with deadline(1e-6, clock=EnvClock(scene.env)), pytest.raises(errors.Overloaded):
            await shop.wait(0)
        (caller,) = scene.fleet.start(lambda db: Channels(db).call(scene.address, Call("", "wait", b'{"seconds":9}')))
        await asyncio.sleep(0.1)
        assert scene.shop.running == 1
        caller.crash()
        await asyncio.sleep(0.1)
        assert scene.shop.running == 0
        await scene.server.finish(1)
        with pytest.raises(errors.Unreachable):
            await shop.wait(0)
