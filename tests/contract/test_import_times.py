"""The time of the source decides when an imported key expires, however late the import is and whatever the clocks say."""
# ruff: noqa: F811  (fixtures are imported)

import contextlib
import json
import random
import signal
import time

import pytest

from quorate.lab.processes.clocks import FakeClocks
from tests.contract.test_import_export import (  # noqa: F401
    client,
    cluster,
    content,
    etcd,
    etcd_keys,
    quorate,
    read_until,
    running_etcd,
    running_redis,
    source,
    wait_until,
)
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

# By the command that creates a key. A and B are keys, V is a digit, and T is a short or a long time.
USES = {
    "SET A V": """INCR A; APPEND A V; SETRANGE A 1 V; SETBIT A V 1; BITFIELD A INCRBY u8 0 V; INCRBYFLOAT A 0.5; GETDEL A;
        SET A V XX; SET A V XX KEEPTTL; SET A V XX PX T; SET A V GET; SETNX A V; GETSET A V; GETEX A PERSIST; GETEX A PX T;
        MSET A V B V; MSETNX A V B V; BITOP OR A A B; BITOP NOT A B; PSETEX A T V""",
    "RPUSH A V V": """LPUSHX A V; LPOP A 2; LMOVE A B LEFT RIGHT; RPOPLPUSH A B; LSET A 0 V; LMPOP 2 A B LEFT;
        SORT A STORE B; LTRIM A 1 -1""",
    "SADD A V 1": "SPOP A; SMOVE A B 1; SUNIONSTORE A A B; SINTERSTORE A B; SDIFFSTORE A A B; SUNIONSTORE A B",
    "ZADD A 1 V 2 V": """ZINCRBY A 1 V; ZUNIONSTORE A 2 A B; ZINTERSTORE A 1 B; ZDIFFSTORE A 2 A B; ZRANGESTORE A B 0 -1;
        ZMPOP 2 A B MIN""",
    "GEOADD A V V V": "GEOSEARCHSTORE A B FROMLONLAT 0 0 BYRADIUS 9000 km; GEORADIUS A 0 0 9000 km STORE B",
    "HSET A V V": "HINCRBY A V 1; HSETNX A V V; HDEL A V",
    "PFADD A V": "PFMERGE A B",
    "XADD A * f V": "XADD A NOMKSTREAM * f V; XGROUP CREATE A g 0 MKSTREAM; XREADGROUP GROUP g c STREAMS A >",
}
ANY_USE = "PEXPIRE A T; PEXPIRE A T GT; PERSIST A; RENAME A B; RENAMENX A B; COPY A B REPLACE; DEL A"
SHORT_MS = 700


def generated(rng):
    """Return keys, commands that create them, and commands that use them. Few commands share a key and hide an error."""
    keys, first, later = [], [], []
    for creation, own in USES.items():
        uses = f"{creation};{own};{ANY_USE}".split(";")
        for use in uses * 2:
            prefix = f"{rng.choice(['', 'shop:'])}{{{len(keys)}}}"
            keys += (pair := [prefix + "a", prefix + "b"])

            def filled(line, pair):
                values = {"A": pair[:1], "B": pair[1:], "T": [SHORT_MS, 900_000], "V": range(9)}
                return [rng.choice(values.get(word, [word])) for word in line.split()]

            for key in pair:
                lines = rng.choice([[], [creation], *[[creation, f"PEXPIRE A {SHORT_MS}"]] * 3])
                first += [filled(line, [key]) for line in lines]
            later += [filled(line, rng.sample(pair, 2)) for line in [use, *rng.choices(uses, k=rng.randrange(3))]]
    return keys, first, later


def send(server, commands):
    pipeline = server.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    pipeline.execute(raise_on_error=False)


@contextlib.contextmanager
def paused(process):
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def finish(process, status=0):
    process.send_signal(signal.SIGINT)
    said = process.stdout.read()
    assert process.wait() == status, said
    return said


def assert_equal(port, source, keys, shift_ms=0):
    found = content(port, keys)
    for key, (value, date_ms) in content(source, keys).items():
        assert found[key] == (value, date_ms if date_ms < 0 else pytest.approx(date_ms + shift_ms, abs=500)), key


@pytest.mark.parametrize("is_in_snapshot", [False, True])
@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_a_late_follower_copies_what_was_made_from_keys_that_have_expired_since(
    quorate, cluster, source, start_quorate, seed, is_in_snapshot
):
    keys, first, later = generated(random.Random(2 * seed + is_in_snapshot))
    with client(source) as theirs:
        # The source makes its snapshot when this delay ends, which is when the follower is paused.
        theirs.config_set("repl-diskless-sync-delay", 600 * is_in_snapshot)
        process = start_quorate("import", f"redis://127.0.0.1:{source}", "--follow", "--at", cluster.at)
        if is_in_snapshot:
            wait_until(lambda: b"wait_bgsave" in theirs.info("replication"))
        else:
            read_until(process, "caught up")
        with paused(process):
            lasting_ms = SHORT_MS + 1_000 * is_in_snapshot  # it looks for waiting replicas once a second
            send(theirs, [[lasting_ms if word == SHORT_MS else word for word in one] for one in first])
            theirs.config_set("repl-diskless-sync-delay", 0)
            wait_until(lambda: b"total_forks:0" not in theirs.info("stats"))
            send(theirs, later)
            time.sleep(lasting_ms / 1_000)
        if is_in_snapshot:
            read_until(process, "caught up")
        finish(process)
    assert_equal(cluster.port, source, keys)


@pytest.mark.parametrize("ahead_s", [-3_600, 3_600])
def test_keys_keep_their_remaining_time_if_the_clocks_differ(quorate, cluster, start_quorate, tmp_path, ahead_s):
    with contextlib.closing(FakeClocks()) as clocks, contextlib.ExitStack() as stack:
        clocks.set(1, ahead_s)
        with pytest.MonkeyPatch.context() as patch:
            for name, value in clocks.environment(1).items():
                patch.setenv(name, value)
            port = stack.enter_context(running_redis(tmp_path))
        theirs, url = stack.enter_context(client(port)), f"redis://127.0.0.1:{port}"
        send(theirs, [("SET", key, 1, "EX", 600) for key in ("a", "shop:a")])
        assert "keys keep their remaining time" in quorate("import", url)
        assert_equal(cluster.port, port, ["a", "shop:a"], -1_000 * ahead_s)
        process = start_quorate("import", url, "--follow", "--at", cluster.at)
        read_until(process, "caught up")
        send(theirs, map(str.split, ["INCR a", "EXPIRE shop:a 900", "SET b 1 EX 700", "COPY b c"]))
        finish(process)
        assert_equal(cluster.port, port, ["a", "shop:a", "b", "c"], -1_000 * ahead_s)
        process = start_quorate("import", url, "--follow", "--at", cluster.at)
        read_until(process, "caught up")
        clocks.set(1, ahead_s + 20)
        assert "a clock was set" in finish(process, status=1)


def lease_times(url, lease):
    found = etcd(url, "lease/timetolive", ID=lease)
    return int(found.get("grantedTTL", 0)), int(found.get("TTL", 0))


def test_leases_keep_their_time_and_locks_their_order_after_a_pause(quorate, cluster, start_quorate, tmp_path):
    with running_etcd(tmp_path) as url:
        wait_until(lambda: etcd(url, "lease/grant", ID=1, TTL=600))
        process = start_quorate("import", url, "--etcd", cluster.etcd, "--follow", "--prune")
        read_until(process, "caught up")
        etcd(url, "lease/grant", ID=2, TTL=4)
        etcd(url, "kv/put", key=b"lock/holder", lease=2)
        etcd(url, "kv/put", key=b"lock/waiter", lease=1)

        def has(keys):
            etcd(url, "lease/keepalive", ID=2)
            return list(etcd_keys(cluster.etcd)) == keys

        wait_until(lambda: has([b"lock/holder", b"lock/waiter"]))
        with paused(process):
            wait_until(lambda: has([b"lock/waiter"]))
        wait_until(lambda: has([b"lock/holder", b"lock/waiter"]))
        etcd(url, "lease/revoke", ID=2)
        finish(process)
        etcd(cluster.etcd, "lease/revoke", ID=1)
        quorate("import", url, "--etcd", cluster.etcd)
        before, found, after = lease_times(url, 1), lease_times(cluster.etcd, 1), lease_times(url, 1)
        assert after <= found <= (600, before[1] + 2) < (600, 599)
        # A holder that has moved to the target relies on its renewal there.
        etcd(cluster.etcd, "lease/keepalive", ID=1)
        quorate("import", url, "--etcd", cluster.etcd)
        assert lease_times(cluster.etcd, 1)[1] > lease_times(url, 1)[1] + 2


def test_a_file_has_the_end_of_each_lease(quorate, cluster, tmp_path):
    now_ms, file = int(1_000 * time.time()), tmp_path / "keys.jsonl"
    ends = {"a": {"expires_ms": now_ms + 300_000}, "b": {"expires_ms": now_ms - 1}, "c": {}}
    lines = [{"type": "etcd", "key": key, "value": "", "lease": key, "lease_ttl_s": 900, **ends[key]} for key in ends]
    file.write_text("\n".join(map(json.dumps, lines)))
    assert "1 have expired" in quorate("import", file, "--etcd", cluster.etcd, "--prune")
    quorate("export", file, "--etcd", cluster.etcd, "--replace")
    found = {one["key"]: one["expires_ms"] - now_ms for one in map(json.loads, file.read_text().splitlines()[1:-1])}
    assert found == pytest.approx({"a": 300_000, "c": 900_000}, abs=60_000)
