"""Runs a generated project, and compares its tasks with the orders that PostgreSQL has in the end.

Each committed task runs, no other does, and exactly-once rows are written once. A database without tickets may lose a
task, but only after a warning that names it.
"""

import contextlib
import json
import re
import sys
import time
from collections import Counter, defaultdict

from tests.contract.tickets.generator.projects import HARMFUL_RUN_COUNTS, WITHOUT_TICKETS
from tests.contract.tickets.generator.rig import CELERY_QUEUE, Rig
from tests.releases.trees import ROOT

LOST = "a committed task has not run"
LOST_SILENTLY = "a task without a ticket was lost without a warning"
ROLLED_BACK = "the task of a rolled-back block has run"
REPEATED = "a task has run again without a reason"
EXTRA_ATTEMPTS = "a task has had the attempts of another backend"
FAILED = "a task has failed for an outage"
CROSSED = "the task of another deployment has run"
DOUBLED = "exactly-once rows were written twice"
WITHOUT_CAUSE = "exactly-once rows have outlasted their order"
SHARED = "two processes have used one connection"
UNSETTLED = "tickets or jobs remain"
UNTRIED = "an order has not committed, although no fault was near"

# Each of these may repeat a task that is not exactly-once: its acknowledgement or its receipt is lost.
_REPEATING_FAULTS = ("kill a worker", "stop the cluster", "fail over and lose commits")
_HURRY = """UPDATE quorate_tickets SET due_at = now() WHERE id IN
    (SELECT id FROM quorate_tickets WHERE state = 'offered' FOR UPDATE SKIP LOCKED)"""


def run(project, folder, *, python=sys.executable, tree=ROOT, patience_s=120):
    """Return the examples of each kind of fault. The project runs on the source in a tree."""
    environment = {"PYTHONPATH": str(tree / "src"), "PYTHONDONTWRITEBYTECODE": ""}
    environment["PROJECT_OLD_RELEASE"] = "" if tree == ROOT else "yes"
    with contextlib.ExitStack() as stack:
        rig = Rig(stack, folder, project, python=python, environment=environment)
        rig.build()
        for step in project.steps:
            if project.has_short_tasks:
                rig.place_as_backlog(step.orders)
            else:
                rig.place(step.orders, is_preview=step.is_preview)
            time.sleep(step.delay_s)
            if step.fault:
                rig.strike(step.fault)
            rig.wait_for_producers()
            if rig.is_stuck:
                break
        deadline = time.monotonic() + patience_s
        while not (is_settled := _is_settled(rig)) and time.monotonic() < deadline:
            time.sleep(0.3)
        found = _judge(rig)
        if not is_settled:
            found[UNSETTLED] = [f"after {patience_s} s"]
        return dict(found)


def _is_settled(rig):
    """Return whether nothing but the schedule can run another task."""
    for alias, origin in rig.project.databases.items():
        if origin != "routed":
            rig.sql(_HURRY, alias)
            if rig.sql("SELECT 1 FROM quorate_tickets WHERE state IN ('new', 'offered')", alias):
                return False
    # While a database is down, nothing proves that the tickets of lost orders are gone. Their jobs wait for it.
    has_orphans = rig.project.has_dead_replica and any("lose commits" in step.fault for step in rig.project.steps)
    return has_orphans or not rig.has_jobs()


def _judge(rig):
    project = rig.project
    committed = {order for alias in project.databases for order in rig.sql("SELECT id FROM orders", alias)}
    effects = Counter(effect for alias in project.databases for effect in rig.sql("SELECT id FROM effects", alias))
    runs = Counter(tuple(json.loads(line)) for line in (rig.folder / "journal").read_text().splitlines())
    runs.update({("invoice", effect): count for effect, count in effects.items()})
    of_previews = {order.id for step in project.steps if step.is_preview for order in step.orders}
    run_count_max = 1 + sum(step.fault in _REPEATING_FAULTS for step in project.steps)
    log = rig.log.read_text()
    found = defaultdict(list)
    for order in project.orders + rig.extra_orders:
        for task in order.tasks:
            count = runs[task, order.id]
            kind = None
            if order.id in of_previews:
                kind = CROSSED if count else None
            elif order.ending.startswith("roll back"):
                kind = ROLLED_BACK if count else None
            elif order.id not in committed:  # a failover may have taken it after its tasks had run
                kind = WITHOUT_CAUSE if count and task == "invoice" else None
            elif count > HARMFUL_RUN_COUNTS.get(task, run_count_max):
                kind = EXTRA_ATTEMPTS if task == "charge" else REPEATED
            elif not count and project.databases[order.database] not in WITHOUT_TICKETS:
                kind = LOST
            elif not count and not re.search(rf"(?=.*tickets).*DATABASES\['{order.database}'\].*lose", log):
                kind = LOST_SILENTLY
            if kind:
                found[kind].append(f"{task} of {order}, {count} times")
    calm = [order for step in project.steps if not step.fault for order in step.orders if order.ending == "commit"]
    found[UNTRIED] = [order.id for order in calm if order.id not in committed]
    found[DOUBLED] = [effect for effect, count in effects.items() if count > 1]
    found[FAILED] = [which for what, which in runs if what == "failed"] + re.findall(r".*skips its tick.*", log)
    if not project.has_pool:  # PgBouncer lends one session to many
        sessions = Counter(what for what, _process in runs if what.startswith("session of"))
        found[SHARED] = [session for session, process_count in sessions.items() if process_count > 1]
    if project.framework.startswith("celery"):
        dead_letters = rig.db.queue(CELERY_QUEUE).failed()
        found[FAILED] += [job.error for job in dead_letters if job.payload["task"] not in HARMFUL_RUN_COUNTS]
    elif project.framework != "django":
        found[FAILED] += [job.error for name in ("invoice", "mail", "report") for job in rig.db.queue(name).failed()]
    return {kind: examples for kind, examples in found.items() if examples}
