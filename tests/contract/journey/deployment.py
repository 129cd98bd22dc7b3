"""The shop's site, workers and customers, beside the machines of a `Rig`."""

import collections
import contextlib
import http.client
import itertools
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import psutil
import psycopg

from quorate.lab.processes.children import die_with_parent
from tests.contract.drill.postgresql_rig import PATIENCE_S
from tests.contract.supervisor.rig import family, kill, wait_until

# The test has a network of its own.
SITE = "127.0.0.1:8000"
STOCK = 1_000_000
PLACED, DECLINED, FAILED = 201, 402, 500


class Shop:
    def __init__(self, rig):
        self.folder = shutil.copytree(Path(__file__).with_name("project"), rig.directory / "project")
        printed = rig.cli("quorate postgresql create shop")
        self._url = printed.splitlines()[0]
        password = (rig.directory / "password").read_text()
        broker = f"quorate://default:{password}@{rig.access().at}/shop?authority={rig.directory}/ca.pem"
        with (self.folder / "settings.py").open("a") as settings:
            settings.write(printed[printed.index("DATABASES") : printed.index("# SQLAlchemy")])
            settings.write(f"CELERY_BROKER_URL = {broker!r}\n")
        self._options = {"cwd": self.folder, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}}
        self._numbers = itertools.count()
        # The status of each request, by the reference of its order.
        self.answers = {}

    def run(self, line, status=0):
        command = [sys.executable, "-m", *line.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False, **self._options)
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

    @contextlib.contextmanager
    def customers(self):
        def keep_buying():
            while not is_over.wait(0.2):
                self._buy(next(self._numbers))

        is_over = threading.Event()
        threads = [threading.Thread(target=keep_buying, daemon=True) for _ in range(2)]
        with self._running(f"gunicorn --bind={SITE} --threads=2 django.core.wsgi:get_wsgi_application()"):
            for thread in threads:
                thread.start()
            try:
                yield
            finally:
                is_over.set()
        for thread in threads:
            thread.join()

    def _buy(self, number):
        form = f"reference={number}&card={'good' if number % 5 else 'declined'}"
        status = FAILED
        site = http.client.HTTPConnection(SITE, timeout=PATIENCE_S)
        with contextlib.closing(site), contextlib.suppress(OSError, http.client.HTTPException):
            site.request("POST", "/buy/1", form, {"Content-Type": "application/x-www-form-urlencoded"})
            with site.getresponse() as response:
                status = response.status
        self.answers[str(number)] = status

    def answered(self, status):
        return {reference for reference, found in self.answers.copy().items() if found == status}

    def wait_for_orders(self):
        goal = len(self.answered(PLACED)) + 10
        wait_until(lambda: len(self.answered(PLACED)) >= goal, "further orders", PATIENCE_S)

    def column(self, statement):
        with psycopg.connect(self._url, connect_timeout=30) as sql:
            return [value for (value,) in sql.execute(statement)]

    def orders(self):
        return set(self.column("SELECT reference FROM shop_order"))

    def invoices(self):
        return collections.Counter(self.column("SELECT reference FROM shop_invoice"))

    def wait_for_invoices(self):
        placed = self.answered(PLACED)
        wait_until(lambda: placed <= self.invoices().keys(), "the invoices of all orders so far", PATIENCE_S)
