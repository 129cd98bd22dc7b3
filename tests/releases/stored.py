"""Store data of every kind with the installed Quorate, or check that the installed one still reads such data.

    python stored.py write DIR
    python stored.py verify DIR     # works on a copy; prints each failure, and the counts last; exit status 1 if any

Each kind is written twice: before a clean stop ("checkpoint"), and before a kill ("log"). Nothing expires before 2100.
It needs the extras sql and etcd. To record a release, run `write` with that release, and pack DIR as stored-NAME.tar.xz.
"""

import argparse
import base64
import contextlib
import dataclasses
import json
import logging
import multiprocessing
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest import mock

import redis

import quorate.sql
import quorate.sync
from quorate.services import Actor, Drop
from quorate.services import workflows as flows

QUORATE = (sys.executable, "-m", "quorate")
PHASES = ("checkpoint", "log")
SIZES = (3, 20_000)
EXPIRY_MS = 4_102_444_800_000
# How far this clock is behind the day when all data had been written; normally 0. A store takes that for a clock that
# was set back: keys and jobs keep their remaining time, so their dates become earlier by up to this much.
BEHIND_S = max(0.0, datetime(2026, 12, 28, tzinfo=UTC).timestamp() - time.time())
LONG = "36500d"
PASSWORD = "only-for-this-test"
SCRIPT = "return redis.call('GET', KEYS[1]) .. ' %s'"
INDEXES = {"by_age": {"field": "age", "kind": "global"}, "by_city": {"field": "city", "kind": "local"}}
KEYSPACES: dict[str, Any] = {
    "shop": {"placement": {"by": "range", "split_at": ["checkpoint:5", "log:5", "sql:"]}, "indexes": INDEXES},
    "carts": {"replication": {"by": "leaderless"}},
    "drafts": {"replication": {"by": "leaderless"}, "conflicts": "siblings"},
    "tickets": {"replication": {"by": "multi-leader"}},
}
Checks = Iterator[tuple[str, object, object]]
"""What was checked, what was found, and what was expected."""


@dataclasses.dataclass
class Site:
    """An open store, and the phase whose data is written or checked. The phase is the prefix of all names."""

    db: Any
    phase: str
    port: int
    notes: dict[str, Any]  # what the store chose
    is_restored: bool = False


class Cart(Actor):
    items: list[str] = []  # noqa: RUF012

    async def add(self, item: str) -> list[str]:
        self.items.append(item)
        self.remind("abandoned", LONG)
        return self.items

    async def on_reminder(self, name: str) -> None:
        self.items.clear()


@flows.step
def charge(key: str) -> int:
    tx = quorate.sync.current_step().tx
    count = int(tx.get(key) or 0) + 1
    tx.put(key, count)
    return count


@flows.workflow(keep=LONG)
async def order(key: str) -> list[object]:
    return [await charge(key), await flows.signal("approved", str), await charge(key)]


def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.05)


def values(p: str) -> Iterator[tuple[list[Any], list[Any], object]]:
    """Yield a command that writes, a command that reads, and the reply to the latter."""
    long_value = bytes(range(256)) * 4096
    yield ["SET", f"{p}:text", "é\0"], ["GET", f"{p}:text"], "é\0".encode()
    yield ["SET", p + "k" * 460, long_value], ["GET", p + "k" * 460], long_value
    yield ["INCRBY", f"{p}:count", 41], ["GET", f"{p}:count"], b"41"
    yield ["SETBIT", f"{p}:bits", 77, 1], ["BITPOS", f"{p}:bits", 1], 77
    yield ["PFADD", f"{p}:seen", *"abcde"], ["PFCOUNT", f"{p}:seen"], 5
    yield ["SET", f"{p}:ttl", 1, "PXAT", EXPIRY_MS], ["PEXPIRETIME", f"{p}:ttl"], EXPIRY_MS
    yield ["SET", f"{p}:expired", 1, "PX", 1], ["EXISTS", f"{p}:expired"], 0
    yield ["SET", f"{p}:deleted", 1], ["EXISTS", f"{p}:deleted"], 0
    yield ["DEL", f"{p}:deleted"], ["GET", f"{p}:deleted"], None
    for size in SIZES:
        key, items = f"{p}:{size}", [b"%d" % number for number in range(size)]
        pairs = [word for item in items for word in (item, item)]
        yield ["RPUSH", f"{key}:list", *items], ["LRANGE", f"{key}:list", 0, -1], items
        yield ["SADD", f"{key}:set", *items], ["SMISMEMBER", f"{key}:set", *items, "other"], [1] * size + [0]
        yield ["HSET", f"{key}:hash", *pairs], ["HMGET", f"{key}:hash", *items], items
        for half in (items[::2], items[1::2]):  # one ZADD of all is refused as too expensive
            scored = [word for item in half for word in (item, item)]
            yield ["ZADD", f"{key}:zset", *scored], ["ZMSCORE", f"{key}:zset", *half], [int(item) for item in half]
        yield ["PEXPIREAT", f"{key}:hash", EXPIRY_MS], ["PEXPIRETIME", f"{key}:hash"], EXPIRY_MS


def write_values(site: Site) -> None:
    for command, _, _ in values(site.phase):
        site.db.execute(*command)
    site.notes["version"] = site.db.put(f"{site.phase}:versioned", "one")


def check_values(site: Site) -> Checks:
    for _, command, expected in values(site.phase):
        yield f"{command[0]} {command[1][:30]}", site.db.execute(*command), expected
    yield "version", tuple(site.db.get_versioned(f"{site.phase}:versioned")), (b"one", site.notes["version"])


def write_streams(site: Site) -> None:
    append = "for n = ARGV[1] + 1, ARGV[2] + 0 do redis.call('XADD', KEYS[1], n .. '-0', 'n', n) end"
    for size in SIZES:
        key = f"{site.phase}:{size}:stream"
        for start in range(0, size, 2000):
            site.db.execute("EVAL", append, 1, key, start, min(start + 2000, size))
        site.db.execute("XGROUP", "CREATE", key, "readers", 0)
        site.db.execute("XREADGROUP", "GROUP", "readers", "ann", "COUNT", 2, "STREAMS", key, ">")
        site.db.execute("XACK", key, "readers", "1-0")
    events = site.db.stream(site.phase, keep=None)
    events.append(1, key="ann")
    consumer = events.consumer("billing")(lambda event: None)
    wait_until(lambda: events.counts("billing").handled)
    consumer.stop()
    events.append(2, key="ann")


def check_streams(site: Site) -> Checks:
    for size in SIZES:
        key = f"{site.phase}:{size}:stream"
        entries = [[b"%d-0" % n, [b"n", b"%d" % n]] for n in range(1, size + 1)]
        yield f"XRANGE {key}", site.db.execute("XRANGE", key, "-", "+"), entries
        pending = site.db.execute("XPENDING", key, "readers", "-", "+", 9)
        yield f"XPENDING {key}", [(one[0], one[1], one[3]) for one in pending], [(b"2-0", b"ann", 1)]
        site.db.execute("XREADGROUP", "GROUP", "readers", "bob", "COUNT", 1, "STREAMS", key, ">")
        yield f"XREADGROUP {key}", site.db.execute("XPENDING", key, "readers", "-", "+", 9, "bob")[0][0], b"3-0"
    events = site.db.stream(site.phase, keep=None)
    yield "events", [event.payload for event in events.read()], [1, 2]
    yield "consumer group", tuple(events.counts("billing")), (1, 1, 0)


def write_locks(site: Site) -> None:
    with site.db.lock(site.phase) as held:
        site.notes["released"] = held.fencing_token
    site.notes["held"] = site.db.execute("QUORATE.TAKE", f"{site.phase}:held", "ann", 86_400_000)


def check_locks(site: Site) -> Checks:
    with site.db.lock(site.phase, wait=False) as held:
        yield "fencing token grows", held.fencing_token > max(site.notes["released"], site.notes["held"]), True
    holders = [one[:2] for one in site.db.execute("QUORATE.HOLDERS", f"{site.phase}:held")]
    yield "holder", holders, [] if site.is_restored else [[b"ann", site.notes["held"]]]


def write_jobs(site: Site) -> None:
    def give_up(job: Any) -> None:
        raise Drop("no such address")

    queue = site.db.queue(site.phase, keep_failed=LONG, keep_keys=LONG)
    queue.put("dead")
    logging.disable()  # the worker logs this failure
    worker = queue.worker()(give_up)
    wait_until(lambda: queue.counts().failed)
    worker.stop()
    logging.disable(logging.NOTSET)
    site.notes["job"] = queue.put("second", key="once")
    queue.put("first", priority=5)
    queue.put("delayed", delay=LONG)
    schedule = site.db.every("0 3 1 1 *", name=site.phase, timezone="Europe/Paris")(lambda: None)
    wait_until(lambda: site.db.queue(f"schedule.{site.phase}").counts().delayed)
    schedule.stop()


def check_jobs(site: Site) -> Checks:
    queue = site.db.queue(site.phase, keep_failed=LONG, keep_keys=LONG)
    counts = queue.counts()
    yield "ready, delayed, dead", (counts.ready, counts.delayed, counts.failed), (2, 1, 1)
    yield "dead letter", [(job.payload, "no such address" in job.error) for job in queue.failed()], [("dead", True)]
    yield "key of a job", queue.put("again", key="once"), site.notes["job"]
    payloads: list[str] = []
    worker = queue.worker(concurrency=1)(lambda job: payloads.append(job.payload))
    wait_until(lambda: len(payloads) >= counts.ready)
    worker.stop()
    yield "jobs run", payloads, ["first", "second"]
    ticks = site.db.queue(f"schedule.{site.phase}").counts()
    yield "schedule", (ticks.ready + ticks.delayed, site.db.unschedule(site.phase)), (1, True)


def write_workflows(site: Site) -> None:
    worker = site.db.workflow_worker(order)
    ended, waiting = (site.db.start(order, name, id=name) for name in (f"{site.phase}-ended", f"{site.phase}-waiting"))
    ended.signal("approved", "early")
    ended.result()
    wait_until(lambda: len(waiting.steps()) == 2 and not site.db.queue("workflow.order").counts().running)
    worker.stop()


def check_workflows(site: Site) -> Checks:
    ended, waiting = (site.db.workflow_run(order, f"{site.phase}-{name}") for name in ("ended", "waiting"))
    yield "ended run", ended.result(), [1, "early", 2]
    yield "waiting run", (waiting.status(), site.db.get(f"{site.phase}-waiting")), ("running", b"1")
    worker = site.db.workflow_worker(order)
    waiting.signal("approved", "late")
    yield "finished run", (waiting.result(), site.db.get(f"{site.phase}-waiting")), ([1, "late", 2], b"2")
    worker.stop()


def add_to_cart(site: Site, item: str) -> object:
    with site.db.host_actors(Cart, host="127.0.0.1", port=site.port + 50, drain=0):
        return site.db.actor(Cart, site.phase).add(item)


def write_actors(site: Site) -> None:
    add_to_cart(site, "tea")


def check_actors(site: Site) -> Checks:
    yield "reminders", site.db.queue("actor-cart").counts().delayed >= len(PHASES), True
    yield "state", add_to_cart(site, "milk"), ["tea", "milk"]


def people(p: str) -> dict[bytes, bytes]:
    return {f"{p}:{n:03}".encode(): json.dumps({"age": n % 90, "city": f"c{n % 7}"}).encode() for n in range(1000)}


def write_ranges(site: Site) -> None:
    shop = site.db.ranges("shop")
    shop.run(lambda tx: [tx.put(key, value) for key, value in people(site.phase).items()])
    shop.put(f"ttl:{site.phase}", "x", ttl=EXPIRY_MS / 1000 - time.time())
    shop.put(f"deleted:{site.phase}", "x")
    shop.delete(f"deleted:{site.phase}")
    sql = quorate.sql.connect(shop, autocommit=True)
    sql.execute(f"CREATE TABLE {site.phase} (id INT PRIMARY KEY, name TEXT UNIQUE, price REAL, photo BLOB)")
    sql.execute(f"CREATE INDEX {site.phase}_price ON {site.phase} (price)")
    sql.execute(f"INSERT INTO {site.phase} VALUES (1, 'thé', 2.5, x'00ff'), (2, 'milk', -1, NULL)")
    wait_until(lambda: len(shop.ranges()) >= 4)


def check_ranges(site: Site) -> Checks:
    shop, expected, prefix = site.db.ranges("shop"), people(site.phase), f"{site.phase}:"
    yield "scan", dict(shop.scan(prefix)), expected
    yield "expiring, deleted", shop.get_many([f"ttl:{site.phase}", f"deleted:{site.phase}"]), [b"x", None]
    yield "several ranges", site.is_restored or len(shop.ranges()) >= 4, True
    for index, field, value in (("by_age", "age", 36), ("by_city", "city", "c3")):
        matches = {key: text for key, text in expected.items() if json.loads(text)[field] == value}
        yield f"index {index}", dict(shop.find(index, value, prefix=prefix)), matches
    sql = quorate.sql.connect(shop, autocommit=True)
    sql.execute(f"INSERT OR IGNORE INTO {site.phase} VALUES (3, 'milk', 9, NULL)")
    rows = [(1, "thé", 2.5, b"\0\xff"), (2, "milk", -1.0, None)]
    yield "table, unique column", sql.execute(f"SELECT * FROM {site.phase} ORDER BY id").fetchall(), rows
    query = f"SELECT id FROM {site.phase} WHERE price > 0"
    plan = str(sql.execute(f"EXPLAIN QUERY PLAN {query}").fetchall())
    yield "SQL index", (sql.execute(query).fetchall(), f"{site.phase}_price" in plan), ([(1,)], True)


def write_leaderless(site: Site) -> None:
    p, drafts = site.phase, site.db.keyspace("drafts")
    for keyspace in (site.db.keyspace("carts"), site.db.keyspace("tickets")):
        keyspace.put(f"{p}:text", "apples")
        keyspace.increment(f"{p}:count", 5)
        keyspace.add(f"{p}:set", "a", "b")
        keyspace.remove(f"{p}:set", "a")
        keyspace.set_fields(f"{p}:hash", {"city": "Bath"})
        keyspace.put(f"{p}:deleted", "x")
        keyspace.delete(f"{p}:deleted")
    drafts.put(p, "first")
    token = drafts.siblings(p).token
    for text in ("left", "right"):
        drafts.resolve(p, token, text)


def check_leaderless(site: Site) -> Checks:
    p = site.phase
    for name in ("carts", "tickets"):
        one = site.db.keyspace(name)
        found = one.get(f"{p}:text"), one.increment(f"{p}:count"), one.members(f"{p}:set"), one.fields(f"{p}:hash")
        yield name, (*found, one.get(f"{p}:deleted")), (b"apples", 6, [b"b"], {b"city": b"Bath"}, None)
    yield "siblings", sorted(site.db.keyspace("drafts").siblings(p).values), [b"left", b"right"]


def client(site: Site, user: str = "admin", database: int = 0) -> Any:
    return redis.Redis("127.0.0.1", site.port + 1, database, username=user, password=PASSWORD)


def write_server(site: Site) -> None:
    rules = ("on", f">{PASSWORD}", "+get", "+@connection", f"~{site.phase}:*")
    client(site).execute_command("ACL", "SETUSER", site.phase, *rules)
    client(site).script_load(SCRIPT % site.phase)
    client(site, database=7).set(site.phase, "seven")


def check_server(site: Site) -> Checks:
    admin, key = client(site), f"{site.phase}:count"
    yield "login", client(site, site.phase).get(key), b"41"
    calls = (("GET", key), ("GET", "other"), ("DEL", key))
    yield "permissions", [admin.acl_dryrun(site.phase, *call) == b"OK" for call in calls], [True, False, False]
    digest = admin.register_script(SCRIPT % site.phase).sha
    yield "script", admin.evalsha(digest, 1, key), f"41 {site.phase}".encode()
    yield "database 7", client(site, database=7).get(site.phase), b"seven"


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def etcd(site: Site, path: str, **body: object) -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{site.port + 31}/v3/{path}", json.dumps(body).encode()) as reply:
        return json.load(reply)


def write_etcd(site: Site) -> None:
    site.notes["lease"] = lease = int(etcd(site, "lease/grant", TTL=86_400)["ID"])
    for text in ("old", "new"):
        reply = etcd(site, "kv/put", key=encoded(site.phase), value=encoded(text), lease=lease)
        site.notes[text] = int(reply["header"]["revision"])


def check_etcd(site: Site) -> Checks:
    key, notes = encoded(site.phase), site.notes
    (found,) = etcd(site, "kv/range", key=key)["kvs"]
    numbers = [int(found[name]) for name in ("create_revision", "mod_revision", "version", "lease")]
    yield "key", (found["value"], numbers), (encoded("new"), [notes["old"], notes["new"], 2, notes["lease"]])
    if not site.is_restored:  # a restore compacts the history
        yield "history", etcd(site, "kv/range", key=key, revision=notes["old"])["kvs"][0]["value"], encoded("old")
    reply = etcd(site, "lease/revoke", ID=notes["lease"])
    yield "revision grows", int(reply["header"]["revision"]) > notes["new"], True
    yield "key ends with its lease", etcd(site, "kv/range", key=key).get("kvs"), None


Kinds = dict[Callable[[Site], None], Callable[[Site], Checks]]
EMBEDDED: Kinds = {
    write_values: check_values,
    write_streams: check_streams,
    write_locks: check_locks,
    write_jobs: check_jobs,
    write_workflows: check_workflows,
    write_actors: check_actors,
    write_ranges: check_ranges,
    write_leaderless: check_leaderless,
}
CLUSTER: Kinds = {write_server: check_server, **EMBEDDED, write_etcd: check_etcd}  # ACL SETUSER causes a checkpoint


@contextlib.contextmanager
def deadline(seconds: int) -> Iterator[None]:
    def expire(*_: object) -> None:
        raise TimeoutError(f"no result within {seconds} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


@contextlib.contextmanager
def checkpoints_of(phase: str) -> Iterator[None]:
    """In the phase "log", keep new processes from taking checkpoints, which would leave little for the log to restore."""
    if phase != "log":
        yield
        return
    with tempfile.TemporaryDirectory() as directory:
        program = "import quorate.server.checkpoints as c; c.Checkpoints._is_due = lambda *_: False"
        Path(directory, "sitecustomize.py").write_text(program)
        paths = filter(None, [directory, os.environ.get("PYTHONPATH")])
        with mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(paths)):
            yield


@contextlib.contextmanager
def left_unchanged(directory: Path) -> Iterator[None]:
    """Put a directory back after a block. Nodes that ran on a copy instead would fork their repository."""
    with tempfile.TemporaryDirectory() as scratch:
        copy = shutil.copytree(directory, Path(scratch) / "copy")
        yield
        shutil.rmtree(directory)
        shutil.move(copy, directory)


def toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(inner)}" for key, inner in value.items()) + " }"
    return json.dumps(value)


def write_configs(directory: Path, count: int, keyspaces: dict[str, Any] = KEYSPACES) -> None:
    """Write files that `quorate up` then uses. They hold no path, and take their ports from the environment."""
    directory.mkdir(parents=True)
    nodes, host = range(1, count + 1), "127.0.0.1:${env:STORED_PORTS}"
    for node in nodes:
        settings = {
            "node": node,
            "data": f"${{dir}}/node-{node}",
            "admin_password": PASSWORD,
            "listen": {name: f"{host}{tens}{node}" for tens, name in enumerate(("redis", "peer", "http", "etcd"))},
            "redis": {other: f"{host}0{other}" for other in nodes},
            "peers": {other: f"{host}1{other}" for other in nodes},
            "timing": {"election_timeout_ms": 1500, "request_timeout_ms": 30_000},
            "keyspaces": keyspaces,
        }
        (directory / f"node-{node}.toml").write_text("".join(f"{k} = {toml(v)}\n" for k, v in settings.items()))


@contextlib.contextmanager
def cluster(count: int, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run `quorate up` on the files in `directory`/data until the block ends."""
    command = [*QUORATE, "up", "--nodes", str(count), "--dir", str(directory / "data")]
    with (directory / "up.log").open("w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    try:
        wait_until(lambda: process.poll() is not None or " up;" in (directory / "up.log").read_text())
        if process.poll() is not None:
            raise RuntimeError(f"the cluster did not start: {(directory / 'up.log').read_text()[-300:]}")
        yield process
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(30)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def free_hundred() -> int:
    """Return the first of 100 ports of which those in use here are free, below the ports of clients."""
    for port in random.SystemRandom().sample(range(20_000, 32_000, 100), 120):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for offset in range(51):
                stack.enter_context(socket.create_server(("127.0.0.1", port + offset)))
            return port
    raise AssertionError("no ports are free")


def url_of(port: int, *nodes: int) -> str:
    return "quorate://" + ",".join(f"127.0.0.1:{port + node}" for node in nodes)


def run(*words: object) -> None:
    done = subprocess.run([*QUORATE, *map(str, words)], capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise RuntimeError(f"quorate {words[0]} {words[1]}: {(done.stdout + done.stderr)[-300:]}")


def fill(site: Site, kinds: Kinds, notes: Path) -> None:
    for write_kind in kinds:
        with deadline(90):
            write_kind(site)
    notes.write_text(json.dumps(site.notes))


def fill_embedded(root: Path, phase: str, port: int) -> None:
    with quorate.sync.open(root / "embedded", keyspaces=KEYSPACES) as db:
        fill(Site(db, phase, port, {}), EMBEDDED, root / f"embedded-{phase}.json")
        if phase == "log":
            os._exit(0)


def write(root: Path, port: int) -> int:
    root.mkdir(parents=True)
    write_configs(root / "cluster" / "data", 3)
    back_up = ("backup", "create", root / "backup", "--at", f"127.0.0.1:{port + 1}", "--admin-password", PASSWORD)
    for phase in PHASES:
        child = multiprocessing.get_context("spawn").Process(target=fill_embedded, args=(root, phase, port))
        child.start()
        child.join()
        if child.exitcode:
            return 1
        with cluster(3, root / "cluster") as process:
            with quorate.sync.connect(url_of(port, 1, 2, 3), timeout=60) as db:
                fill(Site(db, phase, port, {}), CLUSTER, root / f"cluster-{phase}.json")
            if phase == "log":
                os.killpg(process.pid, signal.SIGKILL)
            else:
                run(*back_up)
    with left_unchanged(root / "cluster"), cluster(3, root / "cluster"):  # a backup causes a checkpoint
        run(*back_up)
    for log in [*root.rglob("*.log"), *root.rglob("lock.mdb")]:  # logs name this machine's paths
        log.unlink()
    print(f"{len(CLUSTER)} kinds of data written by quorate {quorate.__version__}")
    return 0


@dataclasses.dataclass
class Verifier:
    root: Path
    port: int
    passed: int = 0
    failed: int = 0
    timeout_s: int = 80

    def fail(self, text: str) -> None:
        self.failed += 1
        print(f"FAILED {text}", flush=True)

    @contextlib.contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        try:
            yield
        except Exception as cause:
            self.fail(f"{name}: {cause!r:.500}")

    def check(self, name: str, db: Any, kinds: Iterable[Callable[[Site], Checks]]) -> None:
        for phase in PHASES:
            writer = "embedded" if name == "embedded" else "cluster"
            notes = json.loads((self.root / f"{writer}-{phase}.json").read_text())
            for check_kind in kinds:
                site = Site(db, phase, self.port, notes, name == "restored")
                self.count(f"{name}, {phase}, {check_kind.__name__}", check_kind(site))

    def count(self, name: str, checks: Iterable[tuple[str, object, object]]) -> None:
        with self.attempt(name), deadline(self.timeout_s):
            for what, found, expected in checks:
                if found == expected or (expected == EXPIRY_MS and 0 <= EXPIRY_MS - found <= 1000 * BEHIND_S):
                    self.passed += 1
                else:
                    self.fail(f"{name}, {what}: {difference(repr(found), repr(expected))}")

    def report(self) -> int:
        print(f"{self.passed} checks passed, {self.failed} failed")
        return 1 if self.failed else 0

    def check_all(self) -> None:
        with self.attempt("embedded"), quorate.sync.open(self.root / "embedded", keyspaces=KEYSPACES) as db:
            self.check("embedded", db, EMBEDDED.values())
        with self.attempt("cluster"), cluster(3, self.root / "cluster"):
            for node in (3, 2, 1):
                with quorate.sync.connect(url_of(self.port, node), timeout=40) as db:
                    self.check(f"node {node}", db, CLUSTER.values() if node == 1 else [check_values])
        restored = self.root / "restored"
        with self.attempt("restored"):
            write_configs(restored / "data", 1)
            config = restored / "data" / "node-1.toml"
            run("backup", "restore", self.root / "backup", "--release-jobs", "--config", config)
            with cluster(1, restored), quorate.sync.connect(url_of(self.port, 1), timeout=40) as db:
                self.check("restored", db, CLUSTER.values())


def difference(found: str, expected: str) -> str:
    """Show two texts from shortly before their first difference."""
    start = max(0, len(os.path.commonprefix([found, expected])) - 40)  # noqa: RUF071
    return f"{'…' * bool(start)}{found[start : start + 120]}, not {'…' * bool(start)}{expected[start : start + 120]}"


def verify(source: Path, port: int) -> int:
    with tempfile.TemporaryDirectory() as scratch:
        verifier = Verifier(Path(shutil.copytree(source, Path(scratch) / "copy")), port)
        verifier.check_all()
    return verifier.report()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("write", "verify"))
    parser.add_argument("directory", type=Path)
    parser.add_argument("--port", type=int, default=28300, help="first of 100 free ports; a multiple of 100")
    arguments = parser.parse_args()
    if arguments.port % 100:
        parser.error("--port must be a multiple of 100")
    os.environ["STORED_PORTS"] = str(arguments.port // 100)
    return (write if arguments.action == "write" else verify)(arguments.directory.resolve(), arguments.port)


if __name__ == "__main__":
    sys.exit(main())
