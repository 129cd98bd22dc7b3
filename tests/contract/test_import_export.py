"""`quorate import` and `export`, DUMP and RESTORE, against a real Redis and a real etcd.

REDIS_SERVER names another server than the one on the PATH, such as a newer Redis or Valkey.
"""

import contextlib
import json
import os
import random
import signal
import subprocess
import threading
import time
import urllib.request
from base64 import b64decode, b64encode

import pytest
import redis
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from quorate.base.runtime import free_address, make_certificates
from quorate.lab.processes.programs import program
from quorate.sync import connect
from tests.contract.conftest import RealCluster, free_ports
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

KEYSPACES = """
[keyspaces.shop]
prefix = "shop:"
placement = { by = "range" }
[keyspaces.big]
database = 4
placement = { by = "range" }
[keyspaces.carts]
database = 5
replication = { by = "leaderless", replicas = 1 }
"""
LATER_MS = 4_000_000_000_000


def wait_until(is_so):
    deadline = time.monotonic() + 60
    while True:
        with contextlib.suppress(redis.ConnectionError, OSError):
            if is_so():
                return
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(0.02)


def client(port, db=0):
    found = redis.Redis(port=port, host="127.0.0.1", db=db, protocol=2, retry=None)
    found.response_callbacks.clear()
    return found


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def running_redis(directory, *options):
    (port,) = free_ports(1)
    binary = os.environ.get("REDIS_SERVER") or program("redis-server", package="redis-server")
    usual = ["--bind", "127.0.0.1", "--port", port, "--dir", directory, "--save", "", "--repl-diskless-sync-delay", 0]
    with running(binary, *usual, *options), client(port) as server:
        wait_until(server.ping)
        yield port


@pytest.fixture
def source(tmp_path):
    with running_redis(tmp_path) as port:
        yield port


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = RealCluster(tmp_path_factory.mktemp("target"), 1, extra=KEYSPACES)
    node, cluster.etcd = cluster.nodes[1], f"http://127.0.0.1:{free_ports(1)[0]}"
    cluster.port = int(node.redis.rpartition(":")[2])
    listen = f'group_count = 2\n[listen]\netcd = "{cluster.etcd.removeprefix("http://")}"'
    node.path.write_text(node.path.read_text().replace("[listen]", listen))
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def quorate(cluster, run_main, tmp_path):
    """Run a command against the cluster, which is empty at first."""

    def run(*args, status=0):
        done = run_main(*args, "--at", cluster.at)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    (tmp_path / "nothing.jsonl").write_text('{"type": "export", "version": 1}\n{"type": "end"}\n')
    run("import", tmp_path / "nothing.jsonl", "--prune")
    return run


def fill(port, db=0, prefix="", large_count=1_010):
    """Write every type in its small and its large encoding; return the keys."""
    numbers = [0, 127, 128, -1, -4096, 4096, 1 << 20, -(1 << 30), 1 << 40, "007", "x" * 63, ""]
    many = [f"member {number}" for number in range(large_count)]
    commands = [
        *(("SET", f"string {number}", value) for number, value in enumerate([*numbers, "ab" * 9_000, b"\xff\0"])),
        ("SET", "expiring", 1, "PXAT", LATER_MS),
        ("RPUSH", "list", *numbers, "y" * 200, "z" * 5_000),
        ("SADD", "intset", 1, -70_000),
        ("SADD", "set", *numbers),
        ("HSET", "hash", *numbers),
        ("ZADD", "zset", 1, "a", 0.1, "b", "-inf", "c", 1e300, 5),
        ("RPUSH", "large list", *many),
        ("PEXPIREAT", "large list", LATER_MS),
        ("SADD", "{large} set", *many),
        ("HSET", "large hash", *many, *(f"{one}!" for one in many)),
        ("ZADD", "large zset", *(part for number, one in enumerate(many) for part in (number / 7, one))),
        ("PFADD", "sparse", *many[:50]),
        ("PFADD", "dense", *range(3_000)),
    ]
    with client(port, db) as server, server.pipeline(transaction=False) as pipe:
        for name, key, *rest in commands:
            pipe.execute_command(name, prefix + key, *rest)
        pipe.execute_command("XGROUP", "CREATE", prefix + "empty stream", "g", "$", "MKSTREAM")
        for key, count in ((prefix + "stream", 9), (prefix + "large stream", large_count)):
            for number in range(1, count + 1):
                pipe.execute_command(
                    "XADD", key, f"{number}-{-number % 5}", "n", number, *(["f", "v" * 300] * (number == 4))
                )
            for group in ("g", "h"):
                pipe.execute_command("XGROUP", "CREATE", key, group, 0)
            pipe.execute_command("XREADGROUP", "GROUP", "g", "bob", "COUNT", 3, "STREAMS", key, ">")
            pipe.execute_command("XREADGROUP", "GROUP", "g", "ada", "COUNT", count - 4, "STREAMS", key, ">")
            pipe.execute_command("XCLAIM", key, "g", "ada", 0, "1-4", "RETRYCOUNT", 7, "TIME", 5_000)
            pipe.execute_command("XGROUP", "CREATECONSUMER", key, "h", "idle")
            pipe.execute_command("XDEL", key, "2-3")  # it stays pending
        pipe.execute()
    return [
        *dict.fromkeys(prefix + one[1] for one in commands),
        *(prefix + f"{one}stream" for one in ("", "large ", "empty ")),
    ]


def pairs(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def value_of(ask, key):
    """Read a key with plain commands, so that nothing of the import takes part in the comparison."""
    match ask("TYPE", key).decode():
        case "string":
            return ask("GET", key)
        case "list":
            return ask("LRANGE", key, 0, -1)
        case "set":
            return set(ask("SMEMBERS", key))
        case "hash":
            return pairs(ask("HGETALL", key))
        case "zset":
            return [(member, float(score)) for member, score in pairs(ask("ZRANGE", key, 0, -1, "WITHSCORES")).items()]
        case "stream":
            about = pairs(ask("XINFO", "STREAM", key, "FULL", "COUNT", 0))
            groups = [
                (
                    one[b"name"],
                    one[b"last-delivered-id"],
                    [(*row[:2], row[3]) for row in one[b"pending"]],
                    [row[1] for row in one[b"consumers"]],
                )
                for one in map(pairs, about[b"groups"])
            ]
            return [
                about[name] for name in (b"entries", b"last-generated-id", b"max-deleted-entry-id", b"entries-added")
            ], groups
    return None


def content(port, keys, db=0):
    with client(port, db) as server:
        return {
            key: (value_of(server.execute_command, key), server.execute_command("PEXPIRETIME", key)) for key in keys
        }


def test_all_types_go_in_and_out_unchanged(quorate, cluster, source, tmp_path):
    places = {
        0: fill(source) + fill(source, 0, "shop:", sized(quick=10, soak=5_000)),
        9: fill(source, 9, large_count=10),
    }
    wanted = {db: content(source, keys, db) for db, keys in places.items()}
    count = sum(map(len, places.values()))
    assert f"compared: {count} keys are equal" in quorate("import", f"redis://127.0.0.1:{source}")
    assert {db: content(cluster.port, keys, db) for db, keys in places.items()} == wanted
    assert "wrote 0 keys" in quorate("import", f"redis://127.0.0.1:{source}")
    (tmp_path / "back").mkdir()
    assert f"wrote {count} keys" in quorate("export", tmp_path / "back" / "dump.rdb")
    with running_redis(tmp_path / "back", "--sanitize-dump-payload", "yes") as port:
        assert {db: content(port, keys, db) for db, keys in places.items()} == wanted
        with client(port) as back, client(source) as first:
            backwards = ("XREVRANGE", "stream", "+", "-")
            assert back.execute_command(*backwards) == first.execute_command(*backwards)
    quorate("export", tmp_path / "keys.jsonl", "--etcd", cluster.etcd)
    quorate("import", tmp_path / "keys.jsonl", "--database", "9=4")
    assert content(cluster.port, places[9], 4) == wanted[9]


def test_one_node_of_a_redis_cluster_is_imported_only_on_request(quorate, cluster, tmp_path):
    with running_redis(tmp_path, "--cluster-enabled", "yes", "--cluster-port", str(free_address().port)) as port:
        url = f"redis://127.0.0.1:{port}"
        for options in ([], ["--one-shard", "--prune"]):
            assert "import each primary with --one-shard" in quorate("import", url, *options, status=2)
        assert "wrote 0 keys" in quorate("import", url, "--one-shard")


def test_dump_and_restore_exchange_payloads_with_redis(quorate, cluster, source):
    keys = fill(source, large_count=sized(quick=130, soak=3_000))
    wanted = content(source, keys)
    for db in (0, 4):
        with client(source) as theirs, client(cluster.port, db) as ours, client(source, 1) as back:
            for key, (_, expires_ms) in wanted.items():
                options = [max(0, expires_ms), theirs.execute_command("DUMP", key), "ABSTTL", "REPLACE"]
                ours.execute_command("RESTORE", key, *options)
                back.execute_command("RESTORE", key, options[0], ours.execute_command("DUMP", key), *options[2:])
        assert content(cluster.port, keys, db) == content(source, keys, 1) == wanted


def test_a_hyperloglog_knows_its_elements_after_the_import(quorate, cluster, source):
    with client(source) as theirs, client(cluster.port) as ours:
        theirs.pfadd("{h}sparse", *range(100))
        theirs.pfadd("{h}dense", *(f"a longer element {number}" for number in range(5_000)))
        quorate("import", f"redis://127.0.0.1:{source}")
        for line in (
            "PFADD {h}sparse 1 99",
            "PFADD {h}new 50 500",
            "PFMERGE {h}all {h}new {h}dense",
            "PFCOUNT {h}dense",
            "PFCOUNT {h}all {h}sparse",
        ):
            assert ours.execute_command(*line.split()) == theirs.execute_command(*line.split()), line


def test_the_prefix_of_a_keyspace_does_not_count_towards_the_length_of_a_key(quorate, cluster, tmp_path):
    with connect(cluster.url) as db, client(cluster.port) as ours, client(cluster.port, 5) as carts:
        db.ranges("shop").put("k" * 480, "v")
        ours.rpush(long := "shop:" + "l" * 480, *range(3_000))
        carts.set("c" * 600, "v")
        quorate("export", tmp_path / "all.jsonl", "--etcd", cluster.etcd)
        assert (ours.delete("shop:" + "k" * 480, long), carts.delete("c" * 600)) == (2, 1)
        quorate("import", tmp_path / "all.jsonl", "--etcd", cluster.etcd)
        assert (db.ranges("shop").get("k" * 480), ours.llen(long), carts.get("c" * 600)) == (b"v", 3_000, b"v")
        with pytest.raises(redis.ResponseError, match="480 bytes"):
            ours.set(long + "l", 1)


def test_what_is_not_copied_is_named_and_other_data_stays(quorate, cluster, source):
    url = f"redis://127.0.0.1:{source}"
    with client(source) as theirs, client(cluster.port) as ours, client(source, 5) as carts:
        theirs.mset({"same": 1, "other": 1, "lasting": 1, "k" * 481: 1, "quorate:job": 1})
        theirs.rpush("long", *range(1_001))
        theirs.setrange("huge", 20 << 20, "x")
        carts.rpush("list", 1)
        carts.hset("fits", "f", "v")
        theirs.execute_command("FUNCTION", "LOAD", "#!lua name=one\nredis.register_function('f', function() end)")
        for key, value in (("same", 1), ("other", 2), ("only here", 1)):
            ours.set(key, value)
        ours.set("lasting", 1, ex=1_000)
        ours.rpush("long", *range(1_000), "x")
        said = quorate("import", url, status=1)
        for part in (
            "'other': the target has other data",
            "'lasting'",
            "'long'",
            "'huge': value is larger",
            "480 bytes",
            "'quorate:job'",
            "database 5, key 'list'",
            "functions",
            "incomplete: 8 ",
            "also has 1 keys",
        ):
            assert part in said
        assert [ours.get("other"), ours.lindex("long", -1), ours.get("only here")] == [b"2", b"x", b"1"]
        theirs.delete("huge")
        assert "incomplete: 4 " in quorate("import", url, "--replace", "--prune", status=1)
        assert [ours.get("other"), ours.lindex("long", -1), ours.get("only here"), ours.ttl("lasting")] == [
            b"1",
            b"1000",
            None,
            -1,
        ]
        assert content(cluster.port, ["fits"], 5) == content(source, ["fits"], 5)


def test_a_user_who_may_not_replicate_imports_over_tls(quorate, cluster, tmp_path):
    make_certificates(tmp_path, ["server", "me"])
    (secure,) = free_ports(1)
    options = [
        "--tls-port",
        secure,
        "--tls-cert-file",
        "server.pem",
        "--tls-key-file",
        "server.key",
        "--tls-ca-cert-file",
        "ca.pem",
    ]
    login = [
        "--source-authority",
        tmp_path / "ca.pem",
        "--source-certificate",
        tmp_path / "me.pem",
        "--source-key",
        tmp_path / "me.key",
    ]
    with running_redis(tmp_path, *options) as port, client(port) as server:
        server.execute_command("ACL", "SETUSER", "ada", "on", ">p@ss", "~*", "+@all", "-psync")
        keys = fill(port, 2, large_count=10)
        said = quorate("import", f"rediss://ada:wrong@127.0.0.1:{secure}", *login, status=3)
        assert "WRONGPASS" in said and "wrong@" not in said
        assert "not a snapshot" in quorate("import", f"rediss://ada:p%40ss@127.0.0.1:{secure}", *login)
        found, wanted = content(cluster.port, keys, 2), content(port, keys, 2)
    assert all(found[key][0] == value and abs(found[key][1] - ms) < 1_000 for key, (value, ms) in wanted.items())


def test_a_user_of_one_prefix_imports_but_cannot_prune(source, run_main, tmp_path):
    rules = "on >words +@read +@write +@connection +@transaction ~app:* ~shop:*"
    (directory := tmp_path / "target").mkdir()
    cluster = RealCluster(directory, 1, extra=KEYSPACES + f'[access.users]\nada = "{rules}"\n')
    command = ["import", f"redis://127.0.0.1:{source}", "--at", cluster.at, "--user", "ada", "--password", "words"]
    count = sum(len(fill(source, prefix=prefix)) for prefix in ("app:", "shop:"))
    try:
        cluster.start()
        done = run_main(*command, "--prune")
        assert done.returncode and "--prune needs a user who may list all keys; nothing was written" in done.stderr
        done = run_main(*command)
        assert done.returncode == 0, done.stdout + done.stderr
        assert f"wrote {count} keys" in done.stdout and "may not list all keys" in done.stdout
    finally:
        cluster.stop()


def read_until(process, text):
    said = ""
    while text not in said:
        said += (line := process.stdout.readline())
        assert line, said
    return said


CHANGES = """
    SET gone 1; FLUSHDB; INCR n; RPUSH q a b c; LMOVE q shop:q LEFT LEFT; RPUSH shop:q d; INCR n; MSET a 1 shop:a 2; DEL a n;
    SADD s 1 2 3; SPOP s; SUNIONSTORE shop:s s; SADD s 9; PFADD h 1 2; RENAME q r; RPUSH r e; COPY r c DB 3; SET m 1; MOVE m 3;
    SET t 1 EX 1000; EXPIRE t 2000; HSET e f v; EXPIRE e 1000; HSET e g v; XADD x * f v; XGROUP CREATE x g 0;
    XREADGROUP GROUP g c STREAMS x >; XADD x MAXLEN 1 * f w; INCRBYFLOAT f 0.1; SET mine theirs; DEL mine
"""


def test_following_applies_changes_until_the_switch(quorate, cluster, source, start_quorate):
    with client(source) as theirs, client(cluster.port) as ours:
        theirs.set("before", 1)
        ours.set("mine", "ours")
        process = start_quorate("import", f"redis://127.0.0.1:{source}", "--follow", "--at", cluster.at)
        read_until(process, "caught up")
        for number, line in enumerate(CHANGES.split(";")):
            theirs.execute_command(*line.split())
            if number == 9:
                theirs.execute_command("CLIENT", "KILL", "TYPE", "replica")
        # The target loses a key just before the source extends its life, as when it expires there first.
        theirs.pipeline().hset("session", "a", 1).expire("session", 1_000).execute()
        wait_until(lambda: ours.ttl("session") > 0)
        ours.delete("session")
        theirs.pipeline().hset("session", "b", 2).expire("session", 2_000).execute()
        process.send_signal(signal.SIGINT)
        said = process.stdout.read()
        assert process.wait() == 0, said
        assert "key 'mine': the target has other data" in said and ours.get("mine") == b"ours"
    for db, keys in {0: "before gone n q shop:q a shop:a s shop:s h r m t e x f session", 3: "c m"}.items():
        found, wanted = content(cluster.port, keys.split(), db), content(source, keys.split(), db)
        assert {key: (value, round((found[key][1] - ms) / 1_000)) for key, (value, ms) in wanted.items()} == {
            key: (value, 0) for key, (value, _) in found.items()
        }


BUSY = """
    INCR Nn; APPEND Nn 1; RPUSH Nl V; LPOP Nl; LMOVE Nl Ml LEFT RIGHT; RENAME Nl Ml; SADD Ns V; SPOP Ns; SMOVE Ns Ms V;
    SUNIONSTORE Ns Ms Ns; HINCRBY Nh V 1; PEXPIRE Nh 30; PERSIST Nh; PEXPIRE Nl 900000; ZINCRBY Nz 0.1 V; PFADD Np V;
    XADD Nx MAXLEN 5 * f V; XGROUP CREATE Nx g 0; XREADGROUP GROUP g V COUNT 1 STREAMS Nx >; XAUTOCLAIM Nx g V 0 0; DEL Nx Ml
"""


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_following_keeps_up_with_a_source_that_is_written_during_the_copy(
    quorate, cluster, source, start_quorate, seed
):
    rng, stop, prefixes = random.Random(seed), threading.Event(), ["a:", "b:", "c:", "shop:a:", "shop:b:"]

    def write():
        with client(source) as theirs:
            while not stop.wait(0.001):
                names = {"N": rng.choice(prefixes), "M": rng.choice(prefixes)}
                name, *words = rng.choice(BUSY.split(";")).split()
                words = [
                    names[one[0]] + one[1] if one[1:].islower() else rng.randrange(9) if one == "V" else one
                    for one in words
                ]
                with contextlib.suppress(redis.ResponseError):
                    theirs.execute_command(name, *words)

    (writer := threading.Thread(target=write)).start()
    try:
        process = start_quorate("import", f"redis://127.0.0.1:{source}", "--follow", "--at", cluster.at)
        read_until(process, "caught up")
        time.sleep(3)
    finally:
        stop.set()
        writer.join()
    time.sleep(0.3)  # the short expiry times pass
    process.send_signal(signal.SIGINT)
    said = process.stdout.read()
    assert process.wait() == 0, said
    keys = [prefix + kind for prefix in prefixes for kind in "nlshzpx"]
    assert content(cluster.port, keys) == content(source, keys)


def etcd(url, path, token="", **body):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.addheaders = [("Authorization", token)] if token else []
    with opener.open(
        f"{url}/v3/{path}", json.dumps(body, default=lambda data: b64encode(data).decode()).encode()
    ) as reply:
        return json.load(reply)


def etcd_keys(url):
    found = etcd(url, "kv/range", key=b"\0", range_end=b"\0", sort_target="CREATE").get("kvs", [])
    return {b64decode(one["key"]): (one.get("value"), one.get("lease")) for one in found}


@contextlib.contextmanager
def running_etcd(directory, *options, secure_url=None):
    url, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = f"{url},{secure_url}" if secure_url else url
    with running(
        *(program("etcd", package="etcd-server"), "--data-dir", directory / "etcd", *options),
        *("--listen-client-urls", urls, "--advertise-client-urls", urls, "--initial-cluster", f"default={peer}"),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
    ):
        yield url


def test_keys_and_leases_of_etcd_go_in_and_out(quorate, cluster, start_quorate, tmp_path):
    with running_etcd(tmp_path) as url:
        wait_until(lambda: etcd(url, "lease/grant", ID=1 << 62, TTL=600))
        etcd(url, "kv/txn", success=[{"request_put": {"key": b"k\xff%d" % n, "value": b"v" * n}} for n in range(120)])
        for key in (b"lock/z", b"lock/a", b"mine"):
            etcd(url, "kv/put", key=key, lease=1 << 62)
        assert "give --etcd" not in quorate("export", tmp_path / "unused.jsonl")
        etcd(cluster.etcd, "kv/put", key=b"mine", value=b"ours")
        said = quorate("import", url, "--etcd", cluster.etcd, status=1)
        assert "'mine': the target has other data" in said and "122 keys of etcd are equal" in said
        assert list(etcd_keys(cluster.etcd))[-2:] == [b"lock/z", b"lock/a"]
        assert etcd(cluster.etcd, "lease/timetolive", ID=1 << 62)["grantedTTL"] == "600"
        process = start_quorate("import", url.replace("http", "etcd"), "--etcd", cluster.etcd, "--follow", "--replace")
        read_until(process, "caught up")
        etcd(url, "lease/grant", ID=7, TTL=600)
        etcd(url, "kv/put", key=b"later", value=b"1", lease=7)
        etcd(url, "lease/revoke", ID=1 << 62)
        process.send_signal(signal.SIGTERM)
        said = process.stdout.read()
        assert process.wait() == 0, said
        assert etcd_keys(cluster.etcd) == (wanted := etcd_keys(url))
    assert "give --etcd" in quorate("export", tmp_path / "without.jsonl", status=1)
    quorate("export", tmp_path / "keys.jsonl", "--etcd", cluster.etcd)
    etcd(cluster.etcd, "lease/revoke", ID=7)
    etcd(cluster.etcd, "kv/deleterange", key=b"\0", range_end=b"\0")
    quorate("import", tmp_path / "keys.jsonl", "--etcd", cluster.etcd)
    assert etcd_keys(cluster.etcd) == wanted


def without_common_name(directory, name):
    old = x509.load_pem_x509_certificate((directory / f"{name}.pem").read_bytes())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, name)])
    times = old.not_valid_before_utc, old.not_valid_after_utc
    builder = x509.CertificateBuilder(old.issuer, subject, old.public_key(), 1, *times, list(old.extensions))
    new = builder.sign(serialization.load_pem_private_key((directory / "ca.key").read_bytes(), None), hashes.SHA256())
    (directory / "nameless.pem").write_bytes(new.public_bytes(serialization.Encoding.PEM))
    return directory / "nameless.pem"


@pytest.mark.parametrize("needs_certificate", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_user_of_etcd_imports_and_follows_over_tls(quorate, cluster, start_quorate, tmp_path, needs_certificate):
    make_certificates(tmp_path, ["server", "me"])
    address, authority = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "ca.pem"
    options = ["--cert-file", tmp_path / "server.pem", "--key-file", tmp_path / "server.key", "--bcrypt-cost", 4]
    options += ["--client-cert-auth", "--trusted-ca-file", authority] * needs_certificate
    source, target = f"etcds://ada:p%40ss@{address}", ["--etcd", cluster.etcd, "--replace", "--prune"]
    tls = ["--source-authority", authority]
    with running_etcd(tmp_path, *options, secure_url=f"https://{address}") as url:
        wait_until(lambda: etcd(url, "lease/grant", ID=9, TTL=600))
        etcd(url, "kv/put", key=b"leased", value=b"1", lease=9)
        for name, key, end in (("root", b"a", b"b"), ("ada", b"\0", b"\0"), ("bob", b"a", b"b")):
            etcd(url, "auth/user/add", name=name, password="p@ss")
            etcd(url, "auth/role/add", name=name)
            etcd(url, "auth/role/grant", name=name, perm={"permType": "READ", "key": key, "range_end": end})
            etcd(url, "auth/user/grant", user=name, role=name)
        etcd(url, "auth/enable")
        if needs_certificate:
            tls += ["--source-key", tmp_path / "me.key", "--source-certificate"]
            assert "without a common name" in quorate("import", source, *target, *tls, tmp_path / "me.pem", status=3)
            tls.append(without_common_name(tmp_path, "me"))
        # With certificates, a client without a login gets the name in the certificate of etcd's gateway.
        anonymous = "denied" if needs_certificate else "name is empty"
        for login, text in [("", anonymous), ("ada:x@", "authentication failed"), ("bob:p%40ss@", "denied")]:
            assert text in quorate("import", f"etcds://{login}{address}", *target, *tls, status=3)
        assert "certificate verify failed" in quorate("import", source, *target, status=3)
        assert "if it needs TLS" in quorate("import", source.replace("etcds", "etcd"), *target, status=3)
        process = start_quorate("import", source, *target, *tls, "--follow")
        read_until(process, "caught up")
        token = etcd(url, "auth/authenticate", name="root", password="p@ss")["token"]
        etcd(url, "kv/put", token=token, key=b"later", value=b"2")
        process.send_signal(signal.SIGTERM)
        said = process.stdout.read()
        assert process.wait() == 0, said
    assert etcd_keys(cluster.etcd) == {b"leased": ("MQ==", "9"), b"later": ("Mg==", None)}
