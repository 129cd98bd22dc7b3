"""Moves into ranges, older kinds of data in a new layout, users, and the copies of each node."""

import base64
import json
import time
import urllib.request
from typing import Any

import redis

import quorate.sql
import quorate.sync
from tests.releases.stored import EXPIRY_MS, PASSWORD, PHASES, Checks, Site, run
from tests.releases.third.common import TEXT, WAIT_S, error_of, login, open_sql, pattern
from tests.releases.third.databases import VALUES
from tests.releases.third.pages import PLACES, elements

# Moves into ranges. The prefix "later" is declared, and moves only when it is checked.


def fill_prefix(db: Any, name: str) -> None:
    db.run(lambda tx: [tx.put(f"moved-{name}:{n:03}", n) for n in range(200)])
    db.execute("SET", f"moved-{name}:ttl", 1, "PXAT", EXPIRY_MS)
    db.execute("HSET", f"moved-{name}:x:hash", *(word for n in range(600) for word in (n, n)))
    db.execute("XADD", f"moved-{name}:x:stream", "1-1", "n", 1)


def write_moves(site: Site) -> None:
    db, p = site.db, site.phase
    fill_prefix(db, p)
    with open_sql(db, "moved") as sql, sql:
        sql.execute("CREATE TABLE IF NOT EXISTS notes (phase TEXT, body TEXT)")
        sql.execute("INSERT INTO notes VALUES (?, ?)", [p, TEXT])
    if p == PHASES[0]:
        fill_prefix(db, "later")
    for name in (p, "tables"):
        assert quorate.sync.move_keys(db, name).state == "done"
    db.put(f"moved-{p}:000", "changed")
    db.delete(f"moved-{p}:199")


def check_moves(site: Site) -> Checks:
    db, p = site.db, site.phase
    expected = {b"%03d" % n: b"%d" % n for n in range(200)}
    if p == PHASES[0]:
        yield "before its move", db.get("moved-later:007"), b"7"
        yield "a move after opening", quorate.sync.move_keys(db, "later").state, "done"
        yield "after its move", dict(db.ranges("later").scan(end="t")), expected
    expected = {key: value for key, value in (expected | {b"000": b"changed"}).items() if key != b"199"}
    yield "in ranges", dict(db.ranges(p).scan(end="t")), expected
    yield "by the old names", db.get_many([f"moved-{p}:{n}" for n in ("000", "007", "199")]), [b"changed", b"7", None]
    yield "expiry", db.execute("PEXPIRETIME", f"moved-{p}:ttl"), EXPIRY_MS
    yield "hash", dict(db.execute("HGETALL", f"moved-{p}:x:hash")), {b"%d" % n: b"%d" % n for n in range(600)}
    yield "stream", db.execute("XRANGE", f"moved-{p}:x:stream", "-", "+"), [[b"1-1", [b"n", b"1"]]]
    yield "write", (db.increment(f"moved-{p}:007"), db.ranges(p).get("007")), (8, b"8")
    with open_sql(db, "moved") as sql:
        with sql:
            sql.execute("UPDATE notes SET body = body || '!' WHERE phase = ?", [p])
        yield "database", sql.execute("SELECT body FROM notes WHERE phase = ?", [p]).fetchall(), [(TEXT + "!",)]


# Older kinds, which the files of this release hold in another layout


def write_older(site: Site) -> None:
    db, p = site.db, site.phase
    site.notes["version"] = db.put(f"{p}:versioned", "v" * 200)
    with db.lock(p) as held:
        site.notes["token"] = held.fencing_token
    db.keyspace("carts").put(p, TEXT * 20)
    db.keyspace("carts").increment(f"{p}:count", 5)
    db.ranges("shop").put(f"{p}:ada", '{"age": 36}')
    sql = quorate.sql.connect(db.ranges("shop"), autocommit=True)
    sql.execute(f"CREATE TABLE {p} (id INT PRIMARY KEY, name TEXT UNIQUE, price REAL)")
    sql.execute(f"INSERT INTO {p} VALUES (1, ?, 2.5)", [TEXT * 40])  # a long entry of an index


def check_older(site: Site) -> Checks:
    db, p, carts = site.db, site.phase, site.db.keyspace("carts")
    yield "version", tuple(db.get_versioned(f"{p}:versioned")), (b"v" * 200, site.notes["version"])
    with db.lock(p, wait=False) as held:
        yield "fencing token grows", held.fencing_token > site.notes["token"], True
    yield "leaderless", (carts.get(p), carts.increment(f"{p}:count")), (TEXT.encode() * 20, 6)
    yield "index", dict(db.ranges("shop").find("by_age", 36, prefix=p)), {f"{p}:ada".encode(): b'{"age": 36}'}
    sql = quorate.sql.connect(db.ranges("shop"), autocommit=True)
    sql.execute(f"INSERT OR IGNORE INTO {p} VALUES (2, ?, 1)", [TEXT * 40])
    yield (
        "table in ranges",
        sql.execute(f"SELECT id, price FROM {p} WHERE name = ?", [TEXT * 40]).fetchall(),
        [(1, 2.5)],
    )


def client(site: Site, user: str = "admin", node: int = 1) -> Any:
    return redis.Redis("127.0.0.1", site.port + node, username=user, password=PASSWORD)


def etcd(site: Site, path: str, **texts: str) -> Any:
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in texts.items()})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{site.port + 31}/v3/{path}", body.encode()) as reply:
        return json.load(reply)


def write_server(site: Site) -> None:
    grants = ("+@read", "+@write", "+@connection", "+@transaction", "database=shop", "bucket=files")
    run("users", "set", site.phase, "on", f">{PASSWORD}", *grants, *login(site.port))
    client(site).config_set(f"maxmemory-db{PHASES.index(site.phase) + 1}", 5_000_000)
    site.notes["revision"] = etcd(site, "kv/put", key=site.phase, value=TEXT)["header"]["revision"]


def check_server(site: Site) -> Checks:
    p = site.phase
    with quorate.sync.connect(f"quorate://127.0.0.1:{site.port + 1}", user=p, password=PASSWORD, timeout=WAIT_S) as db:
        with open_sql(db, "shop") as sql:
            yield "granted database", sql.execute(f"SELECT count(*) FROM {p}_values").fetchall(), [(len(VALUES) + 1,)]
        yield "granted bucket", db.objects("files").get(f"{p}/thé/a"), TEXT.encode()
        yield "other keys", error_of(db.get, f"{p}:parcel"), "Denied"
    if not site.is_restored:  # a restored cluster needs the limit in its configuration
        name = f"maxmemory-db{PHASES.index(p) + 1}"
        yield "limit of a cache", client(site).config_get(name), {name: "5000000"}
    (found,) = etcd(site, "kv/range", key=p)["kvs"]
    yield "etcd", (base64.b64decode(found["value"]).decode(), found["mod_revision"]), (TEXT, site.notes["revision"])


def check_replicas(site: Site) -> Checks:
    """Read the copy of each node, which may have to apply its log first."""
    for node in (1, 2, 3):
        one, ends_at = client(site, node=node), time.monotonic() + WAIT_S / 2
        for prefix, size in PLACES.items():
            key = prefix + site.phase
            for command, expected in (
                (("ZRANGE", f"{key}:zset", 0, -1), elements(size)[2]),
                (("GET", f"{key}:long"), pattern(key, 2_200_000)),
            ):
                while (found := one.execute_command("QUORATE.READ", "local", *command)) != expected:
                    if time.monotonic() > ends_at:
                        break
                    time.sleep(0.1)
                yield f"node {node}: {command[1]}", found, expected
