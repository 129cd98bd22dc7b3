"""A site with django-tenants, a replica and Sentry, whose settings and hooks for Quorate are those of the manual."""

import contextlib
import os
import re
import shutil
import signal
from pathlib import Path

import httpx
import psycopg
import pytest

from quorate.base.runtime import free_address
from quorate.lab.demo.postgres import shop_postgres
from tests.contract.test_django import Project, wait_until
from tests.contract.tickets.sentry_endpoint import sentry_endpoint, summary_of

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

MANUAL = Path(__file__).parents[3] / "docs" / "django" / "tenants-and-databases.md"
TENANTS = ("bakery", "florist")
ADD_TENANTS = f"""from customers.models import *
for name in {TENANTS}:
    Domain.objects.create(domain=name, tenant=Customer.objects.create(schema_name=name))"""


class TenantSite(Project):
    def __init__(self, stack, folder, cluster):
        super().__init__(
            shutil.copytree(Path(__file__).with_name("tenant_site"), folder / "site"), "settings", "", folder
        )
        settings, hooks = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        settings = settings.replace("quorate://127.0.0.1:6380", cluster.url)
        (self.directory / "settings.py").write_text(f"from base_settings import *\n{settings}")
        (self.directory / "shop" / "context.py").write_text(hooks)
        self.primary, self.standby = (
            stack.enter_context(shop_postgres(folder / name, folder / f"{name}.log")) for name in ("primary", "standby")
        )
        self.primary.start("--fsync=off")
        wait_until(self.primary.is_ready)
        source = f"host={self.primary.host} user=postgres"
        self.standby.programs.run("pg_basebackup", "-d", source, "-D", self.standby.data, "-c", "fast", "-N", "-R")
        self.standby.start("--fsync=off")
        wait_until(self.standby.is_ready)
        dsn, self.events = stack.enter_context(sentry_endpoint())
        self.environment |= {"SENTRY_DSN": dsn, "SERVERS": f"{self.primary.host} {self.standby.host}"}
        self.address = free_address()

    def sql(self, statement):
        hosts = f"{self.primary.host},{self.standby.host}"
        with psycopg.connect(f"host={hosts} dbname=shop user=postgres", autocommit=True) as connection:
            return connection.execute(statement).fetchall()

    def get(self, tenant, path):
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(f"http://{self.address}{path}", headers={"Host": tenant}, timeout=60).status_code

    def order(self, name):
        for tenant in TENANTS:
            for number in range(4):
                wait_until(lambda: self.get(tenant, f"/order/{name}-{number}") == 200)  # noqa: B023
            assert self.get(tenant, "/order/refused?refuse") == 500

    def invoice_counts(self):
        query = "SELECT (SELECT count(*) FROM {0}.shop_invoice WHERE order_id = o.id) FROM {0}.shop_order o"
        return [count for tenant in TENANTS for (count,) in self.sql(query.format(tenant))]


def process_of(worker):
    return int(wait_until(lambda: re.findall(r"process (\d+) runs", worker.text()))[-1])


@pytest.mark.parametrize("more_tenant_apps", ["", "quorate.django"])
def test_its_tasks_run_once_in_their_tenant_through_kills_and_failovers(make_cluster, tmp_path, more_tenant_apps):
    pytest.importorskip("django_tenants")
    pytest.importorskip("sentry_sdk")
    cluster = make_cluster(3)
    cluster.start()
    with contextlib.ExitStack() as stack:
        site = TenantSite(stack, tmp_path, cluster)
        site.environment["MORE_TENANT_APPS"] = more_tenant_apps
        site.run("makemigrations", "customers", "shop")
        site.run("migrate_schemas")
        site.shell(ADD_TENANTS)
        assert "no issues" in site.run("check", "--database=default", "--database=replica")
        serve = ("django", "runserver", "--noreload", str(site.address))
        worker = stack.enter_context(site.start("django", "quorate_worker"))

        with site.start(*serve):
            site.order("killed worker")
            os.kill(process_of(worker), signal.SIGKILL)
            cluster.stop()
            site.order("killed site")
        cluster.start()
        stack.enter_context(site.start(*serve))
        site.order("killed leader")
        cluster.wait_for_leader().end(signal.SIGKILL)
        site.order("restarted replica")
        site.standby.kill()
        site.standby.start("--fsync=off")
        wait_until(lambda: site.sql("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"))
        site.order("failover")
        site.primary.kill()
        assert site.sql("SELECT pg_promote()") == [(True,)]
        site.order("afterwards")
        wait_until(lambda: all(site.invoice_counts()) or "state=FAILED" in worker.text())
        assert site.get("florist", "/fail") == 200
        of_tasks = lambda: [event for event in site.events if "quorate.work" in event["tags"]]  # noqa: E731
        wait_until(lambda: len(of_tasks()) >= 2)
        wait_until(lambda: not site.sql("SELECT 1 FROM quorate_tickets WHERE state = 'new'"))

        assert set(site.invoice_counts()) == {1}
        assert len(site.invoice_counts()) >= 40
        assert sorted(map(summary_of, of_tasks())) == [
            ("task shop.tasks.fail", "KeyError", None),
            ("task shop.tasks.outlast", "TimeoutError", "slow"),
        ]
        assert {(event["tags"]["site"], event["tags"]["tenant"]) for event in of_tasks()} == {("shop", "florist")}
        assert "invoicing" not in str([event["breadcrumbs"] for event in of_tasks()])


JOBS_STEPS_AND_EVENTS = """
import asyncio, os, quorate, sentry_sdk
from quorate.services import Drop, step, workflow

sentry_sdk.init(os.environ["SENTRY_DSN"])

def fail_as(user):
    if user:
        sentry_sdk.set_user({"id": user})
    raise Drop("never")

@step(attempts=1)
def pay(user: str) -> None:
    fail_as(user)

@workflow
async def settle(user: str) -> None:
    await pay(user)

async def main():
    async with quorate.open(":memory:") as db:
        queue, stream = db.queue("mail"), db.stream("orders", partitions=1)
        db.workflow_worker(settle)

        @queue.worker()
        async def send(job):
            fail_as(job.payload)

        @stream.consumer("books")
        async def book(event):
            fail_as(event.payload)

        for user in ("ann", ""):
            await queue.put(user)
            await stream.append(user)
            await db.start(settle, user)
        await asyncio.Event().wait()

asyncio.run(main())
"""


def test_jobs_steps_and_events_have_their_own_scopes(tmp_path):
    pytest.importorskip("sentry_sdk")
    (tmp_path / "program.py").write_text(JOBS_STEPS_AND_EVENTS)
    project = Project(tmp_path, "", "", tmp_path)
    with sentry_endpoint() as (project.environment["SENTRY_DSN"], events), project.start("program") as process:
        wait_until(lambda: len(events) >= 6 or process.poll() is not None)

    works = ("queue mail", "step pay", "the group 'books' of the stream 'orders'")
    assert {*map(summary_of, events)} == {(work, "Drop", user) for work in works for user in ("ann", None)}
