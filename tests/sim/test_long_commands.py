"""Commands that run in slices, in a cluster of format 4. The limits are scaled down, and each pause takes long."""

import asyncio
import random
from contextlib import suppress

import pytest

from quorate.client import Connection
from quorate.kernel import marks, seconds
from quorate.kernel.errors import OperationError
from quorate.node.server import formats, long_commands, raft_recovery
from quorate.node.store import Limits
from quorate.node.store.state import slices
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env
from tests.searches import search
from tests.sim.test_blocking_pops import SMALL

pytestmark = pytest.mark.slow

KEYS = [b"k%d" % number for number in range(60)]
RAISE_ALL = [b"EVAL", b"for _, key in ipairs(KEYS) do redis.call('incr', key) end return 1", b"60", *KEYS]
READ_ALL = [b"EVAL_RO", b"for i, key in ipairs(KEYS) do KEYS[i] = redis.call('get', key) end return KEYS", b"60", *KEYS]
LOCAL = [b"QUORATE.READ", b"local"]


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(formats, "FORMAT", 4)
    monkeypatch.setattr(raft_recovery, "Limits", lambda **given: Limits(command_element_count_max=400, **given))
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 100)
    monkeypatch.setattr(long_commands, "_PAUSE_S", 0.01)


def run(seed, main):
    with World(seed) as world, marks.expect("store: a command runs in slices"):
        cluster, env = SimCluster(world, node_count=3, storage=SMALL), make_env(world.lab)
        cluster.on_started = lambda node: node.on_look.append(node.check_invariants)
        cluster.start()

        async def begin():
            await asyncio.sleep(3)
            await main(cluster, lambda place: Connection.open(env.streams, cluster.address_of(place)))

        world.run(begin(), timeout=seconds(600))


def test_a_command_that_outlasts_all_timeouts_costs_no_leader_request_or_lease(monkeypatch):
    monkeypatch.setattr(long_commands, "_PAUSE_S", 0.3)
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 10)

    async def main(cluster, connect):
        first, second, third = [await connect(place) for place in range(3)]
        terms = [server.node.first.machine.term for server in cluster.live().values()]
        await first.request([b"QUORATE.TAKE", b"lock", b"me", b"3000"])
        holders, began_s = await first.request([b"QUORATE.HOLDERS", b"lock"]), asyncio.get_running_loop().time()
        replies = [first.send(RAISE_ALL)]
        await asyncio.sleep(3)
        replies += second.send([b"INCR", b"k59"]), third.send([*LOCAL, b"GET", b"k58"]), third.send([b"GET", b"none"])
        assert await asyncio.gather(*replies) == [1, 2, b"1", None]
        assert asyncio.get_running_loop().time() - began_s > 10
        await asyncio.sleep(0.5)
        assert await first.request([b"QUORATE.HOLDERS", b"lock"]) == holders
        assert terms == [server.node.first.machine.term for server in cluster.live().values()]
        await asyncio.sleep(4)
        assert await first.request([b"QUORATE.HOLDERS", b"lock"]) != holders

    run(1, main)


class RawClient(asyncio.Protocol):
    data = b""

    def connection_made(self, transport):
        self.write = transport.write

    def data_received(self, data):
        self.data += data


def test_waiting_clients_that_asked_are_told_to_extend_their_timeouts(monkeypatch):
    monkeypatch.setattr(long_commands, "_PAUSE_S", 0.3)
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 10)
    hello, ask, get = b"HELLO 3\r\n", b"CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none\r\n", b"GET k0\r\n"

    async def main(cluster, connect):
        reply, clients = (await connect(0)).send(RAISE_ALL), []
        await asyncio.sleep(1)
        for request in (hello + ask + get, hello + get, ask + get, hello + ask, b"SCRIPT KILL\r\n"):
            clients.append(RawClient())
            await make_env(cluster.world.lab).streams.connect(cluster.address_of(1), lambda: clients[-1])
            clients[-1].write(request)
        await asyncio.sleep(5)
        assert [one.data.count(b"MIGRATING") for one in clients] == [5, 0, 0, 0, 0]
        assert clients[-1].data.startswith(b"-UNKILLABLE")
        await reply
        await asyncio.sleep(5)
        assert clients[0].data.count(b"MIGRATING") == clients[0].data.count(b"MIGRATED")
        assert clients[0].data.endswith(b"$1\r\n1\r\n")

    run(1, main)


def test_requests_outlast_the_checkpoint_after_a_long_write():
    async def main(cluster, connect):
        client, applying, is_held = await connect(0), cluster.live()[1].node.first.group.applying, [True]
        reply = client.send(RAISE_ALL)
        await asyncio.sleep(0.05)
        applying.is_held = lambda: bool(is_held)
        assert await reply == 1
        reply = client.send([b"INCR", b"k0"])
        await asyncio.sleep(10)
        is_held.clear()
        assert await reply == 2

    run(1, main)


def test_a_long_read_ends_although_keys_expire_all_the_time():
    async def main(_cluster, connect):
        client = await connect(0)
        await asyncio.gather(*(client.send([b"SET", b"e%d" % n, b"", b"PX", b"%d" % (5 * n)]) for n in range(1, 1_500)))
        assert len(await asyncio.wait_for(client.request([b"KEYS", b"*"]), 1)) > 1_000

    run(1, main)


async def check_atomicity(cluster, connect, seed=1):
    rng, counts = random.Random(seed), {"sent": 0, "done": 0, "read": 0}

    async def use(place, request):
        while True:
            with suppress(OperationError, OSError):
                client = await connect(place)
                while True:
                    await asyncio.sleep(rng.random())
                    counts["sent"] += request is RAISE_ALL
                    done_count, reply = counts["done"], await client.request(request)
                    counts["done" if request is RAISE_ALL else "read"] += 1
                    if isinstance(reply, list):
                        assert len(set(reply)) == 1, "half of a command was seen"
                        assert request[:2] == LOCAL or done_count <= int(reply[0] or 0) <= counts["sent"]
            await asyncio.sleep(0.3)

    requests = (RAISE_ALL, READ_ALL, [b"MGET", *KEYS], [*LOCAL, b"MGET", *KEYS], [*LOCAL, *READ_ALL], [b"INCR", b"n"])
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(use(place, request)) for place in range(3) for request in requests]
        for _ in range(3):
            await asyncio.sleep(2 + rng.random())
            (host := rng.choice(cluster.hosts)).power_cut()
            await asyncio.sleep(3 * rng.random())
            host.restart()
        for task in tasks:
            task.cancel()
    await asyncio.sleep(8)
    (value,) = {value for place in range(3) for value in await (await connect(place)).request([b"MGET", *KEYS])}
    assert 10 < counts["done"] <= int(value) <= counts["sent"]
    assert len({server.node.first.state.revision for server in cluster.live().values()}) == 1


@pytest.mark.parametrize("seed", search(range(1, 13), quick_count=1))
def test_no_client_checkpoint_or_snapshot_gets_half_of_a_command(seed):
    run(seed, lambda cluster, connect: check_atomicity(cluster, connect, seed))


def test_the_invariants_find_a_long_command_that_does_not_hold_back_entries(monkeypatch):
    async def main(cluster, connect):
        node = cluster.servers[1].node
        raising = asyncio.create_task((await connect(0)).request(RAISE_ALL))
        await node.context.until(lambda: node.first.state.slices.is_active, "no long command", interval_s=0.001)
        with monkeypatch.context() as patch:
            patch.setattr(node.first.group.applying, "is_suspended", False)
            with pytest.raises(AssertionError, match="no entry is applied during a long command"):
                node.check_invariants()
        assert await raising == 1

    run(1, main)


def test_a_local_read_that_does_not_wait_is_found(monkeypatch):
    def read_at_once(self, command, caller):
        if command.args[0] == b"MGET":
            caller.complete(self._query(command))
            caller.flush()

    monkeypatch.setattr(long_commands.LongCommands, "read_local", read_at_once)
    with pytest.raises(ExceptionGroup) as found:
        run(1, check_atomicity)
    assert found.group_contains(AssertionError, match="half of a command")
