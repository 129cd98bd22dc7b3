"""Transactions per second through the ports, divided by those of a plain PostgreSQL in the same round."""

import contextlib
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

from benchmarks.distance import delayed_port
from benchmarks.postgresql.servers import Cluster, Route, plain_pair
from quorate.kernel import errors
from quorate.postgresql.programs import Programs
from quorate.postgresql.versions import find_versions, require_runnable

_ACCOUNTS_PER_SCALE = 100_000
_PGBENCH_CLIENT_COUNT = 4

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


def _django_workload(routes: list[Route], account_count: int) -> _Workload:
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

    def run(route: Route, span_s: int) -> float:
        with contextlib.closing(connections[route.name]):
            deposit(route.name)  # this one connects
            began_s, count = time.perf_counter(), 0
            while (elapsed_s := time.perf_counter() - began_s) < span_s:
                deposit(route.name)
                count += 1
        return count / elapsed_s

    return run


def _rows(name: str, workload: _Workload, routes: list[Route], *, round_count: int, span_s: int) -> list[str]:
    """The first route is the one to compare with. Every other round has the reverse order."""
    rates: dict[Route, list[float]] = {route: [] for route in routes}
    for number in range(round_count):
        for route in reversed(routes) if number % 2 else routes:
            rates[route].append(workload(route, span_s))
    rows = []
    for route, own in rates.items():
        ratios = [rate / plain for rate, plain in zip(own, rates[routes[0]], strict=True)]
        figures = f"{statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f}"
        rows.append(f"| {name} | {route.name} | {statistics.median(own):,.0f} | {figures} |")
    return rows


def _delayed(route: Route, stack: contextlib.ExitStack) -> Route:
    further_ports = tuple(delayed_port(port, stack) for port in route.further_ports)
    return route._replace(port=delayed_port(route.port, stack), further_ports=further_ports)


def measure_rates(echo: Callable[[str], None], *, round_count: int, span_s: int, scale: int) -> None:
    """Print a table with a row for each workload and route."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-benchmark-")))
        directory.chmod(0o711)
        require_runnable("", directory)
        version, programs = max(find_versions().items())
        cluster = Cluster(directory / "cluster", stack)
        plain = stack.enter_context(plain_pair(directory / "plain", programs, cluster.directory))
        direct = cluster.routes()
        routes = [_delayed(route, stack) for route in (plain, *direct)]
        for route in routes[:2]:  # the others lead to the same database as the second
            _pgbench(programs, route, "--initialize", f"--scale={scale}")
        django_routes = [*routes, _delayed(cluster.all_ports(), stack)]
        workloads = {
            "Django": (_django_workload(django_routes, scale * _ACCOUNTS_PER_SCALE), django_routes),
            "pgbench": (_pgbench_workload(programs), routes),
        }
        echo(f"| work | route, with PostgreSQL {version} | per s | ratio | range of the ratio |\n|---|---|--:|--:|--:|")
        for name, (workload, ways) in workloads.items():
            echo("\n".join(_rows(name, workload, ways, round_count=round_count, span_s=span_s)))
        if cluster.routes()[0] != direct[0]:
            raise errors.Unreachable("the primary has changed during the measurement, so the rates are not valid")
