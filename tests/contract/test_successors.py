"""Which restores stop the nodes of the old cluster, and which never do; see `node/process/successor_watch.py`."""

import os
import socket
import subprocess
import time

import pytest

import quorate.sync
from quorate.base.env import parse_address
from quorate.base.runtime import free_address
from quorate.base.runtime.encryption import KeyRing, add_key
from quorate.kernel.errors import QuorateError
from quorate.lab.processes import program
from quorate.node.process.succession_notices import notice_of, read_notices
from quorate.node.replication import (
    HELLOS,
    PROTOCOL_VERSION,
    SUCCESSOR_HELLOS,
    FrameReader,
    Kind,
    Succession,
    frame,
)
from quorate.node.replication.greeting import SuccessorHello
from quorate.node.server import Backups
from tests.contract.test_backup_buckets import SECRET, URL, bucket, fetch, log_in, until  # noqa: F401
from tests.contract.test_own_backups import run
from tests.waiting import WAIT_S, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

BACKUPS = '[backups]\nrepository = "{}"\nkey = "key"\nlog_every = "0.5s"\ntest_every = ""\n'
REPLACED = "has replaced this one"


@pytest.fixture
def production(make_cluster):
    cluster = make_cluster(extra=BACKUPS.format("backups"))
    add_key(cluster.directory / "key")
    cluster.start()
    put(cluster.url, "old")
    wait_until(lambda: "restorable up to" in cluster.nodes[1].status()["backups"], "a backup")
    run(cluster, "backup create")
    return cluster


def put(url, value):
    def attempt():
        try:
            with quorate.sync.connect(url) as db:
                db.put("order", value)
                return db.get("order") == value.encode()
        except QuorateError:
            return False

    wait_until(attempt, "a write")


def restore(production, copy, options=""):
    return run(
        production, f"backup restore {' '.join(f'--config {node.path}' for node in copy.nodes.values())} {options}"
    )


def in_place_of(node, make_cluster, name="successor"):
    """Stop a node, and return a cluster of one node with its addresses."""
    node.end()
    cluster = make_cluster(1, name=name, cluster=name)
    (heir,) = cluster.nodes.values()
    heir.peer, heir.redis = node.peer, node.redis
    cluster.write_config(heir)
    return cluster


def restart_all(cluster):
    cluster.stop()
    cluster.start()
    put(cluster.url, "after a restart")
    assert all(node.process.poll() is None for node in cluster.nodes.values())


def assert_refuses_to_start(node):
    """It opens no port, which it would report with "is up"."""
    node.log.unlink()
    node.start()
    assert node.process.wait(WAIT_S) != 0
    assert REPLACED in node.text()
    assert "is up" not in node.text()


def greeting_of(node):
    with socket.create_connection(parse_address(node.peer, "peer"), WAIT_S) as connection:
        reader = FrameReader()
        while not (frames := reader.feed(connection.recv(4_096))):
            pass
    return SUCCESSOR_HELLOS.decode(frames[0][1])


def test_a_notice_stops_running_and_returning_nodes_although_the_new_cluster_is_elsewhere(production, make_cluster):
    production.nodes[3].end()
    successor = make_cluster(1, name="successor", cluster="successor")

    assert "backups now tells the old nodes to stop" in restore(production, successor, "--stop-old-nodes")

    for node in (production.nodes[1], production.nodes[2]):
        assert node.process.wait(WAIT_S) == 1
    for node in production.nodes.values():
        assert_refuses_to_start(node)
    for node in production.nodes.values():
        (verdict,) = node.data.glob("replaced-by-*")
        verdict.rename(f"{verdict}.ignored")
    restart_all(production)


def test_the_restore_of_a_survivor_finds_the_old_repository_through_the_new_one(production, make_cluster):
    production.stop()
    repository = production.directory / "backups"
    successor = make_cluster(1, name="successor", extra=f'[backups]\nrepository = "{repository}/restored"')
    run(production, f"backup create rescued --from {production.nodes[3].path}")

    restore(production, successor, "rescued --stop-old-nodes")

    assert_refuses_to_start(production.nodes[1])
    successor.start()


def test_a_staging_copy_and_a_restore_test_stop_nothing(production, make_cluster):
    staging = make_cluster(1, name="staging")
    restore(production, staging)
    staging.start()
    run(production, "backup test")

    restart_all(production)

    assert not (production.directory / "backups/replaced").exists()
    assert "needs --config" in run(production, "backup restore --dir local --stop-old-nodes", status=2)
    refusal = run(production, "backup restore backups/histories/2 --config any.toml --stop-old-nodes", status=2)
    assert "owner --choose 2" in refusal


def test_a_drill_on_one_member_is_reported_and_does_not_stop_the_others(production, make_cluster):
    time.sleep(11)  # only then does a node count as established
    drill = in_place_of(production.nodes.pop(3), make_cluster)
    restore(production, drill)
    drill.start()

    for node in production.nodes.values():
        wait_until(lambda node=node: "two different databases" in str(node.status()["repairs"]), "the report")
    restart_all(production)


def test_a_restore_of_the_restored_cluster_still_stops_the_first_one(production, make_cluster):
    production.stop()
    second = make_cluster(1, name="second")
    restore(production, second)
    second.start()
    second.stop()
    run(production, f"backup create of-second --from {second.nodes[1].path}")
    third = in_place_of(production.nodes[1], make_cluster)
    restore(production, third, "of-second")
    third.start()

    assert_refuses_to_start(production.nodes[3])


def test_no_word_of_a_stranger_stops_a_node(production):
    """Without TLS, anyone can read the numbers of the directories. The stranger may even write to the repository."""
    node = production.nodes[1]
    own = greeting_of(node)
    claim = Succession(1, (own.directory, own.origin.cluster_id), is_declared=True)
    add_key(production.directory / "other-key")
    (production.directory / "backups/replaced").mkdir()
    for number, keys in enumerate([KeyRing(), KeyRing(production.directory / "other-key")]):
        (production.directory / f"backups/replaced/{number}").write_bytes(notice_of(claim, keys)[1])

    with socket.create_connection(parse_address(node.peer, "peer"), WAIT_S) as connection:
        hello = SuccessorHello(PROTOCOL_VERSION, "other", 3, successions=[claim])
        connection.sendall(frame(Kind.HELLO, HELLOS.encode(hello)))
        while connection.recv(4_096):
            pass

    assert node.process.poll() is None
    restart_all(production)


def test_a_cluster_starts_although_its_bucket_never_answers(make_cluster, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        log_in(monkeypatch, f"127.0.0.1:{silent.getsockname()[1]}")
        cluster = make_cluster(1, extra=f'[backups]\nrepository = "{URL}"')
        cluster.start()
        cluster.nodes[1].end(9)

        cluster.start()

        put(cluster.url, "served")
        assert cluster.leader() == 1
        cluster.nodes[1].end(9)


@pytest.fixture
def minio(tmp_path, monkeypatch):
    log_in(monkeypatch, address := free_address())
    variables = {"MINIO_ROOT_USER": "node", "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off"}
    variables |= {"MINIO_UPDATE": "off", "HOME": str(tmp_path)}
    (tmp_path / "s3/acme").mkdir(parents=True)
    command = [program("minio", package="minio-server"), "server", "--quiet", "--address", str(address)]
    with subprocess.Popen([*command, tmp_path / "s3"], env=os.environ | variables) as server:
        try:
            until(lambda: fetch(f"http://{address}/minio/health/cluster") == b"")
            yield
        finally:
            server.kill()


@pytest.mark.long
def test_all_machines_return_and_find_the_notice_in_s3(minio, make_cluster):
    production = make_cluster(extra=BACKUPS.format(URL))
    add_key(production.directory / "key")
    production.start()
    put(production.url, "old")
    wait_until(lambda: "restorable up to" in production.nodes[1].status()["backups"], "a backup")
    run(production, f"backup create {URL}")
    for node in production.nodes.values():
        node.end(9)

    restore(production, make_cluster(1, name="successor"), f"{URL} --stop-old-nodes")

    for node in production.nodes.values():
        assert_refuses_to_start(node)


def test_a_notice_in_a_bucket_is_read_with_an_earlier_key(bucket, tmp_path):  # noqa: F811
    add_key(key := tmp_path / "key")
    name, data = notice_of(succession := Succession(7, (11, 12), is_declared=True), KeyRing(key))
    bucket.objects[f"quorate/{name}"] = data
    add_key(key)

    assert read_notices(Backups(URL, key=str(key))) == [succession]
