"""Commands of cluster format 4, jobs and workflows."""

import contextvars
import dataclasses
import itertools
import threading
import time
import uuid
from datetime import date, timedelta
from datetime import time as clock
from decimal import Decimal
from typing import Any

import quorate.sql
import quorate.sync
from quorate.services import workflows as flows
from tests.releases.fourth.common import NOON, WAIT_S, Site, error_of, number
from tests.releases.fourth.databases import open_typed, transact
from tests.releases.fourth.mappers import Size
from tests.releases.stored import LONG, PHASES, Checks, wait_until
from tests.releases.third.common import TEXT

# Cluster format 4: patches of sorted sets, long commands, the new results of scripts, and jobs that run again

MEMBER_COUNT = 17_000  # a set has patches above 16,384 members
COUNT = "for n = 1, 60000 do redis.call('INCR', KEYS[1]) end"  # too expensive for one piece
SCRIPT = """math.randomseed(7); local seen = {}
for key in pairs({tea = 1, milk = 2, sugar = 3, [10] = 4}) do seen[#seen + 1] = key end
redis.call('SET', KEYS[1], cjson.encode({math.random(1e6), seen, #{1, nil, 3}, string.format('%5.2f %q', 1 / 3, 'a')}))"""


def scattered(label: str, count: int) -> list[tuple[bytes, float]]:
    """Return new scores for old members, and new members between them."""
    picks = [number(label, n) for n in range(count)]
    return [(b"m%05d" % (n % MEMBER_COUNT) + b"x" * (n % 3 == 0), n % 67_993 / 4) for n in picks]


def add_scattered(db: Any, label: str, count: int) -> None:
    pairs = scattered(label, count)
    for start in range(0, count, 10):
        db.execute("ZADD", "board", *(word for member, score in pairs[start : start + 10] for word in (score, member)))


def board(*more: tuple[bytes, float]) -> list[tuple[bytes, float]]:
    scores = {b"m%05d" % n: float(n) for n in range(MEMBER_COUNT)}
    scores.update(itertools.chain(*(scattered(phase, 600) for phase in PHASES), more))
    return sorted(scores.items(), key=lambda pair: pair[::-1])


def write_long(site: Site) -> None:
    site.db.execute("EVAL", COUNT, 1, f"{site.phase}:long")


def check_long(site: Site) -> Checks:
    yield "long script", site.db.get(f"{site.phase}:long"), b"60000"


def write_commands(site: Site) -> None:
    db, p = site.db, site.phase
    for start in range(0, MEMBER_COUNT, 1000) if p == PHASES[0] else ():
        db.execute("ZADD", "board", *(word for n in range(start, start + 1000) for word in (n, b"m%05d" % n)))
    add_scattered(db, p, 600)
    db.execute("EVAL", SCRIPT, 1, f"{p}:script")
    site.notes["script"] = db.get(f"{p}:script").decode()


def check_commands(site: Site) -> Checks:
    db, p = site.db, site.phase
    yield "what a script has written", db.get(f"{p}:script").decode(), site.notes["script"]
    expected = board()
    if p == "log":
        add_scattered(db, "later", 600)
        removed = {member for member, _ in scattered(p, 50)}
        yield "ZREM", db.execute("ZREM", "board", *removed), len(removed)
        expected = [pair for pair in board(*scattered("later", 600)) if pair[0] not in removed]
    members = [member for member, _ in expected]
    yield "ZCARD", db.execute("ZCARD", "board"), len(members)
    yield "ZRANGE", db.execute("ZRANGE", "board", 0, -1), members
    yield "ZMSCORE", list(map(float, db.execute("ZMSCORE", "board", *members))), [score for _, score in expected]
    yield "ZRANK", [db.execute("ZRANK", "board", one) for one in members[::997]], list(range(0, len(members), 997))
    yield "ZCOUNT", db.execute("ZCOUNT", "board", 5000, 9000), sum(5000 <= score <= 9000 for _, score in expected)


def queue_of(site: Site) -> Any:
    return site.db.queue(f"{site.phase}-index", keep_keys=LONG, keep_results=LONG)


def write_jobs(site: Site) -> None:
    """Before the kill, leave a job running with an uncommitted row and a successor, and an open transaction."""
    queue, has_started = queue_of(site), threading.Event()
    sql = quorate.sql.open(site.db, name := f"jobs-{site.phase}", dialect="postgresql")
    transact(sql, "CREATE TABLE done (payload text PRIMARY KEY)")
    if site.phase == "log":
        queue.put("running", key="first")

        @queue.worker(lease=10, concurrency=1)
        def worker(job: Any) -> None:
            quorate.sql.open(job.tx, name, dialect="postgresql").execute("INSERT INTO done VALUES ('running')")
            has_started.set()
            time.sleep(3600)

        has_started.wait()
        queue.put("successor", key="first", again=True)
    queue.put("replaced", key="second", delay=LONG)
    site.notes["job"] = queue.put("replacement", key="second", delay=LONG, again=True)
    with sql:
        sql.execute("INSERT INTO done VALUES ('row')")
        queue.put_in(sql, "with a row")
    sql.execute("SELECT pg_advisory_lock(7)").fetchall()
    sql.execute("INSERT INTO done VALUES ('never committed')")
    LEFT_OPEN.append(sql) if site.phase == "log" else sql.close()


LEFT_OPEN: list[Any] = []


def check_jobs(site: Site) -> Checks:
    queue, name = queue_of(site), f"jobs-{site.phase}"
    expected = ["replacement", "row", *["running", "successor"] * (site.phase == "log"), "with a row"]
    queue.run_now(site.notes["job"])

    @queue.worker()
    def worker(job: Any) -> None:
        quorate.sql.open(job.tx, name, dialect="postgresql").execute("INSERT INTO done VALUES (?)", [job.payload])

    wait_until(lambda: queue.counts().done >= len(expected) - 1)
    worker.stop()
    with open_typed(site.db, name) as sql:
        yield "rows of jobs", [one for (one,) in transact(sql, "SELECT * FROM done ORDER BY 1")], expected
        yield "a dead holder's lock", error_of(transact, sql, "SELECT pg_advisory_lock(7)"), None
        yield "a dead writer's key", error_of(transact, sql, "INSERT INTO done VALUES ('never committed')"), None


# Workflows. A history now has digests of the code and of all arguments, which a later release must not misread.

TENANT: contextvars.ContextVar[str] = contextvars.ContextVar("tenant")


@dataclasses.dataclass
class Parcel:
    size: Size
    labels: frozenset[str]


def count(key: str) -> None:
    quorate.sync.current_step().tx.execute("INCR", key)


@flows.step
def pack(key: str, _value: object) -> str:
    count(f"{key}:packed")
    return TENANT.get()


def discard(key: str, _price: Decimal) -> None:
    count(f"{key}:discarded")


@flows.step(workers="gpu", undo=discard)
def render(key: str, price: Decimal) -> Decimal:
    count(f"{key}:rendered")
    return price * 2


@flows.workflow(keep=LONG, timeout=LONG)
async def ship(key: str) -> list[str]:
    TENANT.set("ann")
    times = [NOON, date(2026, 1, 1), clock(1, 2), timedelta(1)]
    for value in (Decimal("1.10"), times, {"b": 0.5, "a": (None, b"\0", TEXT)}, Parcel(Size.LARGE, frozenset("abc"))):
        await pack(key, value)
    price = await render(key, Decimal("1.25"))
    word = await flows.signal("paid", str, within=LONG)
    return [str(price), word, await pack(key, uuid.UUID(int=7))]


RUNS = ("waiting", "signalled", "cancelled", "sent", "new")


def write_workflows(site: Site) -> None:
    db, p = site.db, site.phase

    def start(name: str, step: str) -> Any:
        run = db.start(ship, f"{p}-{name}", id=f"{p}-{name}")
        wait_until(lambda: any(step in one.name for one in run.steps()))
        return run

    worker, gpu = db.workflow_worker(ship), db.workflow_worker(render)
    waiting, signalled, _ = (start(name, "paid") for name in RUNS[:3])
    gpu.stop()
    start("sent", "render")
    wait_until(lambda: not db.queue("workflow.ship").counts().running)
    worker.stop()
    site.notes["history"] = waiting.export()
    with open_typed(db, f"mixed-{p}") as sql, sql:
        sql.execute("INSERT INTO old VALUES (1)")
        signalled.signal_in(sql, "paid", "signalled")
        db.start_in(sql, ship, f"{p}-new", id=f"{p}-new")


def check_workflows(site: Site) -> Checks:
    db, p = site.db, site.phase
    yield "exported history", error_of(ship.replay, site.notes["history"]), None
    workers = db.workflow_worker(ship), db.workflow_worker(render)
    for name in RUNS:
        run = db.workflow_run(ship, f"{p}-{name}")
        if name == "cancelled":
            run.cancel()
            yield "cancelled run", error_of(run.result, timeout=WAIT_S), "Failed"
        else:
            if name != "signalled":
                run.signal("paid", name)
            yield f"{name} run", run.result(timeout=WAIT_S), ["2.50", name, "ann"]
        effects = [int(db.get(f"{p}-{name}:{kind}") or 0) for kind in ("packed", "rendered", "discarded")]
        yield f"effects of the {name} run", effects, [4, 1, 1] if name == "cancelled" else [5, 1, 0]
    for worker in workers:
        worker.stop()
