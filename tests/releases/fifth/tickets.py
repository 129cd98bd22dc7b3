"""Tickets and receipts. Each framework and phase has its own database, and its own names in the cluster."""

import contextlib
import dataclasses
import importlib
import json
import logging
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg

from quorate.lab.processes import program
from tests.releases.fifth.common import TEXT, WAIT_S, error_of, require, wait_until
from tests.releases.fifth.shop_files import PROJECT, SHOP_TABLES
from tests.releases.stored import PHASES, QUORATE, Checks, Verifier
from tests.releases.trees import ROOT

FRAMEWORKS = ("django", "alchemy")
SHOPS = [(framework, phase) for phase in PHASES for framework in FRAMEWORKS]
POSTGRESQL_OFFSET = 50
UNPRIVILEGED_ID = 65534  # PostgreSQL does not run as root
FAR = datetime(2100, 1, 1, tzinfo=UTC)
JOBS = ["finished", "unacknowledged", "its follower", "offered", "new", "later"]
RUNS = ["waiting", "unacknowledged", "offered", "signalled", "new"]
EVENTS = ["finished event", "unacknowledged event", "offered event", "new event 1", "new event 2"]
TURNS = ["offered turn", "new turn 1", "new turn 2", "new turn 3"]


@dataclasses.dataclass
class Shop:
    """The program of one framework, in a process of its own."""

    framework: str
    code: Any
    sql: Any
    notes: dict[str, str]  # the ids of tasks

    def put(self, tx: Any, name: str, far: datetime | None = None) -> None:
        self.notes[name] = self.code.put(tx, name, far)

    def start(self, tx: Any, name: str) -> None:
        self.code.client().start_in(tx, self.code.deliver, name, id=name)

    def run(self, name: str) -> Any:
        return self.code.client().workflow_run(self.code.deliver, name)

    def append(self, tx: Any, name: str) -> None:
        if self.framework == "alchemy":
            self.code.events.sync.append_in(tx, name, key="ann")

    def turn(self, tx: Any, name: str) -> None:
        if self.framework == "alchemy":
            self.code.put(tx, name, turn="ann")

    def value(self, query: str) -> Any:
        return self.sql.execute(query).fetchone()[0]

    def effects(self) -> list[str]:
        return [name for (name,) in self.sql.execute("SELECT name FROM effects ORDER BY id")]

    def new_count(self) -> int:
        return self.value("SELECT count(*) FROM quorate_tickets WHERE state = 'new'")

    def outcome(self, name: str) -> tuple[str, str]:
        """Return the state and the result of a task or job."""
        if self.framework == "django":
            result = self.code.invoice.get_result(self.notes[name])
            return str(result.status).lower(), str(result.return_value) if result.status == "SUCCESSFUL" else ""
        queue = self.code.invoices.sync
        if name == "failed":
            return "failed" if [one.payload for one in queue.failed()] == [name] else "unknown", ""
        if "delayed" in name:
            return "ready" if queue.job(queue.id_of(name)).state == "delayed" else "unknown", ""
        return "successful", queue.result(queue.id_of(name), str, timeout=30)

    @contextlib.contextmanager
    def worker(self, end: int) -> Iterator[None]:
        django, alchemy = [sys.executable, "-m", "django", "quorate_worker"], [*QUORATE, "worker", "alchemy_shop:app"]
        with open("worker.log", "a") as log:
            process = subprocess.Popen(
                django if self.framework == "django" else alchemy, stdout=log, stderr=log, start_new_session=True
            )
        try:
            yield
        finally:
            children = subprocess.run(
                ["pgrep", "-P", str(process.pid)], capture_output=True, text=True, check=False
            ).stdout
            for pid in [process.pid, *map(int, children.split() if end == signal.SIGKILL else ())]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, end)
            process.wait()


def migrate(shop: Shop) -> None:
    """Do what the manual asks of a project after an installation. Add here what a later release asks for."""
    if shop.framework == "django":
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
    else:
        shop.code.metadata.create_all(shop.code.engine)


def write_tickets(shop: Shop) -> None:
    """Leave work in each state that a running cluster knows."""
    migrate(shop)
    shop.sql.execute(SHOP_TABLES)
    shop.sql.execute("SELECT pg_advisory_lock(7)")  # a COMMIT with an "unacknowledged" effect waits for it
    is_django = shop.framework == "django"
    with shop.code.begin() as tx:
        for name in ("finished", "failed", "unacknowledged"):
            shop.put(tx, name)
        for name in ("waiting", "signalled", "cancelled", "unacknowledged"):
            shop.start(tx, name)
        shop.append(tx, EVENTS[0])
        shop.append(tx, EVENTS[1])
    held = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND query = 'COMMIT' AND wait_event = 'advisory'"
    with shop.worker(signal.SIGKILL):
        require(lambda: shop.value(held) == (2 if is_django else 3))
        for name in ("waiting", "signalled", "cancelled"):
            require(lambda: any("paid" in one.name for one in shop.run(name).steps()))  # noqa: B023
        require(lambda: (shop.outcome("finished")[0], shop.outcome("failed")[0]) == ("successful", "failed"))
    shop.sql.execute("SELECT pg_advisory_unlock(7)")  # so the dead worker's rows and receipts are committed
    require(lambda: sum(name.startswith("unacknowledged") for name in shop.effects()) == (2 if is_django else 3))
    shop.sql.execute("DROP FUNCTION hold CASCADE")
    with shop.code.begin() as tx:
        shop.put(tx, "offered")
        shop.put(tx, "offered delayed", FAR)
        shop.start(tx, "offered")
        shop.append(tx, EVENTS[2])
        shop.turn(tx, TURNS[0])
        if not is_django:
            shop.put(tx, "withdrawn", FAR)
    require(lambda: not shop.new_count())


def write_new_tickets(shop: Shop) -> None:
    """Leave work of which the cluster knows nothing, because it is down."""
    with shop.code.begin() as tx:
        shop.put(tx, "new")
        shop.put(tx, "new delayed", FAR)
        shop.start(tx, "new")
        shop.run("signalled").signal_in(tx, "paid", TEXT)
        if shop.framework == "alchemy":
            shop.code.invoices.sync.cancel_in(tx, "withdrawn")
    for event, turn in zip([*EVENTS[3:], ""], TURNS[1:], strict=True):
        with shop.code.begin() as tx:
            shop.turn(tx, turn)
            if event:
                shop.append(tx, event)
    assert shop.new_count() >= (4 if shop.framework == "django" else 10), shop.new_count()


def listed_tasks(shop: Shop) -> str:
    from django.contrib.auth.models import User
    from django.test import RequestFactory
    from django.urls import resolve

    request = RequestFactory().get(
        path := "/admin/quorate_work/job/", {"in": f"{shop.code.NAME}:default", "state": "successful"}
    )
    request.user = User(is_staff=True, is_superuser=True)
    response = resolve(path).func(request)
    return (response.render() if hasattr(response, "render") else response).content.decode()


def check_tickets(shop: Shop) -> Checks:
    migrate(shop)
    expected = JOBS + [text.format(name) for name in RUNS for text in ("{} run 1", "last step of {}")]
    expected += ["cancelled run 1", "cancelled run 1 undone", *(EVENTS + TURNS) * (shop.framework == "alchemy")]
    if shop.framework == "django":
        yield "the admin lists a finished task", shop.notes["finished"] in listed_tasks(shop), True
    with shop.worker(signal.SIGTERM):
        with shop.code.begin() as tx:
            shop.put(tx, "later")
        shop.run("cancelled").cancel()
        wait_until(lambda: "new run 1" in shop.effects(), WAIT_S)
        for name in set(RUNS) - {"signalled"}:
            yield f"a signal for the {name} run", error_of(shop.run(name).signal, "paid", TEXT), None
        wait_until(lambda: set(shop.effects()) >= set(expected), WAIT_S)
        for name in RUNS:
            found: list[object] = []
            error = error_of(lambda: found.extend(shop.run(name).result(timeout=30)))  # noqa: B023
            yield f"result of the {name} run", error or found, ["5.00", TEXT]
        yield "result of the cancelled run", error_of(shop.run("cancelled").result, timeout=30), "Failed"
        states = {name: ("successful", "9.00") for name in JOBS if name != "its follower"}
        states |= {"failed": ("failed", ""), "offered delayed": ("ready", ""), "new delayed": ("ready", "")}
        for name, state in states.items():
            wait_until(lambda: error_of(shop.outcome, name) or shop.outcome(name) == state, 30)  # noqa: B023
            yield f"outcome of {name!r}", error_of(shop.outcome, name) or shop.outcome(name), state
    effects = shop.effects()
    for name in expected:
        yield f"rows of {name!r}", effects.count(name), 1
    yield "other rows", set(effects) - set(expected), set()
    if shop.framework == "alchemy":
        for order in (EVENTS, TURNS):
            yield "order", [name for name in effects if name in order], order
        yield "events", [event.payload for event in shop.code.events.sync.read(str)], EVENTS
        yield "the cancelled job is gone", shop.code.invoices.sync.counts().delayed, 2


def shop_child() -> None:
    action, framework, notes_path = sys.argv[1:]
    if framework == "django":
        importlib.import_module("django").setup()
    logging.disable(logging.ERROR)
    name, notes = os.environ["STORED_NAME"], Path(notes_path)
    sql = psycopg.connect(f"postgresql://site@127.0.0.1:{os.environ['STORED_SERVER']}/{name}", autocommit=True)
    shop = Shop(
        framework,
        importlib.import_module(f"{framework}_shop"),
        sql,
        json.loads(notes.read_text()) if notes.exists() else {},
    )
    verifier = Verifier(Path(), 0, timeout_s=3 * WAIT_S)
    if action == "check_tickets":
        verifier.count(f"tickets, {name}", check_tickets(shop))
    else:
        globals()[action](shop)
        notes.write_text(json.dumps(shop.notes))
    Path("outcome").write_text(json.dumps([verifier.passed, verifier.failed]))
    os._exit(0)


def run_shop(action: Callable[[Shop], object], framework: str, phase: str, root: Path, port: int) -> list[int]:
    name = f"{framework}_{phase}"
    first = port + 40 * (action is write_new_tickets)  # no node listens there
    with tempfile.TemporaryDirectory() as project:
        for file, text in PROJECT.items():
            (Path(project) / file).write_text(text)
        variables = {
            "DJANGO_SETTINGS_MODULE": "settings",
            "PYTHONPATH": os.pathsep.join([project, str(ROOT), *filter(None, sys.path)]),
            "STORED_NAME": name,
            "STORED_SERVER": str(port + POSTGRESQL_OFFSET),
            "STORED_URL": "quorate://" + ",".join(f"127.0.0.1:{first + node}" for node in (1, 2, 3)),
        }
        words = [
            f"import {__name__}; {__name__}.shop_child()",
            action.__name__,
            framework,
            root / "postgresql" / f"{name}.json",
        ]
        done = subprocess.run(
            [sys.executable, "-c", *words], cwd=project, env=os.environ | variables, check=False, start_new_session=True
        )
        outcome = [0, 1] if done.returncode else json.loads((Path(project) / "outcome").read_text())
        if outcome[1] and (log := Path(project) / "worker.log").exists():
            print(f"the worker of {name}: …{log.read_text()[-600:]}", file=sys.stderr)
        done.check_returncode()
        return outcome


def postgresql_tool(name: str, *words: object, **options: Any) -> str:
    path = program(name, package="postgresql", more=sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True))
    return subprocess.run(
        [path, *map(str, words)], check=True, stdout=subprocess.PIPE, text=True, cwd="/", **options
    ).stdout


@contextlib.contextmanager
def postgresql(port: int) -> Iterator[str]:
    """Run PostgreSQL with an empty database for each shop, and yield its URL."""
    owner = {"user": UNPRIVILEGED_ID} if os.geteuid() == 0 else {}
    with tempfile.TemporaryDirectory() as data:
        if owner:
            shutil.chown(data, UNPRIVILEGED_ID)
        locale = ("--locale=C.UTF-8", "--locale-provider=icu", "--icu-locale=en-US")
        postgresql_tool("initdb", "-D", data, "-U", "site", "-A", "trust", "--no-sync", *locale, **owner)
        options = f"-p {port + POSTGRESQL_OFFSET} -h 127.0.0.1 -k '' -F"
        postgresql_tool("pg_ctl", "-D", data, "-l", f"{data}/log", "-o", options, "-w", "-t", WAIT_S, "start", **owner)
        try:
            url = f"postgresql://site@127.0.0.1:{port + POSTGRESQL_OFFSET}"
            postgresql_tool("psql", f"{url}/postgres", *(f"--command=CREATE DATABASE {f}_{p}" for f, p in SHOPS))
            yield url
        finally:
            postgresql_tool("pg_ctl", "-D", data, "-m", "immediate", "stop", **owner)
