"""Causes each incident, waits for its alert in a real Prometheus, runs the runbook's commands, and waits for recovery.

The rules are the shipped ones, with shorter times. An incident is a generator: it causes the problem, yields a pattern
for the output of the commands, and continues at the manual step.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

import httpx
import pytest
import redis
import sqlalchemy as sa

import quorate.sql
import quorate.sync
from quorate.base.runtime import free_address
from quorate.lab.processes.programs import program
from quorate.services import tickets
from quorate.services.workflows import Undo, step, workflow
from quorate.sqlalchemy import connection_of, ticket_tables, use_tickets
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.long, pytest.mark.real]

ROOT = Path(__file__).parents[3]
SECTIONS = dict(
    part.split("\n", 1) for part in (ROOT / "docs/operations/runbook.md").read_text().split("\n## Quorate")[1:]
)
STEPS = {name: text.split("```")[1].splitlines()[1:] for name, text in SECTIONS.items() if "```" in text}
SHORTER = {r"for: \w+": "for: 0s", r"\[15m\]": "[20s]", r"\[\d+[mhd]\]": "[6s]", r"86400\)": "1)", "> 10000": "> 20"}
SHORTER |= {r"> (26|9 \* 24) \* 3600": "> 30", " offset 9d": "", "offset 1h": "offset 6s", r"\[7d:5m\]": "[6s:1s]"}
# tests/contract/supervisor/test_monitoring.py has those of a real PostgreSQL.
STEPS = {name: lines for name, lines in STEPS.items() if not name.startswith("Postgresql")}
# They report a problem with status 1.
CHECKS = ("quorate status", "quorate cluster reload")


class Site:
    """A cluster, its Prometheus, and the shell of an operator who looks at node 1."""

    def __init__(self, cluster, http):
        self.cluster, self.http, self.nodes, self.prometheus = cluster, http, cluster.nodes, free_address()
        self.is_over = threading.Event()
        first = cluster.nodes[1]
        self.variables = {
            **dict.fromkeys(("QUORATE_PASSWORD", "HTTP_PASSWORD"), "hidden"),
            **dict.fromkeys(("QUORATE_ADMIN_PASSWORD", "REDISCLI_AUTH"), "tests"),
            "QUORATE_AT": cluster.at,
            "HTTP": f"http://{first.http}",
            "REDIS": f"-u redis://{first.redis}",
            "CLUSTER": "certs",
            "LOG": str(first.log),
            "BACKUPS": "backups",
            "no_proxy": "*",
        }

    def shell(self, line):
        command, env = ["bash", "-euo", "pipefail", "-c", f"exec 2>&1; {line}"], os.environ | self.variables
        done = subprocess.run(
            command, env=env, cwd=self.cluster.directory, capture_output=True, timeout=120, check=False
        )
        assert done.returncode in ((0, 1) if line in CHECKS else (0,)), done.stdout
        return done.stdout.decode()

    def query(self, expression):
        time.sleep(0.2)
        with contextlib.suppress(httpx.ConnectError, json.JSONDecodeError):  # while it starts
            response = self.http.get(f"http://{self.prometheus}/api/v1/query", params={"query": expression})
            return response.json()["data"]["result"]

    def wait(self, expression):
        self.cluster.wait(lambda: self.query(expression), expression, 120)

    def drill(self, kind, numbers):
        for number in numbers:
            self.http.post(f"http://{self.nodes[number].http}/drills/{kind}/600").raise_for_status()

    def connect(self):
        return quorate.sync.connect(self.cluster.url, password="hidden", timeout=120)

    def load(self):
        with redis.Redis.from_url(f"redis://{self.nodes[1].redis}", password="hidden") as client:
            while not self.is_over.wait(0.2):
                for key in ("plain", "shop:tea", "cart:1"):
                    with contextlib.suppress(redis.RedisError):
                        client.set(key, "hidden")


@pytest.fixture(scope="module")
def site(cluster, http):
    site, rules = Site(cluster, http), (ROOT / "monitoring/alerts.yml").read_text()
    for pattern, shorter in SHORTER.items():
        rules = re.sub(pattern, shorter, rules)
    targets = [{"targets": [node.http for node in cluster.nodes.values()]}]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [
            {"job_name": "quorate", "static_configs": targets, "authorization": {"credentials": "hidden"}}
        ],
    }
    (cluster.directory / "alerts.yml").write_text(rules)
    (cluster.directory / "prometheus.yml").write_text(json.dumps(config))
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={site.prometheus}"]
    command = [program("prometheus", package="prometheus"), "--log.level=warn", *options]
    with subprocess.Popen(command, cwd=cluster.directory) as prometheus:
        (load := threading.Thread(target=site.load)).start()
        try:
            yield site
        finally:
            prometheus.terminate()
            site.is_over.set()
            load.join()


def drilled(kind, numbers, pattern, site):
    site.drill(kind, numbers)
    yield pattern
    site.drill("stop", numbers)


def killed(numbers, pattern, site):
    site.shell("quorate cluster transfer-leader 1")
    for number in numbers:
        site.nodes[number].end(signal.SIGKILL)
    yield pattern
    for number in numbers:
        site.nodes[number].start()


def restarted(site):
    site.nodes[1].end(signal.SIGKILL)
    site.nodes[1].start()
    yield "node 1 of cluster.*node 1 of cluster"


def wiped(site):
    site.nodes[3].end(signal.SIGKILL)
    shutil.rmtree(site.nodes[3].data)
    site.nodes[3].start()
    yield "leader"


def paused_leaders(site):
    for _ in range(7):
        leader = site.cluster.wait_for_leader()
        leader.tell(signal.SIGSTOP)
        time.sleep(1.5)
        leader.tell(signal.SIGCONT)
    yield "pause"


def unattended(site):
    with site.connect() as db:
        db.queue("emails").put(1)
        yield "emails +1 "
        db.queue("emails").worker()(lambda _job: None)
        site.wait('quorate_queue_done_total{queue="emails"} == 1')


def dead_letter(site):
    with site.connect() as db:
        queue, prices = db.queue("invoices", attempts=1), {}
        queue.worker()(lambda _job: prices["tea"])
        site.variables |= {"QUEUE": "invoices", "JOB": str(queue.put(1))}
        yield "KeyError"
        prices["tea"] = 2
        yield


TICKETS = """
import quorate, sqlalchemy
from quorate.sqlalchemy import use_tickets
app = quorate.App({cluster!r}, password={password!r})
engine = sqlalchemy.create_engine({rows!r})
use_tickets(engine, app)
"""


def waiting_ticket(site):
    with new_database() as url, site.connect() as db, mock.patch.object(tickets.registry, "sources", []):
        rows = url.replace("postgresql:", "postgresql+psycopg:")
        code = TICKETS.format(cluster=site.cluster.url, password=db._inner.executor._password, rows=rows)
        (site.cluster.directory / "orders.py").write_text(code)
        site.variables |= {"MODULE": "orders"}
        engine = sa.create_engine(rows, poolclass=sa.NullPool)
        use_tickets(engine, db)
        ticket_tables(tables := sa.MetaData())
        queue = db.queue("full", capacity=1)
        queue.put(1)
        with engine.begin() as sql:
            tables.create_all(sql)
            queue.put_in(connection_of(sql), 2)
            sql.execute(sa.text("UPDATE quorate_tickets SET made_at = now() - interval '61 s'"))
        yield "the oldest ticket.*QueueFull"
        queue.worker()(lambda _job: None)
        yield


def paused_run(site):
    banks = {}

    @step(attempts=1)
    def refund() -> None:
        banks["main"].append("refund")

    @step(undo=refund)
    def charge() -> None: ...

    @workflow(name="checkout")
    async def checkout() -> None:
        await charge()
        raise Undo("sold out")

    with site.connect() as db:
        db.workflow_worker(checkout)
        site.variables |= {"WORKFLOW": "checkout", "RUN": db.start(checkout).id}
        yield "KeyError"
        banks["main"] = []
        yield


def failed_run(site):
    carriers = {}

    @step(attempts=1)
    def ship() -> None:
        carriers["main"].append("parcel")

    @workflow(name="deliver")
    async def deliver() -> None:
        await ship()

    with site.connect() as db:
        db.workflow_worker(deliver)
        site.variables |= {"WORKFLOW": "deliver", "RUN": db.start(deliver).id}
        yield "KeyError"
        assert "failed runs of workflows: " in site.shell("quorate status")
        carriers["main"] = []
        yield


def forgotten_transaction(site):
    with site.connect() as db, ThreadPoolExecutor() as pool, contextlib.closing(quorate.sql.open(db, "app")) as sql:
        sql.executescript("CREATE TABLE t (n); BEGIN; INSERT INTO t VALUES (1)")
        pool.submit(lambda: quorate.sql.open(db, "app", timeout=300).executescript("DELETE FROM t"))
        yield "1 waiting.*holds the database"
        shown = json.loads(site.shell("quorate sql app --activity --format jsonl"))
        site.variables |= {"DATABASE": "app", "TRANSACTION": shown["transactions"][0]["id"]}
        yield


def commanded(line, pattern, site):
    site.shell(line)
    yield pattern


def misconfigured(site):
    path = site.nodes[1].path
    path.write_text("mistake = 1\n" + (text := path.read_text()))
    site.nodes[1].tell(signal.SIGHUP)
    yield "mistake"
    path.write_text(text)


def other_version(site):
    """Only the number differs; test_upgrade.py runs the real previous release."""
    node, file = site.nodes[3], site.cluster.directory / "sitecustomize.py"
    file.write_text("import quorate.version; quorate.version.__version__ += '.post1'")
    node.end()
    node.prefix = ["env", f"PYTHONPATH={file.parent}:{ROOT / 'src'}"]
    node.start()
    yield r"\.post1 \(node 3\)"
    file.unlink()


def wrong_clock(site):
    node, file = site.nodes[1], site.cluster.directory / "clock" / "sitecustomize.py"
    file.parent.mkdir()
    file.write_text(
        f"import os, time; t = time.time_ns; time.time_ns = lambda: t() + 10**12 * os.path.exists('{file}')"
    )
    node.end()
    node.prefix = ["env", f"PYTHONPATH={file.parent}:{ROOT / 'src'}"]
    node.start()
    yield "node 1: the wall clock is 1,000 s ahead.*clock_error_seconds"
    file.unlink()


def failing_disk_watch(site):
    node, file = site.nodes[1], site.cluster.directory / "watch" / "sitecustomize.py"
    file.parent.mkdir()
    flag = file.with_name("flag")
    file.write_text(f"import os; s = os.statvfs; os.statvfs = lambda path: s('' if os.path.exists('{flag}') else path)")
    node.end()
    node.prefix = ["env", f"PYTHONPATH={file.parent}:{ROOT / 'src'}"]
    start_count = node.log.read_text().count(" is up")
    node.start()
    site.cluster.wait(lambda: node.log.read_text().count(" is up") > start_count, "the start")
    flag.touch()
    yield "node 1: background work 'watch the disk' fails"
    flag.unlink()


INCIDENTS = {
    "BackgroundFailure": failing_disk_watch,
    "ClockWrong": wrong_clock,
    "MixedVersions": other_version,
    "ReloadFailed": misconfigured,
    "CertificateExpiring": partial(commanded, "quorate security certs node-1 --renew --days 3", "3 certificates"),
    "BackupStale": partial(commanded, "quorate backup create $BACKUPS", "backup"),
    "RestoreUntested": partial(commanded, "quorate backup create $BACKUPS", "backup"),
    "NoLeader": partial(drilled, "isolate", [2, 3], r"cannot reach a majority.*2\(away\) 3\(away\)"),
    "MajorityDown": partial(killed, [2, 3], r"no report from.*no report from.*nodes \[1\]"),
    "FastErrorBurn": partial(drilled, "isolate", [1], "no leader is known.*timed_out_total"),
    "DiskFull": partial(drilled, "short-disk", [2, 3], "a majority of the nodes has less"),
    "SlowErrorBurn": partial(drilled, "short-disk", [2, 3], r"nodes \[1, 2, 3\]"),
    "PeerUnreachable": partial(drilled, "isolate", [3], r"3 +voter +\S+ +\S+ +(False|0)"),
    "ScrapeFailed": partial(killed, [2], r"2\(away\)"),
    "ReplicaBehind": partial(killed, [3], "ok, but node 3 is not reachable"),
    "DiskShort": partial(drilled, "short-disk", [1], "OK.*free_bytes.*log_bytes.*state_bytes"),
    "LeaderFlapping": paused_leaders,
    "SlowRequests": partial(drilled, "slow-disk", [1], r"(replication|replicas|transaction) \d{3}"),
    "SlowDisk": partial(drilled, "slow-disk", [1], "sync"),
    "DataDamaged": wiped,
    "QueueUnattended": unattended,
    "AccessDenied": partial(commanded, "redis-cli $REDIS -a hidden -r 50 QUORATE.SNAPSHOT", "quorate.snapshot"),
    "SqlBlocked": forgotten_transaction,
    "RunsPaused": paused_run,
    "RunsFailed": failed_run,
    "TicketsWaiting": waiting_ticket,
    "DeadLetters": dead_letter,
    "Drill": partial(drilled, "slow-network", [1], "accepted"),
    "Restarted": restarted,
}


@pytest.mark.parametrize("name", STEPS)
def test_the_runbook_ends_the_alert(site, name):
    alert, output = f'ALERTS{{alertname="Quorate{name}",alertstate="firing"}}', ""
    healthy = "sum(quorate_peer_reachable) == 6 and sum(rate(quorate_writes_total[3s])) > 0"
    recovered = f"{healthy} unless on () {alert}"
    site.wait(healthy if name == "RestoreUntested" else recovered)  # the previous incident has made a backup
    with contextlib.closing(INCIDENTS[name](site)) as incident:
        pattern = next(incident)
        site.wait(alert)
        if name in ("CertificateExpiring", "ReloadFailed"):  # test_drills.py has the other alerts of the console
            assert f"Quorate{name}" in site.shell("curl -sS $HTTP/overview")
        for line in STEPS[name]:
            if line.startswith("#"):
                next(incident, None)
            else:
                output += site.shell(line)
        site.wait(recovered)
    assert re.search(pattern, output, re.DOTALL), output
    for file in site.cluster.directory.glob("*.md"):
        assert not re.search(r'hidden|"tests"|PRIVATE KEY', file.read_text())


def test_every_rule_is_evaluated_and_every_panel_has_data(site, http):
    @workflow(name="waiting")
    async def waiting() -> None: ...

    with site.connect() as db:
        db.queue("reports").put(1)
        db.start(waiting)
    for panel in json.loads((ROOT / "monitoring/dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", ()):
            expression = re.sub(r"\$__\w+", "1m", target["expr"]).replace("$job", "quorate")
            site.wait(f"({expression}) >= 0")
    (group,) = http.get(f"http://{site.prometheus}/api/v1/rules").json()["data"]["groups"]
    assert {rule["health"] for rule in group["rules"]} == {"ok"}
    for node in site.nodes.values():
        site.shell(f'curl -sSf -H "Authorization: Bearer hidden" {node.http}/metrics | promtool check metrics')
