"""Celery's own workers run the projects in `project`, on a real node and a real PostgreSQL."""

import contextlib
import itertools
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
import redis

import quorate.sync
from tests.contract.conftest import RealCluster
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import Project, wait_until

NAMES = (f"shop{number}" for number in itertools.count())


class Shop(Project):
    """One deployment. `module` has its app."""

    def __init__(self, module, cluster, rows_url, logs):
        super().__init__(Path(__file__).with_name("project"), "settings", "", logs)
        self.module = module
        self.cluster = cluster
        self.name = next(NAMES)
        self.rows_url = rows_url
        self.url = f"{cluster.url}/{self.name}"
        self.environment |= {"BROKER": self.url, "ROWS": rows_url, "CALLS": str(logs / "calls"), "C_FORCE_ROOT": "1"}
        self.environment["RESULTS"] = f"redis://{cluster.nodes[1].redis}"
        if module != "shop":
            del self.environment["DJANGO_SETTINGS_MODULE"]
        (logs / "calls").touch()

    def python(self, *args, status=0):
        done = subprocess.run(
            [sys.executable, *args],
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=400,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def call(self, code):
        return self.python("-c", f"from {self.module} import *\n{code}").strip()

    def check(self, *cases):
        assert "\nOK" in self.python("-W", "ignore", "-m", "unittest", "--failfast", *cases)

    def worker(self, *options):
        return self.start("celery", "-A", self.module, "worker", "-c2", "--without-mingle", "-linfo", *options)

    def calls(self):
        return (self.logs / "calls").read_text().splitlines()

    def wait_for(self, *calls):
        wait_until(lambda: all(self.calls().count(call) >= calls.count(call) for call in calls))

    def notes(self):
        with psycopg.connect(self.rows_url) as sql:
            return [text for (text,) in sql.execute("SELECT text FROM notes ORDER BY text")]

    @contextlib.contextmanager
    def queue(self, name="celery"):
        with quorate.sync.connect(self.cluster.url) as db:
            yield db.queue(f"{self.name}:celery:{name}")

    def keys(self):
        return redis.Redis.from_url(self.environment["RESULTS"])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = RealCluster(tmp_path_factory.mktemp("node"), 1)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def make_shop(tmp_path):
    with new_database() as url:
        with psycopg.connect(url) as sql:
            sql.execute("CREATE TABLE notes (id serial PRIMARY KEY, text text)")

        def make(module, cluster):
            shop = Shop(module, cluster, url, tmp_path)
            if module == "shop":
                shop.run("migrate", "quorate")
            return shop

        yield make


@pytest.fixture
def shop(make_shop, node):
    return make_shop("shop", node)
