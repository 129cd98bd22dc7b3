"""The audit log on whole servers with real keys, in simulation."""

import asyncio

import msgspec
import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from quorate.base.common.audit import Proof, TreeHead
from quorate.base.crypto import Signed
from quorate.cli.app import app
from quorate.client import Database, RemoteExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import ConfigError, Refused, TooLarge, UsageError
from quorate.node.replication import STAMP, Kind
from quorate.node.server import Config, Keyspace, Signing, Storage
from quorate.node.server.audit.state import AuditState
from quorate.node.server.config.loader import check, load
from quorate.protocols.ordering import Propose
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env

KEYS = Signing.dealt((1, 2, 3, 4), b"simulated")
PUBLIC = KEYS[1].public
pytestmark = pytest.mark.slow


class AuditCluster(SimCluster):
    def config(self, node):
        return replace(super().config(node), audit=True)


def simulate(scenario, design="pbft:checkpoint=2", seed=1):
    with World(seed) as world:
        storage = Storage(checkpoint_entry_count=8, segment_bytes_max=64 << 10, reserve_bytes=0, free_bytes_min=0)
        cluster = AuditCluster(world, node_count=4, design=design, storage=storage)
        cluster.start()

        async def main():
            await asyncio.sleep(0.5)
            env = make_env(world.lab)
            executors = {
                node: RemoteExecutor(env, [cluster.address_of(node - 1)], timeout=seconds(30)) for node in KEYS
            }
            return await scenario(cluster, {node: Database(executor).audit() for node, executor in executors.items()})

        return world.run(main())


def test_records_survive_crashes_and_a_node_catches_up_from_archives():
    async def scenario(cluster, logs):
        cluster.host_of(1).power_cut()  # the primary
        for number in range(1, 21):
            assert await logs[2 + number % 3].append(b"%d" % number) == number
            await asyncio.sleep(0.03)
        assert all(server.node.audit.machine.base.statement.sequence > 8 for server in cluster.live().values())
        part = cluster.servers[2].node.audit
        reopened = AuditState(part.base, part.state._signer)
        assert reopened._unsealed == part.state.saved.unsealed is not None
        for node in (2, 3, 4):
            cluster.host_of(node).power_cut()
        for node in (1, 2, 3):
            cluster.host_of(node).restart()
        expected = [(2 + number % 3, b"%d" % number) for number in range(1, 21)]
        for node in (1, 2):
            assert [(one.author, one.data) async for one in logs[node].records()] == expected
        assert await logs[1].append(b"21") == 21
        for number in (1, 13, 21):
            assert (await logs[2].prove(number)).verify("sim", PUBLIC).data == b"%d" % number

    simulate(scenario)


def test_a_byzantine_member_can_only_append_under_its_own_name():
    async def scenario(cluster, logs):
        liar, victim = cluster.servers[1].node, cluster.servers[2].node
        await logs[2].append("first")
        head = liar.audit.state.missing_vote().statement
        stolen = STAMP.pack(2**64 - 1, victim.audit.group._origin, victim.audit.group._token + 1)
        votes = [[Signed(head, node, bytes(64))] for node in KEYS] + [[liar.audit.state._signer.sign(TreeHead(1, b""))]]
        batches = [msgspec.msgpack.encode(one) for one in ([b"lie", bytes(70_000)], *votes, 5)]
        lies = Propose((*(stolen + batch for batch in batches), b"short"), 1 << 60)
        cluster.host_of(1).incarnation.enter(liar.audit.host.call, lies)
        cluster.host_of(1).incarnation.enter(liar.turn.ask)
        assert await logs[2].append("true") == 3
        records = [(await logs[2].prove(number)).verify("sim", PUBLIC) for number in (1, 2, 3)]
        assert [(one.author, one.data) for one in records] == [(2, b"first"), (1, b"lie"), (2, b"true")]
        assert not victim.first.host.is_running
        assert not {Kind.SNAPSHOT, Kind.FORWARD, Kind.PUBLISH} & victim.links._handlers.keys()

    simulate(scenario, seed=2)  # the lies must be ordered before the record whose token they steal


def test_only_an_unchanged_proof_verifies(tmp_path):
    async def scenario(_cluster, logs):
        for call, error in (
            (logs[1].append(bytes(65_537)), TooLarge),
            (logs[1].prove(0), UsageError),
            (logs[1].prove(1), UsageError),
            (Database(logs[1]._executor).put("key", "value"), UsageError),
        ):
            with pytest.raises(error):
                await call
        await asyncio.gather(*(logs[1].append(f"record {number}") for number in range(600)))
        return await logs[3].prove(550)

    proof = simulate(scenario)
    changes = ({"data": b""}, {"author": 2}, {"time_ms": 0}, {"number": 549})
    wrong = [replace(proof, record=replace(proof.record, **one)) for one in changes] + [replace(proof, path=())]
    wrong.append(replace(proof, head=replace(proof.head, signatures=proof.head.signatures[:2] * 2)))
    for one, cluster, members in [
        *((one, "sim", PUBLIC) for one in wrong),
        (proof, "other", PUBLIC),
        (proof, "sim", {}),
    ]:
        with pytest.raises(Refused):
            one.verify(cluster, members)
    with pytest.raises(Refused, match="malformed"):
        Proof.from_json(b"{}")
    (tmp_path / "proof").write_bytes(proof.to_json())
    (tmp_path / "members").write_text("".join(f'public.{node} = "{key}"\n' for node, key in PUBLIC.items()))
    verified = CliRunner().invoke(
        app, f"security audit verify {tmp_path}/proof --members {tmp_path}/members --cluster sim"
    )
    assert '"number": 550, "author": 1' in verified.output


def test_new_keys_make_a_configuration_and_are_private(tmp_path):
    members = "".join(CliRunner().invoke(app, f"security keys new {node} {tmp_path}/{node}").output for node in KEYS)
    head = 'node = 1\ndata = "d"\naudit = true\nreplication.by = "pbft"\n' + "".join(
        f'peers.{n} = "h:{n}"\n' for n in KEYS
    )
    assert CliRunner().invoke(app, f"security keys new 1 {tmp_path}/1").exit_code == 1
    assert load(head + (tmp_path / "1").read_text() + members).audit
    assert (tmp_path / "1").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"signing": Signing()}, "needs the keys of nodes"),
        ({"signing": KEYS[2]}, "does not belong"),
        ({"signing": replace(KEYS[1], secret="")}, "64 hexadecimal digits"),
        ({"signing": replace(KEYS[1], public={**PUBLIC, 4: "00" * 32})}, "not an Ed25519 public key"),
        ({"signing": replace(KEYS[1], public={**PUBLIC, 4: PUBLIC[3]})}, "two votes"),
        ({"signing": replace(KEYS[1], share=KEYS[2].share)}, "keys deal"),
        ({"replication": {}}, "must be pbft"),
        ({"keyspaces": {"other": Keyspace()}}, "another cluster"),
    ],
)
def test_a_wrong_configuration_is_refused(changes, message):
    config = Config(1, "d", {n: f"h:{n}" for n in KEYS}, audit=True, replication={"by": "pbft"}, signing=KEYS[1])
    with pytest.raises(ConfigError, match=message):
        check(replace(config, **changes))
