"""The NTP client and server of `examples/network_time`, in the simulator and on real sockets."""

import asyncio
import dataclasses
import runpy
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from quorate.base.env import Address, Endpoint, Env
from quorate.base.runtime import new_loop, real_env
from quorate.clocks import Mode, NotSynchronized, NTPPacket, TimeInterval
from quorate.kernel import Duration, NodeId, errors
from quorate.sim import LinkPolicy, World, make_env

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "examples" / "network_time" / "ntp.py"))
NTPClient, NTPServer = EXAMPLE["NTPClient"], EXAMPLE["NTPServer"]
SECOND = Duration(1_000_000_000)
# Initial wall time of every simulated world: 2026-01-01 00:00:00 UTC.
WALL_ORIGIN_NS = 1_767_225_600 * SECOND


async def serve(env: Env) -> None:
    server = NTPServer(env, error=Duration(20_000_000))
    await server.start(Address("0.0.0.0", 123))
    await asyncio.Event().wait()


@pytest.mark.parametrize("seed", range(4))
def test_a_simulated_clients_interval_contains_true_time_despite_faults(seed: int) -> None:
    """One of five servers is a minute off, one crashes; the client's clock drifts by 150 ppm and jumps; 10 % loss."""
    with World(seed, link=LinkPolicy(lose=0.1, repeat=0.1, reorder=0.1)) as world:
        servers = [world.host(f"server{n}") for n in range(5)]
        for server in servers:
            server.start(serve)
        servers[0].jump_wall(60 * SECOND)
        servers[1].jump_wall(Duration(15_000_000))
        servers[2].jump_wall(Duration(-15_000_000))
        seen: list[tuple[int, TimeInterval]] = []

        async def ask(env: Env) -> None:
            addresses = [Address(server.ip, 123) for server in servers]
            client = NTPClient(env, servers=addresses, poll_interval=SECOND)
            await client.start(Address("0.0.0.0", 0))
            while True:
                await asyncio.sleep(0.5)
                if client.clock.is_synchronized:
                    seen.append((world.now + WALL_ORIGIN_NS, client.now()))

        host = world.host("client")
        host.set_drift(150_000)
        host.start(ask)
        world.run_for(Duration(10 * SECOND))
        host.jump_wall(Duration(-3600 * SECOND))
        servers[3].crash()
        world.run_for(Duration(10 * SECOND))
    assert len(seen) > 20
    for true_ns, interval in seen:
        assert interval.earliest_ns <= true_ns <= interval.latest_ns
        assert interval.width_ns < 500_000_000


class Wire:
    """The network of one node; keeps what arrives and passes on what a test forges."""

    def __init__(self, env: Env) -> None:
        self.env = dataclasses.replace(env, network=self)
        self.inner = env.network
        self.arrived: list[tuple[Address, bytes]] = []

    async def listen(self, address: Address, receiver: Callable[[Address, bytes], None]) -> Endpoint:
        self.forge = receiver

        def receive(sender: Address, payload: bytes) -> None:
            self.arrived.append((sender, payload))
            receiver(sender, payload)

        return await self.inner.listen(address, receive)


def run(test: Callable[..., Coroutine[Any, Any, None]], *, lose: float = 0.0) -> None:
    """Run a test with a client, a server, and the networks of both."""
    with World(1, link=LinkPolicy(lose=lose)) as world:
        wires = [Wire(make_env(world.host(name).boot())) for name in ("client", "server")]

        async def main() -> None:
            server = NTPServer(wires[1].env)
            await server.start(Address("0.0.0.0", 123))
            client = NTPClient(wires[0].env, servers=[Address(world.host("server").ip, 123)], poll_interval=SECOND)
            await client.start(Address("0.0.0.0", 0))
            await test(client, server, *wires)

        world.run(main())


def test_the_bounds_of_the_interval_are_certain() -> None:
    async def test(client: Any, *_: object) -> None:
        await asyncio.sleep(0.5)
        moment_ns = client.now().latest_ns
        assert client.before(moment_ns + SECOND)
        assert not client.after(moment_ns)
        await asyncio.sleep(client.commit_wait(moment_ns) / SECOND)
        assert client.after(moment_ns)

    run(test)


def test_without_responses_the_clock_stays_unsynchronised() -> None:
    async def test(client: Any, *_: object) -> None:
        await asyncio.sleep(5)
        assert client.counts["sent"] >= 5
        with pytest.raises(NotSynchronized):
            client.now()

    run(test, lose=1.0)


def test_unsolicited_responses_are_ignored() -> None:
    """RFC 5905 §8: the origin timestamp guards against bogus and repeated packets."""

    async def test(client: Any, _: object, wire: Wire, __: object) -> None:
        await asyncio.sleep(0.5)
        sender, answer = wire.arrived[-1]
        packet = NTPPacket.from_bytes(answer)
        for forged in (
            answer,
            packet._replace(origin=5).to_bytes(),
            b"",
            b"\xff" * 60,
            packet._replace(mode=Mode.CLIENT).to_bytes(),
        ):
            wire.forge(sender, forged)
        assert client.counts == {"sent": 1, "accepted": 1, "unsolicited": 3, "malformed": 2}

    run(test)


def test_a_server_answers_only_requests() -> None:
    async def test(_: object, server: Any, wire: Wire, other: Wire) -> None:
        await asyncio.sleep(0.5)
        other.forge(Address("client", 1), b"short")
        other.forge(Address("client", 1), NTPPacket(mode=Mode.SERVER).to_bytes())
        assert server.counts == {"answered": 1, "malformed": 1, "not a request": 1}
        assert len(wire.arrived) == 1

    run(test)


def test_responses_of_an_unsynchronised_server_are_ignored() -> None:
    async def test(client: Any, server: Any, *_: object) -> None:
        server.stratum = 16
        await asyncio.sleep(1)
        assert client.counts["unsynchronised server"] >= 1
        assert client.counts["accepted"] == 0

    run(test)


def test_stop_is_idempotent_and_ends_polling() -> None:
    async def test(client: Any, server: Any, *_: object) -> None:
        await asyncio.sleep(1)
        sent = client.counts["sent"]
        for _ in range(2):
            client.stop()
            server.stop()
        await asyncio.sleep(10)
        client.poll()
        assert client.counts["sent"] == sent
        with pytest.raises(errors.UsageError):
            _ = server.address

    run(test)


def test_invalid_arguments_are_rejected() -> None:
    for make in (
        lambda: NTPServer(None, error=-1),
        lambda: NTPServer(None, stratum=16),
        lambda: NTPClient(None, servers=[]),
        lambda: NTPClient(None, servers=[Address("a", 1)], poll_interval=0),
    ):
        with pytest.raises(errors.UsageError):
            make()


@pytest.mark.real
def test_client_and_server_work_on_real_sockets(tmp_path: Path) -> None:
    async def talk() -> None:
        env = real_env(NodeId(1), tmp_path, seed=1)
        server = NTPServer(env)
        await server.start(Address("127.0.0.1", 0))
        client = NTPClient(env, servers=[server.address], poll_interval=Duration(5_000_000))
        await client.start(Address("127.0.0.1", 0))
        async with asyncio.timeout(5):
            while client.counts["accepted"] < 3:
                await asyncio.sleep(0.001)
        interval = client.now()
        assert interval.earliest_ns - SECOND <= time.time_ns() <= interval.latest_ns + SECOND
        client.stop()
        server.stop()

    loop = new_loop()
    try:
        loop.run_until_complete(talk())
    finally:
        loop.close()
