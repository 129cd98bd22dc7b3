"""The shop's site, workers and customers, beside the machines of a `Rig`."""

import collections
import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg

from quorate.lab.processes.children import die_with_parent
from tests.contract.drill.postgresql_rig import PATIENCE_S
from tests.contract.supervisor.rig import family, kill, wait_until

# The test has a network of its own.
SITE = "127.0.0.1:8000"
WSGI = "django.core.wsgi:get_wsgi_application()"
STOCK = 1_000_000
# The search for races takes two minutes of processor time, and shares its cores with other tests.
_RUN_S = 3 * PATIENCE_S
PLACED, DECLINED, FAILED = 201, 402, 500


class Call(NamedTuple):
    """A request or a task. The times are those of `time.monotonic`, which all processes share."""

    kind: str
    began: float
    ended: float
    has_failed: bool


@contextlib.contextmanager
def repeating(habits):
    """Repeat each action with its period in a thread. The pace does not depend on its time, unless that is longer."""

    def repeat(action, period_s):
        due = time.monotonic()
        while not is_over.wait(max(0, due - time.monotonic())):
            due = time.monotonic() + period_s
            action()

    is_over = threading.Event()
    threads = [threading.Thread(target=repeat, args=habit, daemon=True) for habit in habits]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
    for thread in threads:
        thread.join()


def start_cluster(rig):
    for machine in rig.machines.values():
        machine.edit('repository = ""', f'repository = "{rig.directory}/backups"\nlog_every = "2s"')
    rig.heal()


def wait_for_tested_backup(rig):
    def is_tested():
        return "with PostgreSQL; restore tested" in json.loads(rig.access().ask(b"STATUS"))["backups"]

    wait_until(is_tested, "a tested backup", PATIENCE_S)


class Shop:
    def __init__(self, rig, options=""):
        self.folder = shutil.copytree(Path(__file__).with_name("project"), rig.directory / "project")
        printed = rig.cli(f"quorate postgresql create shop {options}")
        self.url = printed.splitlines()[0]
        self.timed_url = re.search(r"postgresql://\S*connect_timeout[^\s'\"]*", printed)[0]
        password = (rig.directory / "password").read_text()
        broker = f"quorate://default:{password}@{rig.access().at}/shop?authority={rig.directory}/ca.pem"
        with (self.folder / "settings.py").open("a") as settings:
            settings.write(printed[printed.index("DATABASES") : printed.index("# SQLAlchemy")])
            settings.write(f"CELERY_BROKER_URL = {broker!r}\n")
        self._options = {"cwd": self.folder, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}}
        self._numbers = itertools.count()
        # The status of each request, by the reference of its order.
        self.answers = {}
        self._requests = []
        # By thread: when its request in progress began.
        self._open_requests = {}

    def stock_up(self):
        self.run("django migrate --run-syncdb")
        self.column(f"INSERT INTO shop_product VALUES (1, {STOCK}) RETURNING id")

    def cure_the_race(self):
        views = self.folder / "shop/views.py"
        views.write_text(views.read_text().replace("objects.get(", "objects.select_for_update().get(", 1))

    def run(self, line, status=0):
        command = [sys.executable, "-m", *line.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=_RUN_S, check=False, **self._options)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    @contextlib.contextmanager
    def _running(self, line):
        command = [sys.executable, "-m", *line.split()]
        with subprocess.Popen(command, preexec_fn=die_with_parent, **self._options) as process:
            try:
                yield
            finally:
                kill(family(psutil.Process(process.pid)))

    def worker(self):
        """Run Celery's worker, and kill it with its children at the end of the block."""
        return self._running("celery --quiet --app=shop worker --concurrency=2")

    def backlog(self):
        """Keep tasks waiting for the worker, which has run some before."""
        return self._running("backlog")

    @contextlib.contextmanager
    def customers(self, *, has_visitors=False):
        """Run the site with two buyers. Visitors also read pages, and start tasks outside of transactions."""
        habits = [(self._buy, 1 if has_visitors else 0.25)] * 2
        if has_visitors:
            habits += [(lambda: self._send("page", "GET", "/show/1"), 0.4)] * 2
            habits += [(lambda: self._send("start", "POST", "/count"), 2)]
        # The site ends first, so that no request keeps waiting.
        with contextlib.ExitStack() as visits, self._running(f"gunicorn --bind={SITE} --threads={len(habits)} {WSGI}"):
            visits.enter_context(repeating(habits))
            yield

    def crowd(self, client_count, period_s):
        """Send further requests: in each period, each client reads four pages and orders."""

        def visit():
            for _ in range(4):
                self._send("page", "GET", "/show/1")
            self._buy()

        return repeating([(visit, period_s)] * client_count)

    def _buy(self):
        number = next(self._numbers)
        form = f"reference={number}&card={'good' if number % 5 else 'declined'}"
        self.answers[str(number)] = self._send("order", "POST", "/buy/1", form)

    def _send(self, kind, method, path, form=None):
        status = FAILED
        began = self._open_requests[threading.current_thread()] = time.monotonic()
        site = http.client.HTTPConnection(SITE, timeout=PATIENCE_S)
        with contextlib.closing(site), contextlib.suppress(OSError, http.client.HTTPException):
            site.request(method, path, form, {"Content-Type": "application/x-www-form-urlencoded"})
            with site.getresponse() as response:
                status = response.status
        self._requests.append(Call(kind, began, time.monotonic(), status not in (200, PLACED, 202, DECLINED)))
        del self._open_requests[threading.current_thread()]
        return status

    def calls(self, since):
        """Return the requests and tasks that have ended after a time. Wait for the requests in progress."""
        now = time.monotonic()
        wait_until(lambda: min(self._open_requests.copy().values(), default=now) >= now, "requests", PATIENCE_S + 5)
        lines = map(str.split, (self.folder / "tasks.log").read_text().splitlines())
        tasks = [Call("task", float(began), float(ended), state == "FAILURE") for began, ended, state in lines]
        return [call for call in self._requests + tasks if call.ended > since]

    def answered(self, status):
        return {reference for reference, found in self.answers.copy().items() if found == status}

    def wait_for_orders(self):
        goal = len(self.answered(PLACED)) + 10
        wait_until(lambda: len(self.answered(PLACED)) >= goal, "further orders", PATIENCE_S)

    def column(self, statement):
        with psycopg.connect(self.url, connect_timeout=30) as sql:
            return [value for (value,) in sql.execute(statement)]

    def orders(self):
        return set(self.column("SELECT reference FROM shop_order"))

    def invoices(self):
        return collections.Counter(self.column("SELECT reference FROM shop_invoice"))

    def wait_for_invoices(self):
        placed = self.answered(PLACED)
        what = "the invoices of all orders so far"
        wait_until(lambda: placed <= self.invoices().keys(), what, PATIENCE_S, interval_s=0.5)
