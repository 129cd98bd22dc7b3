"""The connections of real nodes and clients, in a simulated world whose name server is slow or gone."""

import asyncio
import socket
import threading
from dataclasses import replace

import pytest

from quorate.base.env import Address
from quorate.base.runtime import RealStreams, resolver
from quorate.client import RemoteExecutor
from quorate.kernel import NodeId, milliseconds, seconds
from quorate.kernel.errors import Unreachable
from quorate.node.replication import Links, Turn
from quorate.sim import LinkPolicy, World, make_env
from quorate.sim.network import Network
from tests.unit.client.test_remote import Door

PORT = 7000


class NameServer:
    def __init__(self):
        self.delay_s, self.lookup_count = 0, 0
        # Numeric addresses, or the code of an error.
        self.answer = []

    async def getaddrinfo(self, _host, _port, **_hints):
        self.lookup_count += 1
        await asyncio.sleep(self.delay_s)
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0)) for address in self.answer]


@pytest.fixture
def names(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(Network, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(resolver._known, "names", {})
    return server


def start_door(host):
    async def main(env):
        await env.streams.listen(Address(host.ip, PORT), lambda: Door(lambda _request: b"+PONG\r\n", []))
        await asyncio.Event().wait()

    host.start(main)
    return host


def new_client(world, host="db"):
    return RemoteExecutor(replace(make_env(world.lab), streams=RealStreams()), [Address(host, PORT)])


async def peer_after_connecting(streams):
    async with asyncio.timeout(1):
        transport = await streams.connect(Address("db", PORT), asyncio.Protocol)
    peer = transport.get_extra_info("peername")[0]
    transport.close()
    return peer


@pytest.mark.parametrize("delay_s", [5, 30])
def test_nodes_connect_with_a_slow_name_server_and_later_do_not_wait_for_it(names, delay_s):
    with World(1) as world:
        hosts, started = [world.host("n1"), world.host("n2")], {}
        names.answer, names.delay_s = [hosts[1].ip], delay_s

        async def main(env):
            links = started[env.node] = Links(replace(env, streams=RealStreams()), Turn(env.clock), cluster="c")
            await env.streams.listen(Address("", PORT), links._accept)
            env.background.every(env.clock, links.config.ping_interval, links._tick, "ping")
            links.set_peers({NodeId(1): Address("n1", PORT), NodeId(2): Address("n2", PORT)})
            await asyncio.Event().wait()

        for host in hosts:
            host.start(main)
        world.run_for(seconds(delay_s - 1))
        assert started[1].obstacle_to(2).endswith("the lookup of the name timed out")
        assert names.lookup_count == 1
        world.run_for(seconds(2))
        assert started[1].is_up(NodeId(2))

        hosts[1].incarnation.enter(started[2].close_older_than, 99)
        world.run_for(milliseconds(10))
        assert not started[1].is_up(NodeId(2))
        world.run_for(seconds(1))
        assert started[1].is_up(NodeId(2))


def test_a_caller_that_waits_for_a_lookup_gets_a_stored_address_as_soon_as_that_is_assumed(names):
    """A node that has restarted would otherwise stay without its peers until its next attempt."""

    async def main():
        waiting = asyncio.create_task(resolver.Resolver().addresses("db"))
        await asyncio.sleep(2)
        resolver.Resolver().assume("db", ["10.0.0.7"])
        return await asyncio.wait_for(waiting, 0.5)

    with World(1) as world:
        names.answer, names.delay_s = socket.EAI_AGAIN, 10
        assert world.run(main()) == ["10.0.0.7"]


def test_the_first_request_of_a_client_outlasts_a_dead_first_name_server(names):
    async def main():
        client = new_client(world)
        try:
            return await client.send([b"PING"], is_write=False)
        finally:
            await client.close()

    with World(1) as world:
        names.answer, names.delay_s = [start_door(world.host("n1")).ip], 5
        assert world.run(main()) == b"PONG"


def test_a_client_names_the_lookup_if_that_takes_all_its_time(names):
    async def main():
        client = new_client(world)
        with pytest.raises(Unreachable, match="during the lookup of the name"):
            await client.send([b"PING"], is_write=False)
        await client.close()

    with World(1) as world:
        names.delay_s = 60
        world.run(main())


def test_a_client_connects_over_a_slow_link_although_each_request_gives_up_sooner():
    async def main(address):
        client, replies = new_client(world, address), []
        for _ in range(3):
            try:
                async with asyncio.timeout(1):
                    replies.append(await client.send([b"PING"], is_write=False))
            except TimeoutError:
                replies.append(None)
        await client.close()
        return replies

    with World(1, link=LinkPolicy(latency=milliseconds(300))) as world:
        assert world.run(main(start_door(world.host("n1")).ip)) == [None, b"PONG", b"PONG"]


def test_a_known_address_serves_while_the_name_server_fails_but_not_after_the_name_is_gone(names, caplog):
    async def main(old, new):
        streams, peers = RealStreams(), []
        for names.answer in [old], socket.EAI_AGAIN, socket.EAI_AGAIN, [new]:
            peers.append(await peer_after_connecting(streams))
            await asyncio.sleep(1)
        assert peers == [old, old, old, new]
        for names.answer in socket.EAI_NONAME, socket.EAI_AGAIN:
            with pytest.raises(socket.gaierror):
                await peer_after_connecting(streams)

    with World(1) as world:
        world.run(main(start_door(world.host("n1")).ip, start_door(world.host("n2")).ip))
    assert len([message for message in caplog.messages if "the lookup of db" in message]) == 1


def test_a_silent_first_address_does_not_hide_the_second(names):
    async def main():
        streams = RealStreams()
        with pytest.raises(TimeoutError):
            await peer_after_connecting(streams)
        return await peer_after_connecting(streams)

    with World(1) as world:
        silent, second = world.host("n1"), start_door(world.host("n2"))
        silent.power_cut()
        names.answer = [silent.ip, second.ip]
        assert world.run(main()) == second.ip


@pytest.mark.real
def test_with_uvloop_lookups_without_an_answer_wait_in_threads_of_their_own(monkeypatch):
    """Its two threads for lookups are also needed for each connection to a numeric address."""
    uvloop = pytest.importorskip("uvloop")
    hosts = [f"db{number}.invalid" for number in range(8)]
    all_are_asked = threading.Barrier(len(hosts))

    def getaddrinfo(host, *_args, **_hints):
        all_are_asked.wait(60)
        if host == hosts[0]:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.2", 0))]

    async def main():
        return await asyncio.gather(*map(resolver.Resolver().addresses, hosts), return_exceptions=True)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(resolver._known, "names", {})
    failure, *answers = uvloop.run(main())

    assert (failure.errno, answers) == (socket.EAI_AGAIN, [["127.0.0.2"]] * 7)
