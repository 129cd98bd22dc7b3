"""Transactions per second through the ports, divided by those of a plain PostgreSQL in the same round."""

import contextlib
import functools
import random
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import django
from django.conf import settings
from django.db import connections, models, transaction
from psycopg.conninfo import make_conninfo

from benchmarks.postgresql.servers import Cluster, Route, plain_pair
from quorate.kernel import errors
from quorate.postgresql.programs import Programs
from quorate.postgresql.versions import find_versions, require_runnable

_ACCOUNTS_PER_SCALE = 100_000
_PGBENCH_CLIENT_COUNT = 4
_PAGE_READ_COUNT = 10

# Returns the transactions per second on a route, during some seconds.
_Workload = Callable[[Route, int], float]


def _pgbench(programs: Programs, route: Route, *options: str) -> str:
    return programs.run("pgbench", *options, make_conninfo(**route.login), as_caller=True)


def _pgbench_workload(programs: Programs) -> _Workload:
    def run(route: Route, span_s: int) -> float:
        output = _pgbench(programs, route, "--no-vacuum", f"--client={_PGBENCH_CLIENT_COUNT}", f"--time={span_s}")
        if (rate := re.search(r"tps = ([\d.]+)", output)) is None:
            raise errors.TimedOut(f"pgbench has finished no transaction in {span_s} s; is the machine busy?")
        return float(rate[1])

    return run


def _django_workloads(routes: list[Route], account_count: int) -> dict[str, _Workload]:
    databases = {
        route.name: {"ENGINE": "django.db.backends.postgresql", "NAME": "app", "OPTIONS": route.login}
        for route in routes
    }
    settings.configure(DATABASES={"default": {}, **databases}, INSTALLED_APPS=["quorate.django"])
    django.setup()
    for route in routes:  # the first connection of a process learns where the primary is
        with contextlib.closing(connections[route.name]):
            connections[route.name].ensure_connection()

    class Account(models.Model):
        aid = models.IntegerField(primary_key=True)
        abalance = models.IntegerField()

        class Meta:
            app_label = "benchmark"
            db_table = "pgbench_accounts"

    rng = random.Random(0)

    def deposit(alias: str) -> None:
        with transaction.atomic(using=alias):
            account = Account.objects.using(alias).select_for_update().get(aid=rng.randint(1, account_count))
            account.abalance += 1
            account.save()

    def page(alias: str) -> None:
        for _ in range(_PAGE_READ_COUNT):
            Account.objects.using(alias).get(aid=rng.randint(1, account_count))
        deposit(alias)

    def run(request: Callable[[str], None], route: Route, span_s: int) -> float:
        with contextlib.closing(connections[route.name]):
            request(route.name)  # this one connects
            began_s, count = time.perf_counter(), 0
            while (elapsed_s := time.perf_counter() - began_s) < span_s:
                request(route.name)
                count += 1
        return count / elapsed_s

    return {"Django's transaction": functools.partial(run, deposit), "Django's page": functools.partial(run, page)}


def _rows(name: str, workload: _Workload, routes: list[Route], *, round_count: int, span_s: int) -> list[str]:
    """The first two routes are those to compare with. Every other round has the reverse order."""
    rates: dict[Route, list[float]] = {route: [] for route in routes}
    for number in range(round_count):
        for route in reversed(routes) if number % 2 else routes:
            rates[route].append(workload(route, span_s))
    rows = []
    for route, own in rates.items():
        cells = [name, route.name, f"{statistics.median(own):,.0f}"]
        for base in routes[:2]:
            ratios = [rate / other for rate, other in zip(own, rates[base], strict=True)]
            cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        rows.append(f"| {' | '.join(cells)} |")
    return rows


def measure_rates(echo: Callable[[str], None], *, round_count: int, span_s: int, scale: int) -> None:
    """Print a table with a row for each workload and route."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-benchmark-")))
        directory.chmod(0o711)
        require_runnable("", directory)
        version, programs = max(find_versions().items())
        cluster = Cluster(directory / "cluster", stack)
        leased = Cluster(directory / "leased", stack, has_lease_reads=True)
        plain = stack.enter_context(plain_pair(directory / "plain", programs, cluster.directory))
        before = [cluster.routes(), leased.routes()]
        routes = [plain, before[1][1]._replace(name="the primary's port, with `lease_reads`"), *before[0]]
        for route in routes[:3]:  # the others lead to the same database as the third
            _pgbench(programs, route, "--initialize", f"--scale={scale}")
        django_routes = [*routes, cluster.all_ports()]
        django_workloads = _django_workloads(django_routes, scale * _ACCOUNTS_PER_SCALE)
        workloads = {name: (workload, django_routes) for name, workload in django_workloads.items()}
        workloads["pgbench"] = (_pgbench_workload(programs), routes)
        echo(f"| work | route, with PostgreSQL {version} | per s | / plain | / `lease_reads` |\n|---|---|--:|--:|--:|")
        for name, (workload, ways) in workloads.items():
            echo("\n".join(_rows(name, workload, ways, round_count=round_count, span_s=span_s)))
        if [cluster.routes(), leased.routes()] != before:
            raise errors.Unreachable("a primary has changed during the measurement, so the rates are not valid")
