"""A cluster keeps its format until the upgrade is finalized, and then refuses older versions."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from quorate.base.runtime import lock_directory, read_formats, write_identity
from quorate.client import RemoteExecutor
from quorate.kernel import FORMAT, RequestKey, seconds
from quorate.kernel.errors import ForeignData, Refused
from quorate.node.replication import Links, Versions
from quorate.node.server import Node
from quorate.node.server.formats import Formats
from quorate.node.server.raft_recovery import SYSTEM_DB, open_state
from quorate.node.store import COMMANDS, RAISE_FORMAT, Command, MemoryBase
from quorate.node.store.command import command
from quorate.races.cluster import cluster as simulated
from quorate.sim import World, make_env


@pytest.fixture
def new_command():
    command("NEW", 1, "readonly", since=2)(lambda _space, _args: b"new")
    yield
    COMMANDS.pop(b"NEW", None)


@pytest.mark.usefixtures("new_command")
def test_a_new_command_has_the_effects_of_an_unknown_one_until_the_format_is_raised():
    def run():
        store = open_state(MemoryBase(), initial_format=1)
        calls = [Command(0, [b"NEW"], RequestKey(7, sequence)) for sequence in (0, 1)]
        script = Command(0, [b"EVAL", b"return redis.pcall('NEW').err", b"0"])
        replies = store.apply(1, 0, [Command(0, [RAISE_FORMAT, b"2"]), *calls, script])
        return store, replies, [row[:2] for row in store.sessions.dump()]

    store, replies, sessions = run()
    assert "rollout finalize" in replies[2].text
    assert store.apply(2, 0, [Command(SYSTEM_DB, [RAISE_FORMAT, b"2"]), Command(0, [b"NEW"])])[1] == b"new"
    with pytest.raises(ForeignData, match="has format 99"):
        store.apply(3, 0, [Command(SYSTEM_DB, [RAISE_FORMAT, b"99"])])
    del COMMANDS[b"NEW"]
    _store, old_replies, old_sessions = run()
    assert (replies[3], sessions) == (old_replies[3], old_sessions)


def test_a_directory_names_the_format_that_it_needs(tmp_path):
    for is_joining, formats in ((False, (FORMAT, FORMAT)), (True, (0, 1))):
        lock_directory(tmp_path / str(is_joining), node=1, cluster="c", is_joining=is_joining).close()
        assert read_formats(tmp_path / str(is_joining)) == formats
    write_identity(tmp_path, 1, "c", 1, 1)
    assert json.loads((tmp_path / "identity.json").read_text()) == {"format": 1, "cluster": "c", "node": 1}
    write_identity(tmp_path, 1, "c", 1, 99)
    with pytest.raises(ForeignData, match="has format 99"):
        lock_directory(tmp_path, node=1, cluster="c")


@pytest.mark.parametrize("peer", [Versions(), Versions(2, 1, 2), Versions(2, 2, 2)])
def test_a_node_that_joins_begins_with_the_initial_format_of_its_cluster(peer):
    with World(1) as world:
        links = Links(make_env(world.lab), None, cluster="c")
    formats = Formats(links, {1: SimpleNamespace(state=open_state(MemoryBase()))})
    formats.initial, formats.required = 0, 1
    formats.start()
    assert "has been added" in links.check_versions(2, Versions(2, 0, 1))
    assert "has format 99" in links.check_versions(2, Versions(99, 1, 99))
    assert links.check_versions(2, peer) is None
    assert (formats.current, formats.required) == (peer.initial, peer.required)


@pytest.mark.parametrize(
    ("audits", "first_limits", "reason"),
    [
        ((0, 0), (0, 0), None),
        ((1, 1), (9, 9), None),
        ((0, 1), (0, 0), "differ in the setting audit"),
        ((0, 0), (9, 0), "the cluster of node 1 was created by the first release"),
        ((0, 0), (9, 8), "limits.value_bytes_max"),
    ],
)
def test_nodes_whose_settings_give_commands_different_meanings_refuse_each_other(audits, first_limits, reason):
    nodes = []
    for node, audit, limit in zip((1, 2), audits, first_limits, strict=True):
        with World(1) as world:
            nodes.append(Links(replace(make_env(world.lab), node=node), None, cluster="c"))
        formats = Formats(nodes[-1], {})
        formats.settings, formats.first_value_bytes_max = {"audit": audit}, limit
    for own, peer in (nodes, nodes[::-1]):
        found = own.check_settings(peer.env.node, peer.settings())
        assert found is None if reason is None else reason in found


@pytest.mark.slow
def test_an_upgrade_is_finalized_only_with_all_nodes_and_lasts(monkeypatch, caplog):
    saved, old = {1: (1, 1), 2: (1, 1), 3: (1, 1), 4: (2, 2)}, {3}

    def make_node(env, config, **rest):
        node = Node(env, config, **rest)
        node.formats.initial, node.formats.required = saved[env.node]
        node.formats.save = lambda *formats: saved.update({env.node: formats})
        if env.node in old:
            node.links.versions, node.links.check_versions = Versions, lambda *_: None
        return node

    async def restart(*nodes):
        for node in nodes:
            cluster.host_of(node).crash()
            cluster.host_of(node).restart()
        await asyncio.sleep(2)

    def formats():
        return {server.node.formats.current for server in cluster.live().values()}

    async def ask(line, node=1):
        return await admin.ask_node(cluster.address_of(node - 1), line.encode().split())

    async def main():
        await asyncio.sleep(2)
        await ask("QUORATE.SNAPSHOT")
        await restart(1)
        with pytest.raises(Refused, match=f"node 3 does not support format {FORMAT}"):
            await ask("QUORATE.FINALIZE")
        cluster.host_of(3).crash()
        old.clear()
        await asyncio.sleep(2)
        with pytest.raises(Refused, match="node 3 is not reachable"):
            await ask("QUORATE.FINALIZE")
        await restart(3)
        cluster.host_of(4).start(cluster._main)
        await ask(f"QUORATE.MEMBERS EDGE 4 {cluster.host_of(4).ip}:7100", cluster.leader())
        await asyncio.sleep(2)
        assert "was created with format 1, that of node 4 with 2" in caplog.text
        saved[4] = (0, 1)
        await restart(4)
        assert (formats(), set(saved.values())) == ({1}, {(1, 1)})
        old.add(4)  # an edge node that only another member can see
        cluster.live()[1].node.links.check_directory = lambda node, _directory: "away" if node == 4 else None
        await restart(4)
        assert cluster.live()[2].node.links.is_up(4)
        assert await ask("QUORATE.FINALIZE") == FORMAT
        await asyncio.sleep(0.5)
        assert not cluster.live()[2].node.links.is_up(4)
        cluster.host_of(4).crash()
        await ask("QUORATE.SNAPSHOT")
        await restart(1, 2, 3)
        assert (formats(), saved[2]) == ({FORMAT}, (1, FORMAT))
        old.add(3)
        await restart(3)
        assert not cluster.live()[1].node.links.is_up(3)
        assert "node 3 supports only 1" in caplog.text

    monkeypatch.setattr(simulated, "Node", make_node)
    with World(1) as world:
        cluster = simulated.SimCluster(world, node_count=4, founder_count=3, group_count=2)
        cluster.start()
        admin = RemoteExecutor(make_env(world.lab), [cluster.address_of(0)], user="admin", password="simulated")
        world.run(main(), timeout=seconds(100))
