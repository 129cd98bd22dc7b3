"""Links between simulated nodes: greetings, delivery, and behaviour during partitions."""

import asyncio
import zlib
from collections.abc import Callable
from typing import Any

import pytest

from quorate.base.env import Address, Env
from quorate.kernel import Duration, NodeId, seconds
from quorate.node.replication import Kind, Links, LinksConfig, Turn, frame
from quorate.sim import Host, World

PORT = 7000


class Party:
    """A node that only has links."""

    def __init__(self, env: Env, addresses: dict[NodeId, Address], cluster: str, config: LinksConfig | None) -> None:
        self.turn = Turn(env.clock)
        self.links = Links(env, self.turn, cluster=cluster, config=config)
        self.turn.add(self.links.flush)
        self.heard: list[tuple[int, bytes]] = []
        self.lost: list[int] = []
        self.links.on_frame(Kind.MESSAGE, lambda node, payload: self.heard.append((node, payload)))
        self.found: list[int] = []
        self.links.on_lost(self.lost.append)
        self.links.on_found(self.found.append)
        self._addresses = addresses
        self._listen = addresses[env.node]

    async def run(self) -> None:
        await self.links.start(self._listen)
        self.links.set_peers(self._addresses)
        await asyncio.get_running_loop().create_future()


class Net:
    """A simulated network of such nodes."""

    def __init__(self, world: World, count: int = 3, *, clusters: dict[int, str] | None = None) -> None:
        self.world = world
        self.hosts: list[Host] = [world.host(f"n{number}") for number in range(1, count + 1)]
        self.addresses = {host.node: Address(host.ip, PORT) for host in self.hosts}
        self.clusters = clusters or {}
        self.parties: dict[int, Party] = {}
        self.config: LinksConfig | None = None
        for host in self.hosts:
            host.start(self.main)

    async def main(self, env: Env) -> None:
        party = Party(env, self.addresses, self.clusters.get(env.node, "c"), self.config)
        self.parties[env.node] = party
        await party.run()

    def run(self, span_s: float = 3.0) -> None:
        self.world.run_for(seconds(span_s))

    def on(self, node: int, callback: Callable[..., Any], *args: Any) -> None:
        """Call something on a node's own loop."""
        incarnation = self.hosts[node - 1].incarnation
        assert incarnation is not None
        incarnation.enter(callback, *args)

    def send(self, node: int, to: int, payload: bytes) -> None:
        self.on(node, self.parties[node].links.send, NodeId(to), Kind.MESSAGE, payload)

    def up(self, node: int) -> list[int]:
        return [other for other in self.addresses if self.parties[node].links.is_up(other)]


@pytest.fixture
def net() -> Any:
    with World(3) as world:
        yield Net(world)


def test_every_pair_has_one_link_and_frames_arrive_in_order(net: Net) -> None:
    net.run()
    assert [net.up(node) for node in (1, 2, 3)] == [[2, 3], [1, 3], [1, 2]]
    for number in range(20):
        net.send(1, 2, b"%d" % number)
    net.run()
    assert net.parties[2].heard == [(1, b"%d" % number) for number in range(20)]


def test_frames_of_one_turn_are_sent_in_one_write(net: Net) -> None:
    net.run()
    links = net.parties[1].links
    writes: list[bytes] = []
    connection = links._connections[NodeId(2)]
    write = connection.write
    connection.write = lambda data: (writes.append(data), write(data))[1]  # type: ignore[method-assign]

    def burst() -> None:
        for number in range(5):
            links.send(NodeId(2), Kind.MESSAGE, b"%d" % number)

    net.on(1, burst)
    net.run(0.01)
    assert writes == [b"".join(frame(Kind.MESSAGE, b"%d" % number) for number in range(5))]


def test_frames_without_a_link_are_dropped_and_counted(net: Net) -> None:
    net.run()
    net.send(1, 9, b"x")
    assert net.parties[1].links.dropped_count == 1


def test_one_turn_cannot_queue_more_for_a_peer_than_its_limit(net: Net) -> None:
    net.run()
    links = net.parties[1].links
    links.config = LinksConfig(buffer_bytes_max=2_000)
    sent: list[bool] = []
    net.on(1, lambda: sent.extend(links.send(NodeId(2), Kind.MESSAGE, b"x" * 1_000) for _ in range(5)))
    net.run(0.1)
    assert sent == [True, True, True, False, False]
    net.on(1, lambda: sent.append(links.send(NodeId(2), Kind.MESSAGE, b"x")))
    assert sent[-1], "sent frames no longer count"


def test_links_break_in_a_partition_and_return_after_it(net: Net) -> None:
    net.run()
    net.world.partitions.isolate(net.hosts[0], net.hosts[1:])
    net.run(4)
    assert (net.up(1), net.up(2)) == ([], [3])
    assert sorted(net.parties[1].lost) == [2, 3]
    net.world.partitions.heal()
    net.run(3)
    assert net.up(1) == [2, 3]
    net.send(1, 3, b"again")
    net.run(1)
    assert net.parties[3].heard == [(1, b"again")]


def test_a_node_that_restarts_is_linked_again(net: Net) -> None:
    net.run()
    net.hosts[1].crash()
    net.run()
    net.hosts[1].restart()
    net.run()
    assert [net.up(node) for node in (1, 2, 3)] == [[2, 3], [1, 3], [1, 2]]


def test_nodes_of_another_cluster_are_refused_and_rarely_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with World(4) as world:
        net = Net(world, clusters={3: "other"})
        net.run(20)
        assert [net.up(node) for node in (1, 2, 3)] == [[2], [1], []]
        assert net.parties[1].links.refused_count > 5
        lines = [record.getMessage() for record in caplog.records if record.getMessage().startswith("node 1:")]
        assert lines[0].startswith("node 1: refused a peer: cluster 'other' is not 'c'")
        assert len(lines) <= 2


def test_a_removed_node_is_refused_and_logs_the_reason(net: Net, caplog: pytest.LogCaptureFixture) -> None:
    net.run()
    for node in (2, 3):
        rest = {number: address for number, address in net.addresses.items() if number != 1}
        net.on(node, net.parties[node].links.set_peers, rest)
    net.run(5)
    assert (net.up(2), net.up(3)) == ([3], [2])
    assert any("node 1: was refused: node 1 is not a member" in record.getMessage() for record in caplog.records)
    # Reconnecting every 30 ms would exceed this.
    assert net.parties[2].links.refused_count < 60


def test_a_node_that_does_not_know_its_peers_yet_calls_none_a_stranger(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def start_slowly(party: Party) -> None:
        await party.links.start(party._listen)
        await asyncio.sleep(5 if party.links.env.node == 3 else 0)
        party.links.set_peers(party._addresses)
        await asyncio.get_running_loop().create_future()

    monkeypatch.setattr(Party, "run", start_slowly)
    with World(4) as world:
        net = Net(world)
        net.run(4)
        assert [net.up(node) for node in (1, 2, 3)] == [[2], [1], []]
        net.run(5)
        assert net.up(3) == [1, 2]
        assert net.parties[3].links.refused_count == 0
        assert "refused" not in caplog.text


def test_connections_without_a_greeting_time_out_and_are_limited() -> None:
    class Silent(asyncio.Protocol):
        def __init__(self) -> None:
            self.is_lost = False

        def connection_lost(self, exc: Exception | None) -> None:
            del exc
            self.is_lost = True

    with World(5) as world:
        net = Net(world, 1)
        net.run(0.1)
        net.parties[1].links.config = LinksConfig(stranger_count_max=3)
        silent = [Silent() for _ in range(6)]

        async def call() -> list[int]:
            loop = asyncio.get_running_loop()
            for one in silent:
                await loop.create_connection(lambda one=one: one, net.hosts[0].ip, PORT)  # type: ignore[misc]
            await asyncio.sleep(0.3)
            first = [one.is_lost for one in silent].count(True)
            await asyncio.sleep(3)
            while_crowded = [one.is_lost for one in silent].count(True)
            await asyncio.sleep(6)
            return [first, while_crowded, [one.is_lost for one in silent].count(True)]

        assert world.run(call(), timeout=Duration(60 * 10**9)) == [3, 5, 6]
        assert net.parties[1].links._strangers == {}


def test_a_stopped_node_closes_all_links(net: Net) -> None:
    net.run()

    async def stop() -> None:
        await net.parties[1].links.stop()

    net.on(1, lambda: asyncio.get_running_loop().create_task(stop()))
    net.run()
    assert (net.up(1), net.parties[1].lost) == ([], [])
    assert net.up(2) == [3]


def test_a_link_is_reported_again_after_a_restart_of_the_peer(net: Net) -> None:
    """Leaderless keyspaces use it to detect running peers."""
    net.run()
    assert sorted(net.parties[1].found) == [2, 3]

    net.hosts[2].crash()
    net.run()
    assert net.parties[1].lost == [3]
    net.hosts[2].restart()
    net.run()

    assert net.parties[1].found.count(3) == 2


def test_compressed_frames_arrive_in_order_at_a_node_that_does_not_compress(net: Net) -> None:
    net.run(1)
    links, payloads = net.parties[1].links, [b"a" * 9_000, b"", b"b" * 9_000]
    links.config = LinksConfig(compress=True)
    net.on(1, lambda: [links.send(NodeId(2), Kind.MESSAGE, payload) for payload in payloads])
    net.run(0.1)
    assert net.parties[2].heard == [(1, payload) for payload in payloads]
    assert links.sent_bytes < 500


def test_an_oversized_nested_or_damaged_compressed_frame_closes_the_link(net: Net) -> None:
    plain = frame(Kind.MESSAGE, b"x")
    contents = [frame(Kind.MESSAGE, bytes(9 << 20)), frame(Kind.COMPRESSED, zlib.compress(plain)), plain + b"x"]
    for payload in [*map(zlib.compress, contents), zlib.compress(plain)[:-1], b"garbage"]:
        net.run(1)
        net.on(1, net.parties[1].links.send, NodeId(2), Kind.COMPRESSED, payload)
    net.run(1)
    assert (net.parties[2].heard, net.parties[2].lost) == ([], [1] * 5)


def test_a_dial_that_times_out_after_its_greeting_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """As with uvloop, the cancelled attempt never reports that its connection is lost."""
    with World(1) as world:
        net = Net(world, 2)
        net.run()

        async def connect(streams: Any, address: Address, factory: Any, **_options: Any) -> None:
            monkeypatch.undo()
            peer = next(node for node in net.addresses if net.addresses[node] == address)
            factory().data_received(net.parties[peer].links.hello())
            await asyncio.Event().wait()

        monkeypatch.setattr(type(net.parties[1].links.env.streams), "connect", connect)
        net.on(1, net.parties[1].links.close_older_than, 99)
        net.run(20)
        assert (net.up(1), net.up(2)) == ([2], [1])


def test_a_dial_that_is_cancelled_after_its_greeting_leaves_no_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """With uvloop, a write to such a link raises an error, which would skip the rest of the turn."""
    with World(1) as world:
        net = Net(world, 2)
        net.run()
        links = net.parties[1].links

        async def connect(streams: Any, address: Address, factory: Any, **_options: Any) -> None:
            factory().data_received(net.parties[2].links.hello())
            links._forget(NodeId(2))
            await asyncio.Event().wait()

        monkeypatch.setattr(type(links.env.streams), "connect", connect)
        net.on(1, links.close_older_than, 99)
        net.run(2)
        assert not links.is_up(NodeId(2))
