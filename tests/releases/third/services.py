"""Objects, wide rows, typed values, jobs, schedules, workflows and actors."""

import hashlib
import threading
import time
from datetime import datetime
from decimal import Decimal
from typing import Any

import quorate.sql
import quorate.sync
from quorate.services import Actor, Drop, Limit
from quorate.services import workflows as flows
from tests.releases.stored import BEHIND_S, LONG, PHASES, Checks, Site, wait_until
from tests.releases.third.common import PARCEL, TEXT, WAIT_S, Paid, Parcel, error_of, open_sql, pattern


def object_contents(p: str) -> dict[str, bytes]:
    video = pattern(p, 2_300_000)
    return {f"{p}/copy": video[: 1 << 20], f"{p}/empty": b"", f"{p}/thé/a": TEXT.encode(), f"{p}/video": video}


def write_objects(site: Site) -> None:
    p = site.phase
    for name in ("files", "spread"):
        bucket = site.db.objects(name)
        bucket.put(f"{p}/thé/a", b"replaced")
        for path, content in object_contents(p).items():
            bucket.put(path, content)
        bucket.put(f"{p}/deleted", object_contents(p)[f"{p}/copy"])
        bucket.delete(f"{p}/deleted")
    site.notes["modified"] = site.db.objects("files").info(f"{p}/video").modified_at.isoformat()
    site.db.put(f"{p}:parcel", PARCEL)
    rows = wide_rows(site)
    for number, text in enumerate("abc", 1):
        rows.put("org.é", {"html:body": text, "link:home": "/"}, time=number)


def wide_rows(site: Site) -> Any:
    return site.db.wide_rows(site.phase, keyspace="shop", families={"html": 2, "link": 1})


def check_objects(site: Site) -> Checks:
    p, contents = site.phase, object_contents(site.phase)
    for name in ("files", "spread"):
        bucket = site.db.objects(name, grace=1)
        listed = [(path, len(content), hashlib.sha256(content).hexdigest()) for path, content in contents.items()]
        yield f"{name}: list", [(one.name, one.size_bytes, one.sha256) for one in bucket.list(f"{p}/")], listed
        yield f"{name}: folders", bucket.page(f"{p}/", delimiter="/").folders, [f"{p}/thé/"]
        yield f"{name}: contents", {path: bucket.get(path) for path in contents} == contents, True
        yield f"{name}: deleted", error_of(bucket.get, f"{p}/deleted"), "FileNotFoundError"
        bucket.put(f"{p}/new", contents[f"{p}/copy"])
        bucket.delete(f"{p}/new")
    time.sleep(1.1)  # the grace time of "new", which shares a chunk with old objects
    for name in ("files", "spread"):
        bucket = site.db.objects(name)
        bucket.collect()
        found = bucket.get(f"{p}/video", 1_000_000, 1_100_000)
        yield f"{name}: after a collection", found, contents[f"{p}/video"][1_000_000:1_100_000]
    modified = site.db.objects("files").info(f"{p}/video").modified_at
    yield "time of an object", modified, datetime.fromisoformat(site.notes["modified"])
    yield "typed value", repr(site.db.get(f"{p}:parcel", Parcel)), repr(PARCEL)
    rows = wide_rows(site)
    yield "wide row", rows.get("org.é"), {"html:body": b"c", "link:home": b"/"}
    rows.put("org.é", {"html:body": "d"}, time=4)
    yield (
        "versions",
        [(one.time, one.value) for one in rows.scan("html", "org.", str, versions=5)],
        [(4, "d"), (3, "c")],
    )


def queue_of(site: Site, name: str, **options: object) -> Any:
    return site.db.queue(f"{site.phase}-{name}", keep_failed=LONG, keep_keys=LONG, keep_results=LONG, **options)


def large_text(p: str) -> str:
    return pattern(p, 1_100_000).decode()  # above the limit of payloads, so it is stored in chunks


def write_jobs(site: Site) -> None:
    p, notes = site.phase, site.notes
    queue = queue_of(site, "mail", attempts=2, backoff=(0.01, 0.01), limit=Limit(concurrency=1))

    def handle(job: Any) -> Parcel | str:
        if job.payload == "dropped":
            raise Drop("no such address")
        if job.payload == "failed":
            raise ValueError(TEXT)
        return PARCEL if job.payload == "parcel" else large_text(p)

    notes |= {name: queue.put(name, key=name) for name in ("dropped", "failed", "parcel", "large")}
    worker = queue.worker()(handle)
    wait_until(lambda: queue.counts().failed == queue.counts().done == 2)
    worker.stop()
    queue.put_many(range(100))  # in bundles
    queue.put("urgent", priority=5, group="ann")
    queue.put("turn 1", turn="ann")
    queue.put("turn 2", turn="ann", priority=9)
    queue.put(large_text(p))
    queue.cancel(queue.put("cancelled"))
    notes["delayed"] = queue.put("delayed", delay=LONG)
    notes["due"] = queue.job(notes["delayed"]).due_at.isoformat()
    with open_sql(site.db, "shop") as sql, sql:
        sql.execute(f"INSERT INTO {p}_areas VALUES (4, 60, 70)")
        queue.put_in(sql, "with a row", key="row")
    with site.db.transaction() as tx:  # a joint commit
        tx.put(f"shop:{p}:joint", 1)
        queue.put_in(tx, "with a key in ranges")


def check_jobs(site: Site) -> Checks:
    p, notes, queue = site.phase, site.notes, queue_of(site, "mail")
    counts = queue.counts()
    found = counts.ready, counts.delayed, counts.blocked, counts.failed, counts.done
    yield "ready, delayed, blocked, dead, done", found, (105, 1, 1, 2, 2)
    yield "result", repr(queue.result(notes["parcel"], Parcel, timeout=WAIT_S)), repr(PARCEL)
    yield "large result", queue.result(queue.id_of("large"), str, timeout=WAIT_S) == large_text(p), True
    dead = {job.payload: (job.attempts, job.error) for job in queue.failed()}
    yield "dropped", (dead["dropped"][0], "no such address" in dead["dropped"][1]), (1, True)
    yield "out of attempts", (dead["failed"][0], TEXT in dead["failed"][1]), (2, True)
    yield "result of a dead letter", error_of(queue.result, notes["failed"]), "JobFailed"
    yield "key of a job", queue.put("again", key="parcel"), notes["parcel"]
    early = datetime.fromisoformat(notes["due"]) - queue.job(notes["delayed"]).due_at
    yield f"delayed job, {early} early", 0 <= early.total_seconds() <= BEHIND_S, True
    yield "joint commit", site.db.get(f"shop:{p}:joint"), b"1"
    yield "retry, run now", (queue.retry(notes["dropped"]), queue.run_now(notes["delayed"])), (True, True)
    payloads: list[object] = []
    running = threading.Semaphore()

    @queue.worker(concurrency=8)  # it declares no limit, so the stored one applies
    def worker(job: Any) -> str:
        is_alone = running.acquire(blocking=False)
        payloads.append("large" if job.payload == large_text(p) else job.payload if is_alone else "not alone")
        time.sleep(0.002)
        running.release()
        return "sent"

    wait_until(lambda: len(payloads) >= 108 and queue.counts().done >= counts.done + 108)
    worker.stop()
    expected = ["urgent", *range(100), "turn 1", "turn 2", "large", "with a row", "with a key in ranges"]
    yield "jobs run in order", payloads[:-2], expected
    yield "the last jobs", sorted(map(str, payloads[-2:])), ["delayed", "dropped"]
    yield "new result", queue.result(queue.id_of("row"), str, timeout=WAIT_S), "sent"


def write_running_job(site: Site) -> None:
    """Leave a job running, for a process that is about to be killed."""
    if site.phase == "log":
        queue, has_started = queue_of(site, "slow"), threading.Event()
        site.notes["running"] = queue.put("interrupted")

        @queue.worker(lease=3)
        def worker(job: Any) -> None:
            job.tx.execute("INCR", "slow-jobs")
            has_started.set()
            time.sleep(3600)

        has_started.wait()


def check_running_job(site: Site) -> Checks:
    if site.phase == "log":
        queue = queue_of(site, "slow")
        worker = queue.worker()(lambda job: job.tx.execute("INCR", "slow-jobs") or job.payload)
        found = queue.result(site.notes["running"], timeout=WAIT_S), site.db.get("slow-jobs")
        worker.stop()
        yield "a job that was running", found, ("interrupted", b"1")


def write_schedules(site: Site) -> None:
    for name, when in ((f"{site.phase}-yearly", "0 3 1 1 *"), (f"{site.phase}-often", "2s")):
        schedule = site.db.every(when, name=name, timezone="Europe/Paris")(lambda: None)
        wait_until(lambda: site.db.queue(f"schedule.{name}").counts().delayed)  # noqa: B023
        schedule.stop()
    site.notes["stopped"] = time.time()


def check_schedules(site: Site) -> Checks:
    ticks: list[float] = []

    @site.db.every("2s", name=f"{site.phase}-often", timezone="Europe/Paris")
    def schedule(job: quorate.sync.SyncJob[datetime]) -> None:
        ticks.append(job.payload.timestamp())

    wait_until(lambda: ticks)
    schedule.stop()
    yield "the first missed tick runs", abs(ticks[0] - site.notes["stopped"]) <= 4 + BEHIND_S, True
    counts = site.db.queue(f"schedule.{site.phase}-yearly").counts()
    yield "yearly", (counts.ready + counts.delayed, site.db.unschedule(f"{site.phase}-yearly")), (1, True)


@flows.step
def count(key: str) -> int:
    tx = quorate.sync.current_step().tx
    number = int(tx.get(key) or 0) + 1
    tx.put(key, number)
    return number


def refund(key: str) -> None:
    quorate.sync.current_step().tx.execute("INCR", f"{key}:refunds")


@flows.step(undo=refund)
def charge(key: str) -> Parcel:
    quorate.sync.current_step().tx.execute("INCR", f"{key}:charges")
    return PARCEL


@flows.step
def render(key: str) -> str:
    return large_text(key)


@flows.workflow(keep=LONG)
async def deliver(key: str) -> int:
    return await count(f"{key}:deliveries")


@flows.workflow(keep=LONG, timeout=LONG)
async def order(key: str, is_large: bool = False) -> list[object]:
    items: list[str] = []
    flows.on_update("add", lambda item: items.append(item) or len(items))
    flows.answer("items", lambda: items)
    charging = charge(key)
    [delivered], parcel = await flows.parallel(deliver, [key]), await charging
    is_whole = not is_large or await render(key) == large_text(key)
    early = flows.patched("from-the-start")
    if (word := await flows.signal("approved", str, within=LONG)) == "no":
        raise flows.Undo("not approved")
    paid = await flows.signal("paid", Paid, within=LONG)
    return [repr(parcel) == repr(PARCEL), delivered, is_whole, early, word, str(paid.amount), items, await count(key)]


@flows.workflow(keep=LONG)
async def cycle(key: str, left: int) -> int:
    await count(key)
    if left:
        flows.continue_as_new(key, left - 1)
    await flows.signal("end")
    return await count(key)


MISTAKE = compile("not_defined", "shop.py", "eval")  # a paused run stores the name of the file
IS_REPAIRED = threading.Event()


@flows.workflow(keep=LONG)
async def fragile(key: str) -> list[int]:
    first = await count(key)
    if not IS_REPAIRED.is_set():
        eval(MISTAKE)
    return [first, await count(key)]


WORKFLOWS = (order, deliver, cycle, fragile)


def write_workflows(site: Site) -> None:
    db, p = site.db, site.phase
    worker = db.workflow_worker(*WORKFLOWS)
    ended, undone, cancelled = (db.start(order, f"{p}-{x}", id=f"{p}-{x}") for x in ("ended", "undone", "cancelled"))
    waiting = db.start(order, f"{p}-waiting", True, id=f"{p}-waiting")
    cycling, paused = db.start(cycle, f"{p}-cycle", 2, id=p), db.start(fragile, f"{p}-fragile", id=p)
    for run in (ended, waiting):
        run.update("add", TEXT)
        run.signal("paid", Paid(Decimal("1.10")))  # unread until the approval
    ended.signal("approved", "early")
    undone.signal("approved", "no")
    wait_until(lambda: [one.status() for one in (ended, undone, paused)] == ["succeeded", "failed", "paused"])
    for run, name in ((waiting, "approved"), (cancelled, "approved"), (cycling, "end")):
        wait_until(lambda: name in [step.name for step in run.steps()])  # noqa: B023
    wait_until(lambda: not any(db.queue(f"workflow.{name}").counts().running for name in ("order", "cycle")))
    worker.stop()
    site.notes["history"] = cancelled.export()


def check_workflows(site: Site) -> Checks:
    db, p = site.db, site.phase
    names = ("ended", "undone", "cancelled", "waiting")
    ended, undone, cancelled, waiting = (db.workflow_run(order, f"{p}-{name}") for name in names)
    cycling, paused = db.workflow_run(cycle, p), db.workflow_run(fragile, p)

    def effects(name: str) -> list[int]:
        return [int(db.get(f"{p}-{name}:{kind}") or 0) for kind in ("charges", "deliveries", "refunds")]

    yield "ended run", ended.result(timeout=WAIT_S), [True, 1, True, True, "early", "1.10", [TEXT], 1]
    yield "undone run", (error_of(undone.result), effects("undone")), ("Failed", [1, 1, 1])
    yield "states", [run.status() for run in (waiting, cycling, paused)], ["running", "running", "paused"]
    yield "why it is paused", "not_defined" in paused.info().error.message, True
    listed = sorted(run.address.id for run in db.workflow_runs(order, status="running"))
    yield "listing", [name for name in listed if name.startswith(p)], [f"{p}-cancelled", f"{p}-waiting"]
    yield "steps", {"charge", "render", "approved"} <= {step.name for step in waiting.steps()}, True
    yield "exported history", error_of(order.replay, site.notes["history"]), None
    IS_REPAIRED.set()
    worker = db.workflow_worker(*WORKFLOWS)
    yield "query", waiting.query("items"), [TEXT]
    yield "update", waiting.update("add", "milk"), 2
    waiting.signal("approved", "late")
    cycling.signal("end")
    cancelled.cancel()
    paused.resume()
    found = waiting.result(timeout=WAIT_S), effects("waiting")
    yield "waiting run finishes", found, ([True, 1, True, True, "late", "1.10", [TEXT, "milk"], 1], [1, 1, 0])
    yield "continued run finishes", cycling.result(timeout=WAIT_S), 4
    yield "paused run finishes", paused.result(timeout=WAIT_S), [1, 2]
    yield "cancelled run is undone", (error_of(cancelled.result), effects("cancelled")), ("Failed", [1, 1, 1])
    worker.stop()


class Cart(Actor):
    parcels: list[Parcel] = []  # noqa: RUF012

    async def add(self, parcel: Parcel) -> list[Parcel]:
        self.parcels.append(parcel)
        self.remind("abandoned", LONG)
        return self.parcels

    async def on_reminder(self, name: str) -> None:
        self.parcels.clear()


def add_to_cart(site: Site) -> object:
    with site.db.host_actors(Cart, host="127.0.0.1", port=site.port + 50, drain=0):
        return site.db.actor(Cart, site.phase).add(PARCEL)


def write_actors(site: Site) -> None:
    add_to_cart(site)


def check_actors(site: Site) -> Checks:
    yield "reminders", site.db.queue("actor-cart").counts().delayed >= len(PHASES), True
    yield "state of an actor", repr(add_to_cart(site)), repr([PARCEL, PARCEL])
