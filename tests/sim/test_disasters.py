"""What an operator sees and can save when nodes are lost. Nodes are simulated; the tools get real directories."""

import asyncio
import io
from contextlib import closing, contextmanager
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace
from rich.console import Console

from quorate.base.runtime import lock_directory, worker
from quorate.client import Connection
from quorate.kernel import seconds
from quorate.kernel.errors import DefiniteError, Unreachable, UsageError
from quorate.node.backups import backup
from quorate.node.doors.http.server import HttpServer
from quorate.node.process import maintenance
from quorate.node.process.maintenance import examine
from quorate.node.server import Keyspace, Replication, open_state
from quorate.node.server.salvage import read_tail
from quorate.node.storage import DiskBase, LMDBBase, MemoryBase, inspect_lmdb
from quorate.protocols.multipaxos.messages import Voted
from quorate.protocols.ordering import COMMAND, DESIGNS, EMPTY, Design, Entry, Propose
from quorate.protocols.pbft.messages import Stored
from quorate.races.cluster.cluster import ADMIN_PASSWORD, PEER_PORT, SimCluster
from quorate.sim import World, make_env

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = {"shop": Keyspace(replication=Replication(by="multi-leader"), prefix="k")}


def chunks(base):
    with closing(base.snapshot()) as source:
        return list(source.chunks(1 << 20))


async def fill(base, content):
    restorer = base.restore()
    for chunk in content:
        restorer.write(chunk)
    await restorer.finish()
    base.close()


class Bed(SimCluster):
    def config(self, node):
        return replace(super().config(node), audit=self.is_audit)

    async def _main(self, env):
        for group, content in self.states.pop(env.node, {}).items():
            await fill(DiskBase(env.disk, f"state/group-{group}"), content)
        await super()._main(env)

    def ask(self, node, line):
        async def ask():
            streams, address = make_env(self.world.lab).streams, self.address_of(node - 1)
            connection = await Connection.open(streams, address, user="admin", password=ADMIN_PASSWORD)
            return await connection.request(line.encode().split())

        return self.world.run(ask(), timeout=seconds(60))

    def crash(self, *nodes, restart=()):
        for node in nodes:
            self.host_of(node).crash()
        for node in restart:
            self.host_of(node).restart()
        self.world.run_for(seconds(3))

    def probe(self, node, paths=("/health", "/ready")):
        server = HttpServer(None, self.servers[node].node.info)
        return [server.answer(SimpleNamespace(path=path))[0] for path in paths]

    def image(self, node):
        """Return what a kill would leave: the log files and the checkpoints."""
        disk, parts = self.host_of(node).disk, self.servers[node].node.parts
        files = {name: bytes(disk.open(name, create=False).cache) for name in disk.names("log/")}
        return node, files, {group: chunks(part.base) for group, part in parts.items()}


@contextmanager
def running(design="raft", states=(), *, is_audit=False, **options):
    with World(1) as world:
        bed = Bed(world, node_count=Design(design).machine.NODE_COUNTS[0], design=design, **options)
        bed.states, bed.is_audit = dict(states), is_audit
        for host in bed.hosts:
            host.start(bed._main)
        world.run_for(seconds(2))
        yield bed


@pytest.fixture
def recover(tmp_path, monkeypatch):
    """Run save, restore and doctor; return the states of the new nodes, and the output."""
    monkeypatch.setattr(backup, "load_config", lambda config: config)
    monkeypatch.setattr(maintenance, "_require_sound", lambda path: inspect_lmdb(path) and pytest.fail(str(path)))
    console = Console(file=io.StringIO(), width=300)

    def save(node, files, states):
        path = tmp_path / f"old-{node}"
        lock_directory(path, node=node, cluster="sim").close()
        (path / "log").mkdir(exist_ok=True)
        for name, data in files.items():
            (path / name).write_bytes(data)
        for group, content in states.items():
            name = "group-1" if group == 1 else f"keyspace-{group}"
            asyncio.run(fill(LMDBBase(path / "state" / name, worker("test")), content))
        backup.save_snapshot(path, path.with_suffix(".snapshot"), console)
        assert load(path) == states, "saving changes nothing"
        return path.with_suffix(".snapshot")

    def load(path):
        assert examine(path, console), console.file.getvalue()
        states = {}
        for one in (path / "state").iterdir():
            with closing(LMDBBase(one, worker("test"))) as base:
                states[int(one.name.partition("-")[2])] = chunks(base)
        return states

    def recover(bed, *images):
        configs = [replace(bed.config(node), data=f"{tmp_path}/{node}") for node in bed.config(1).peers]
        backup.restore_snapshot([save(*image) for image in images], configs, console)
        return {config.node: load(tmp_path / str(config.node)) for config in configs}, console.file.getvalue()

    return recover


@pytest.mark.parametrize("design", DESIGNS)
def test_a_new_cluster_has_the_log_of_a_killed_node(design, recover):
    with running(design) as bed:
        for _ in range(3 * bed.design.machine.HAS_LEADER):  # the new cluster must continue after a high epoch
            bed.crash(1, 2, 3, restart=(1, 2, 3))
        for line in ("INCR n", "QUORATE.SNAPSHOT", "INCR n", "INCR n"):
            bed.ask(2, line)
        image = bed.image(2)
    states, output = recover(bed, image)
    uncertain_count = 0 if bed.design.machine.SIGNS else 1 if design == "multipaxos" else 2
    assert f"includes 2 entries from the log, {uncertain_count} of them not known" in output
    assert "warning" not in output
    with running(design, states) as bed:
        assert bed.ask(1, "INCR n") == 4
        for first in (server.node.first for server in bed.servers.values()):
            assert first.state.key_count == (not first.is_witness)
        bed.crash(1)
        assert bed.ask(2, "INCR n") == 5


def test_the_longer_log_of_a_deposed_leader_is_not_restored(recover):
    with running() as bed:
        old = bed.leader()
        others = [node for node in (1, 2, 3) if node != old]
        for node in others:
            bed.host_of(node).crash()
        first = bed.servers[old].node.first
        bed.host_of(old).incarnation.enter(first.host.call, Propose(payloads=(b"lost",) * 9, token=0))
        bed.crash()
        deposed = bed.image(old)
        bed.crash(old, restart=others)
        bed.ask(others[0], "SET k kept")
        assert first.machine.log.last_index > bed.servers[others[0]].node.first.machine.log.last_index
        image = bed.image(others[0])
    with running("raft", recover(bed, deposed, image)[0]) as bed:
        assert bed.ask(1, "GET k") == b"kept"


@pytest.mark.parametrize(
    ("design", "record", "entry_count"),
    [
        ("multipaxos", Voted(4, (Entry(1, 4, EMPTY, b""), Entry(3, 4, COMMAND, b"")), 0), 1),
        ("multipaxos", Voted(4, (Entry(1, 4, EMPTY, b""), Entry(2, 2, COMMAND, b"")), 0), 1),
        ("pbft", Stored(1, bytes(32), ()), 0),
    ],
)
def test_what_has_no_known_order_is_counted(design, record, entry_count):
    logged = [(1, b"\xc1%s on nodes [1, 2, 3, 4]" % design.encode()), (2, msgspec.msgpack.encode(record))]
    tail = read_tail(1, logged, open_state(MemoryBase()))
    assert (len(tail.entries), tail.omitted_count) == (entry_count, 1)


def test_a_witness_and_a_stale_backup_explain_themselves(recover, caplog):
    with running("primary-backup") as bed:
        assert bed.probe(3) == [200, 503]
        bed.crash(2)
        bed.crash(1, restart=[2])
        assert bed.probe(3) == [503, 503]
        with pytest.raises(Unreachable, match="only a node that is in sync can lead"):
            bed.ask(2, "QUORATE.MEMBERS")
        image = bed.image(3)
        bed.host_of(1).disk.wipe()
        bed.crash(restart=[1])
        assert "knows this cluster from before: the data directory of this node was replaced" in caplog.text
    with pytest.raises(UsageError, match="node 3 is a witness"):
        recover(bed, image)


@pytest.mark.parametrize("crashes", [[(1, 2)], [(1,), (2,)]])
def test_a_restarted_witness_keeps_its_term_and_elects_no_wiped_node(crashes):
    with running("primary-backup") as bed:
        for nodes in crashes:
            bed.ask(2, "INCR n")
            bed.crash(*nodes)
        term = bed.servers[3].node.first.machine.term
        bed.host_of(2).disk.wipe()
        bed.crash(3, restart=[2, 3])
        bed.world.run_for(seconds(20))
        assert bed.servers[3].node.first.machine.term >= term > 0
        assert bed.probe(2) == [503, 503]


def test_an_edge_node_is_listed_wiped_and_saved(recover):
    with running(founder_count=1, keyspaces=SHOP) as bed:
        assert bed.probe(2, ("/health", "/ready", "/ready/shop")) == [200, 503, 200]
        bed.ask(1, f"QUORATE.MEMBERS EDGE 2 {bed.host_of(2).ip}:{PEER_PORT}")
        assert [one[b"part"] for one in bed.ask(1, "QUORATE.MEMBERS")] == [b"voter", b"edge"]
        bed.ask(2, "INCR k")
        bed.crash(3)
        bed.crash(2)
        bed.host_of(2).disk.wipe()
        bed.crash(restart=[2])
        for line in ("QUORATE.SNAPSHOT", "INCR k"):
            bed.ask(2, line)
        bed.world.run_for(seconds(1))
        assert bed.ask(1, "GET k") == b"2"
        image = bed.image(2)
    states, output = recover(bed, image)
    assert "warning: the files hold only" in output
    with running("raft", states, founder_count=1, keyspaces=SHOP) as bed:
        assert (bed.ask(1, "GET k"), bed.ask(1, "INCR n")) == (b"2", 1)


@pytest.mark.parametrize("design", [name for name in DESIGNS if not Design(name).machine.CHANGES_MEMBERS])
def test_fixed_members_without_a_quorum(design):
    with running(design, is_audit=design == "pbft") as bed:
        for node, status in ((2, 200), (3, 503)):
            bed.crash(node)
            assert bed.probe(1) == [status, status]
        assert len(bed.ask(1, "QUORATE.MEMBERS")) == len(bed.hosts)
        with pytest.raises(DefiniteError, match="cannot change its members"):
            bed.ask(1, "QUORATE.MEMBERS REMOVE 3")
        assert bed.servers[1].node.info().has_leader == (design == "multipaxos")
