"""Nodes connect over slow links, and say which step fails if they cannot."""

import asyncio
import logging

import pytest

from quorate.base.env import Address
from quorate.base.runtime import client_context, make_certificates, server_context
from quorate.kernel import NodeId, milliseconds, seconds
from quorate.node.replication import Links, Turn
from quorate.sim import LinkPolicy, World

PORT = 7000


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    """Return a function that gives the arguments of `Links` for a node."""
    folder = tmp_path_factory.mktemp("certificates")
    make_certificates(folder, ["node-1", "node-2"], hosts=["n1", "n2"])

    def contexts(node):
        paths = [str(folder / name) for name in (f"node-{node}.pem", f"node-{node}.key", "ca.pem")]
        return {"server_tls": server_context(*paths), "client_tls": client_context(*paths)}

    return contexts


def start_links(host, contexts=lambda _node: {}, peer="n2"):
    """Start the links on a host; return a list that gets them, and one that gets each lost peer."""
    started, lost = [], []

    async def main(env):
        links = Links(env, Turn(env.clock), cluster="c", **contexts(env.node))
        links.on_lost(lost.append)
        started.append(links)
        await links.start(Address(host.ip, PORT))
        links.set_peers({NodeId(1): Address("n1", PORT), NodeId(2): Address(peer, PORT)})
        await asyncio.Event().wait()

    host.start(main)
    return started, lost


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("round_trip_ms", [400, 700, 1_400, 3_000])
def test_nodes_connect_and_stay_connected_over_a_slow_link(tls, has_tls, round_trip_ms):
    with World(1, link=LinkPolicy(latency=milliseconds(round_trip_ms // 2))) as world:
        nodes = [start_links(world.host(name), tls if has_tls else lambda _node: {}) for name in ("n1", "n2")]
        world.run_for(seconds(60))
        lost_counts = [len(lost) for _, lost in nodes]
        world.run_for(seconds(30))

        assert [nodes[0][0][0].is_up(NodeId(2)), nodes[1][0][0].is_up(NodeId(1))] == [True, True]
        assert [len(lost) for _, lost in nodes] == lost_counts
        assert nodes[0][0][0].obstacle_to(2) == ""


@pytest.mark.parametrize(
    ("partition_s", "return_s"), [*((n, 1.6) for n in range(4, 16)), *((n, 2.1) for n in range(16, 26))]
)
def test_a_link_returns_soon_after_a_partition(partition_s, return_s):
    with World(1) as world:
        (first, _), _ = (start_links(world.host(name)) for name in ("n1", "n2"))
        world.run_for(seconds(1))
        world.links.cut.update({(1, 2): None, (2, 1): None})
        world.run_for(seconds(partition_s))
        assert "the TCP connection timed out" in first[0].obstacle_to(2)

        world.links.cut.clear()
        world.run_for(seconds(return_s))
        assert first[0].is_up(NodeId(2))


class Closing(asyncio.Protocol):
    def connection_made(self, transport):
        transport.close()


@pytest.mark.parametrize(
    ("peer", "listener", "has_tls", "words"),
    [
        ("unknown", None, False, "the lookup of the name failed"),
        ("n2", None, False, "the TCP connection failed"),
        ("n2", asyncio.Protocol, True, "the TLS handshake timed out"),
        ("n2", asyncio.Protocol, False, "the greeting timed out"),
        ("n2", Closing, False, "the greeting failed: the peer closed the connection"),
    ],
)
def test_the_log_names_the_step_that_fails_once_a_minute(tls, caplog, peer, listener, has_tls, words):
    async def listen(env):
        if listener is not None:
            await env.streams.listen(Address("n2", PORT), listener)
        await asyncio.Event().wait()

    with World(1) as world, caplog.at_level(logging.WARNING, "quorate.links"):
        first, _ = start_links(world.host("n1"), tls if has_tls else lambda _node: {}, peer)
        world.host("n2").start(listen)
        world.run_for(seconds(50))

        obstacle = first[0].obstacle_to(2)
        assert obstacle.startswith(f"cannot connect to node 2 at {peer}:{PORT}: {words}")
        assert caplog.messages == [f"node 1: {obstacle}"]


def test_a_peer_that_starts_a_moment_later_is_not_logged(caplog):
    with World(1) as world, caplog.at_level(logging.WARNING, "quorate.links"):
        hosts = world.host("n1"), world.host("n2")
        first, _ = start_links(hosts[0])
        world.run_for(seconds(3))
        start_links(hosts[1])
        world.run_for(seconds(10))

        assert (first[0].is_up(NodeId(2)), caplog.messages) == (True, [])
