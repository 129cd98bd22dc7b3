"""Configuration files of release 0.1.0 (commit cf03c0e) are accepted, and their keys have an effect."""

import asyncio

import msgspec
import pytest
from quorate.server import Limits, load

from quorate.client import Connection, Database, RemoteExecutor
from quorate.kernel.errors import ConfigError, QuorateError, TooLarge
from quorate.lab.campaigns import SimCluster
from quorate.sim import World, make_env

MINIMAL = 'node = 1\ndata = "d"\n[peers]\n1 = "a:1"\n'


def loaded(tables, request):
    return load(MINIMAL + tables, name=request.node.name)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("value_bytes_max = 1000", "refuses longer values"),
        ("value_bytes_max = 1572864", "refuses longer values"),
        ("value_bytes_max = 20971520", "no effect"),
        ("value_bytes_max = 9000000000000", "no effect"),
        ("client_output_bytes_max = 268435456", "use limits.client_bytes_max"),
        ("client_output_bytes_max = 1", "use limits.client_bytes_max"),
    ],
)
def test_an_old_key_is_accepted_with_one_line(line, words, request, caplog):
    for _ in range(2):
        loaded(f"[limits]\n{line}\n", request)

    (message,) = caplog.messages
    assert f"limits.{line.split()[0]} is deprecated" in message
    assert words in message


def test_a_value_limit_without_effect_is_kept_for_the_replay_of_old_logs(request):
    assert loaded("[limits]\nvalue_bytes_max = 2000000\n", request).limits.value_bytes_max == 2_000_000


def test_a_file_without_old_keys_logs_nothing(request, caplog):
    config = loaded("[limits]\nclient_count_max = 5\n", request)

    assert (config.limits, caplog.messages) == (Limits(client_count_max=5), [])


def test_a_large_output_limit_raises_the_limits_that_replace_it_unless_they_are_set(request):
    raised = loaded(f"[limits]\nclient_output_bytes_max = {1 << 30}\n", request).limits
    kept = loaded(f"[limits]\nclient_output_bytes_max = {1 << 30}\nclient_bytes_max = {1 << 21}\n", request).limits

    assert (raised.client_bytes_max, raised.all_clients_bytes_max) == (1 << 30, 1 << 30)
    assert kept.client_bytes_max == 1 << 21


@pytest.mark.parametrize(
    ("table", "key", "value", "used"),
    [
        ("storage", "segment_bytes_max", 4096, 65_536),
        ("timing", "heartbeat_interval_ms", 1, 5),
        ("timing", "request_timeout_ms", 86_400_000, 3_600_000),
        ("limits", "inflight_batch_max", 5_000, 1_000),
    ],
)
def test_a_value_outside_of_its_range_becomes_the_nearest_one(table, key, value, used, request, caplog):
    config = loaded(f"[{table}]\n{key} = {value}\n", request)

    assert getattr(getattr(config, table), key) == used
    assert [f"got {value}; {used} is used" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("line", ["value_bytes_max = 0", "client_output_bytes_max = -1", "client_bytes_max = 5"])
def test_what_no_release_accepted_is_refused(line, request):
    with pytest.raises(ConfigError, match=f"{line.split()[0]}: must be from"):
        loaded(f"[limits]\n{line}\n", request)


def run_with_node_1(program, **changes):
    class Cluster(SimCluster):
        def config(self, node):
            config = super().config(node)
            return msgspec.structs.replace(config, **changes) if node == 1 else config

    with World(1) as world:
        cluster = Cluster(world, node_count=3)
        cluster.start()

        async def main():
            await asyncio.sleep(2)
            env = make_env(world.lab)
            await program(env, cluster, *[await Connection.open(env.streams, cluster.address_of(n)) for n in (0, 1)])

        world.run(main())


@pytest.mark.slow
def test_a_value_limit_refuses_at_the_port_and_never_makes_replicas_differ():
    """In release 0.1.0 each replica applied its own limit, and so lost values that the others stored."""
    long = b"x" * 101

    async def program(env, cluster, limited, other):
        assert await limited.request([b"SET", b"k" * 200, long[1:]]) == b"OK"
        for request in ([b"set", b"a", long], [b"RPUSH", b"a", b"short", long], [b"HSET", b"a", b"field", long]):
            with pytest.raises(TooLarge, match="larger than 100 bytes"):
                await limited.request(request)

        requests = [[b"MULTI"], [b"SET", b"a", b"1"], [b"SET", b"b", long], [b"EXEC"]]
        replies = await asyncio.gather(*map(limited.send, requests))
        assert [isinstance(reply, QuorateError) for reply in replies] == [False, False, True, True]

        db = Database(RemoteExecutor(env, [cluster.address_of(0)]))
        with pytest.raises(TooLarge):
            await db.put("a", long)
        with pytest.raises(TooLarge):
            async with db.transaction() as transaction:
                transaction.put("a", long)
        assert await db.get("a") is None
        await db.put("a", "short")
        assert await db.get("a") == b"short"
        await db.close()

        await other.request([b"SET", b"b", long])
        assert await limited.request([b"GET", b"b"]) == long

    run_with_node_1(program, limits=Limits(value_bytes_max=100))


@pytest.mark.slow
def test_an_output_limit_disconnects_a_client_that_does_not_read_but_allows_long_requests():
    async def program(env, cluster, limited, other):
        assert await limited.request([b"SET", b"a", b"x" * 200_000]) == b"OK"
        for connection in (limited, other):
            await connection.request([b"PING"])
            connection._transport.write(b"SUBSCRIBE news\r\n")
            connection._transport.pause_reading()
        publisher = await Connection.open(env.streams, cluster.address_of(2))
        for _ in range(20):
            await publisher.request([b"PUBLISH", b"news", b"x" * 100_000])
        await asyncio.sleep(1)

        assert [len(cluster.servers[node]._resp.connections) for node in (1, 2)] == [0, 1]

    run_with_node_1(program, limits=Limits(client_output_bytes_max=100_000))


@pytest.mark.slow
def test_the_default_user_administers_only_where_the_documented_rule_allows_it():
    async def program(_env, _cluster, allowed, other):
        for request in ([b"CONFIG", b"RESETSTAT"], [b"QUORATE.SNAPSHOT"]):
            assert await allowed.request(request) == b"OK"
            with pytest.raises(QuorateError, match="no permissions"):
                await other.request(request)

    access = load(MINIMAL + '[access.users]\ndefault = "+@admin"\n').access
    run_with_node_1(program, access=access, admin_password="")
