"""Real nodes that have lost their directory or their identity serve nothing, until their peers rebuild them."""

import asyncio
import contextlib
import os
import re
import shutil
import sys
from functools import partial

import pytest
import redis

import quorate.sync
from quorate.base.runtime import lock_directory
from quorate.cli import access
from quorate.kernel.errors import Corrupt, OperationError
from quorate.node.process.config_file import load_config
from quorate.node.process.later_members import FormerPeersNote
from quorate.node.process.running import serve_real
from tests.contract.conftest import ADMIN_PASSWORD

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_the_emptied_founder_of_a_grown_cluster_serves_nothing(make_cluster, quorate_command):
    cluster = make_cluster(1)
    cluster.start()
    founder, later = cluster.nodes[1], cluster.add_node(2)
    later.start()
    cluster.wait(later.status, "second node")
    login = "--at", founder.redis, "--admin-password", ADMIN_PASSWORD
    assert quorate_command("cluster", "members", "add", "2", later.peer, later.redis, *login).returncode == 0
    note = founder.path.with_suffix(".toml.members")
    cluster.wait(note.exists, "note")
    founder.end()
    shutil.rmtree(founder.data)
    later.end()
    for reason in (f"To found another cluster, delete {note}", "was replaced"):
        founder.start()
        cluster.wait(lambda reason=reason: reason in (founder.status() or {}).get("why_no_leader", ""), reason)
        assert founder.status()["cluster_id"] == ""
        founder.end()
        if note.exists():
            note.unlink()
            note.with_suffix(".founded").unlink()
            later.start()
            cluster.wait(later.status, "second node")


@pytest.mark.long
@pytest.mark.parametrize("node_count", [1, 3])
def test_nodes_that_have_all_lost_their_volumes_found_no_second_cluster(make_cluster, node_count):
    cluster = make_cluster(node_count)
    cluster.start()
    nodes = list(cluster.nodes.values())
    with quorate.sync.connect(cluster.url) as db:
        db.put("k", "v")
    notes = [node.path.with_suffix(".toml.founded") for node in nodes]
    cluster.wait(lambda: all(note.exists() for note in notes), "notes")
    for node in nodes:
        node.end()
        node.data.rename(node.data.with_suffix(".volume"))
    for node in nodes:
        node.start()
    for node in nodes:
        cluster.wait(lambda node=node: "founded before" in (node.status() or {}).get("why_no_leader", ""), "refusal")
    assert {node.status()["cluster_id"] for node in nodes} == {""}
    for node in nodes:
        node.end()
        shutil.rmtree(node.data)
        node.data.with_suffix(".volume").rename(node.data)
    cluster.start()
    with quorate.sync.connect(cluster.url) as db:
        assert db.get("k") == b"v"


def forget_peers(node):
    node.path.write_text(re.sub(r"(?m)^[23] = .*$", "", node.path.read_text()))


def test_an_emptied_node_whose_file_has_lost_its_peers_founds_nothing_while_they_are_away(make_cluster):
    cluster = make_cluster(3)
    cluster.start()
    node = cluster.nodes[1]
    with quorate.sync.connect(cluster.url) as db:
        db.put("k", "v")
    note = node.path.with_suffix(".toml.members")
    cluster.wait(note.exists, "note")
    for one in cluster.nodes.values():
        one.end()
    forget_peers(node)
    shutil.rmtree(node.data)
    node.start()
    cluster.wait(lambda: "lacks the nodes [2, 3]" in (node.status() or {}).get("why_no_leader", ""), "refusal")
    assert node.status()["cluster_id"] == ""
    node.end()
    cluster.write_config(node)
    cluster.start()
    cluster.wait(lambda: node.status()["leader"], "return")
    with quorate.sync.connect(f"quorate://{node.redis}") as db:
        assert db.get("k") == b"v"
    assert note.read_text().split() == ["1", "2", "3"]


def test_the_note_of_a_read_only_configuration_is_in_the_cache_of_its_unit(make_cluster, tmp_path, monkeypatch):
    node = make_cluster(3).nodes[1]
    whole = load_config(node.path)
    forget_peers(node)
    alone = load_config(node.path)
    (note := tmp_path / "node-1.toml.members").write_text("1\n2\n3\n")
    monkeypatch.setenv("CACHE_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(os, "access", lambda *_: False)
    assert not FormerPeersNote(whole, node.path).why_not_new
    assert f"delete {note}" in FormerPeersNote(alone, node.path).why_not_new


def flip_bit(path, text):
    with path.open("r+b") as file:
        offsets = [found.start() for found in re.finditer(text, file.read())]
        assert offsets
        for offset in offsets:
            os.pwrite(file.fileno(), bytes([text[0] ^ 1]), offset)


def test_damage_is_repaired_whether_a_start_a_read_or_scrubbing_meets_it(make_cluster):
    cluster = make_cluster(3)
    cluster.write_config(cluster.nodes[3], extra="[storage]\nscrub_interval_s = 1")
    cluster.start()

    def read(node):
        with contextlib.suppress(redis.RedisError), redis.Redis.from_url(f"redis://{node.redis}") as client:
            return client.get("k")

    with quorate.sync.connect(cluster.url) as db:
        db.put("k", b"precious")
    for node, pattern in zip(
        cluster.nodes.values(), ("log/*.wal", "state/*/data.mdb", "state/*/data.mdb"), strict=True
    ):
        cluster.wait(partial(read, node), "value")
        node.end()
        flip_bit(max(node.data.glob(pattern)), b"precious")
        (node.data / "notes").touch()
        node.start()
        if node.number == 3:
            cluster.wait((node.data / "damaged").exists, "scrubbing")
        assert cluster.wait(partial(read, node), "value") == b"precious"
        assert b"qrecious" in max(node.data.glob(f"damaged/{pattern}")).read_bytes()
        assert (node.data / "notes").exists()


def test_damaged_files_stay_while_no_majority_can_do_without_them(make_cluster, monkeypatch):
    cluster = make_cluster(2)
    cluster.start()
    (node := cluster.nodes[2]).end()
    max(node.data.glob("log/*.wal")).unlink()
    files = sorted(node.data.rglob("*"))
    monkeypatch.setattr(sys.modules["quorate.node.server.healing.petition"], "_PATIENCE_S", 2)
    with pytest.raises(Corrupt, match="Start the node while the other members run"):
        asyncio.run(serve_real(load_config(node.path)))
    assert sorted(node.data.rglob("*")) == files


def test_a_synchronous_client_is_not_given_a_number_again(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    with quorate.sync.connect(cluster.url, timeout=3) as db:
        assert [db.increment("invoice") for _ in range(50)] == list(range(1, 51))
        cluster.stop()
        shutil.rmtree(cluster.nodes[1].data)
        cluster.nodes[1].path.with_suffix(".toml.founded").unlink()
        cluster.start()
        with pytest.raises(OperationError, match="this client joined the cluster with the id"):
            db.increment("invoice")
    with quorate.sync.connect(cluster.url) as db:
        assert db.get("invoice") is None


def test_a_log_is_never_read_with_a_guessed_or_damaged_format(tmp_path):
    with quorate.sync.open(tmp_path) as db:
        db.put("k", 1)
    path = tmp_path / "identity.json"
    path.write_text(path.read_text().replace("initial_format", "initial_formau"))
    with pytest.raises(Corrupt, match="do not match their checksum"):
        lock_directory(tmp_path, node=1, cluster="embedded")
    path.unlink()
    with pytest.raises(Corrupt, match=r"identity\.json is missing"):
        lock_directory(tmp_path, node=1, cluster="embedded")


def test_a_client_keeps_running_through_a_restore(make_cluster, quorate_command, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    node, backups = cluster.nodes[1], tmp_path / "backups"
    with quorate.sync.connect(cluster.url) as db:
        assert db.increment("invoice") == 1
        cluster.stop()
        assert quorate_command("backup", "create", backups, "--from", node.path).returncode == 0
        shutil.rmtree(node.data)
        assert quorate_command("backup", "restore", backups, "--config", node.path).returncode == 0
        cluster.start()
        assert db.increment("invoice") == 2


def test_a_change_of_members_says_that_it_waits_for_a_leader(make_cluster, run_main, monkeypatch):
    cluster = make_cluster(2)
    cluster.start()
    cluster.nodes[2].end()
    cluster.wait(lambda: (cluster.nodes[1].status() or {}).get("why_no_leader"), "loss of the leader")
    monkeypatch.setitem(access.Access.ask.__kwdefaults__, "timeout", 2.1)
    monkeypatch.setattr(access, "KNOCK_TIMEOUT_S", 2)
    done = run_main(
        "cluster", "members", "remove", 2, "--at", cluster.nodes[1].redis, "--admin-password", ADMIN_PASSWORD
    )
    assert done.returncode == 1
    assert "node 1 knows no leader: " in done.stderr
    assert "no leader, so nothing was done" in done.stderr
