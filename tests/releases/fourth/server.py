"""Quotas, replicas and the encrypted repository."""

import contextlib
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

import redis

from tests.releases.fourth.common import (
    QUOTAS,
    WAIT_S,
    Site,
    connect,
    error_of,
    run,
)
from tests.releases.fourth.databases import (
    open_typed,
    quoted,
    transact,
)
from tests.releases.fourth.services import (
    board,
)
from tests.releases.stored import (
    PASSWORD,
    PHASES,
    Checks,
    wait_until,
)
from tests.releases.third.common import TEXT, login

# Quotas. Each tenant has stored 60 % of its limit, so as much again must be refused, but not a little.


@contextlib.contextmanager
def tenants(site: Site) -> Iterator[dict[str, Callable[[str, int], object]]]:
    name = f"small-{site.phase}"
    with connect(site.port, name) as own, open_typed(site.db, name) as sql:
        transact(sql, "CREATE TABLE IF NOT EXISTS parts (data text)")
        yield {
            "database": lambda _, size: transact(sql, f"INSERT INTO parts VALUES (repeat('x', {size}))"),
            "bucket": lambda key, size: site.db.objects(name).put(key, key.encode().ljust(size)),
            "user": lambda key, size: own.put(f"{name}:{key}", b"x" * size),
        }


def write_quotas(site: Site) -> None:
    for name in QUOTAS["users"] if site.phase == PHASES[0] else ():  # a change of users causes a checkpoint
        rules = ("on", f">{PASSWORD}", "+@read", "+@write", "+@connection", f"~{name}:*")
        run("security", "users", "set", name, *rules, *login(site.port))
    with tenants(site) as writers:
        for write in writers.values():
            write("first", 600_000)


def check_quotas(site: Site) -> Checks:
    with tenants(site) as writers:
        for kind, write in writers.items():
            yield f"below the quota of a {kind}", error_of(write, "little", 100), None
            expected = "OperationalError" if kind == "database" else "DiskFull"
            yield f"above the quota of a {kind}", error_of(write, "second", 600_000), expected


def check_replicas(site: Site) -> Checks:
    """Read the copy of each node, which may have to apply its log first."""
    for node in (1, 2, 3) if site.phase == PHASES[0] else ():
        one = redis.Redis("127.0.0.1", site.port + node, username="admin", password=PASSWORD, socket_timeout=WAIT_S)
        wait_until(lambda: not error_of(lambda: len(one.execute_command("QUORATE.READ", "local", "GET", "log:end"))))  # noqa: B023
        found = one.execute_command("QUORATE.READ", "local", "ZRANGE", "board", 0, -1)
        yield f"node {node}", found, [member for member, _ in board()]


def check_repository(site: Site) -> Checks:
    root, key = site.root, ("--backup-key", site.root / "backup-key")
    yield "without the key", error_of(run, "backup", "verify", root / "backup"), "RuntimeError"
    yield "checksums", error_of(run, "backup", "verify", root / "backup", *key), None
    earlier = ("--database", "undo", "--to", "undone", "--before", site.notes["before the mistake"])
    run("backup", "copy", root / "backup", *earlier, *key, *login(site.port)[:2])
    run("backup", "decrypt", root / "undo.sealed", root / "undo.db", *key)
    run("sql", "imported", "--import", root / "undo.db", *login(site.port)[:2])
    for name, expected in {"undo": [], "undone": [(TEXT,)], "imported": [(TEXT,)]}.items():
        with open_typed(site.db, name) as sql:
            yield f"database {name}", transact(sql, "SELECT * FROM kept"), expected


def write_repository(site: Site) -> None:
    """Make a mistake while the first key is in use, and rotate that key."""
    key, at = site.root / "backup-key", login(site.port)[:2]
    with open_typed(site.db, "undo") as sql:
        wait_for_archive(site.port)
        transact(sql, "CREATE TABLE kept (name text UNIQUE)", f"INSERT INTO kept VALUES ({quoted(TEXT)})")
        run("sql", "undo", "--export", site.root / "undo.sealed", "--encrypt", "--backup-key", key, *at)
        site.notes["before the mistake"] = datetime.fromtimestamp(time.time(), UTC).isoformat()
        time.sleep(2)
        transact(sql, "DELETE FROM kept")
    wait_for_archive(site.port)
    run("backup", "key", key, "--rotate")


def wait_for_archive(port: int) -> None:
    now = f"{datetime.fromtimestamp(time.time(), UTC):%Y-%m-%dT%H:%M:%S}Z"
    while run("status", *login(port)[:2]).partition("restorable up to ")[2][:20] <= now:
        time.sleep(3)
