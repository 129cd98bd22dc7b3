"""The processor time of the port, and how its processes share it, beside that of PgBouncer.

A process can use one core. So one second, divided by the time of the busiest process, is the most that any machine gets
through a port. Processor time can also be measured on a machine with too few cores to reach that rate.
"""

import contextlib
import math
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from psycopg.conninfo import make_conninfo

from benchmarks.postgresql.servers import HOST, Cluster, Route, wait_for
from quorate.base.system.operating_system import is_port_taken
from quorate.kernel import errors
from quorate.lab.processes import free_address
from quorate.postgresql.programs import Programs
from quorate.postgresql.versions import find_versions, require_runnable

_BOUNCER = """[databases]
app = host={host} port={server_port}
[pgbouncer]
listen_addr = {host}
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users
pool_mode = transaction
server_tls_sslmode = {server_tls}
client_tls_sslmode = require
client_tls_cert_file = postgresql.pem
client_tls_key_file = postgresql.key
"""

# Does some work on a route, and returns how much.
_Workload = Callable[[Route], float]


class _Cost(NamedTuple):
    """The processor time for a unit of work, in µs."""

    total: float
    busiest: float
    owner: float


def _pgbench(programs: Programs, route: Route, *options: str) -> str:
    return programs.run("pgbench", *options, make_conninfo(**route.login), as_caller=True)


def _megabytes(route: Route) -> float:
    statement = "COPY (SELECT repeat('x', 99999) FROM generate_series(1, 3000)) TO STDOUT"
    with psycopg.connect(make_conninfo(**route.login)) as connection, connection.cursor().copy(statement) as rows:
        return sum(map(len, rows)) / 1e6


def _workloads(programs: Programs, size: float) -> dict[str, _Workload]:
    """Their amounts are fixed, so that the logins take the same part of each route's time."""

    def transactions(count: int, client_count: int, *options: str) -> _Workload:
        each_count = math.ceil(size * count / client_count)

        def run(route: Route) -> float:
            _pgbench(
                programs, route, "--no-vacuum", f"--transactions={each_count}", f"--client={client_count}", *options
            )
            return each_count * client_count

        return run

    return {
        "a point select, 16 clients": transactions(40_000, 16, "--select-only"),
        "a point select, 1 client": transactions(8_000, 1, "--select-only"),
        "a transaction of TPC-B, 8 clients": transactions(2_000, 8),
        "a new connection with one select": transactions(120, 2, "--select-only", "--connect", "--jobs=2"),
        "a MB of COPY": _megabytes,
    }


def _start_bouncer(
    directory: Path, programs: Programs, server: Route, stack: contextlib.ExitStack, *, has_server_tls: bool
) -> Route:
    directory.mkdir()
    for name in ("postgresql.pem", "postgresql.key"):
        shutil.copy(server.authority.parent / name, directory)
    port, server_tls = free_address().port, "require" if has_server_tls else "disable"
    (directory / "users").write_text(f'"app" "{server.password}"\n', encoding="utf-8")
    settings = _BOUNCER.format(host=HOST, port=port, server_port=server.port, server_tls=server_tls)
    (directory / "ini").write_text(settings, encoding="utf-8")
    programs.give(directory)
    process = subprocess.Popen(["pgbouncer", "--quiet", "ini"], cwd=directory, user=directory.stat().st_uid)
    stack.callback(process.wait)
    stack.callback(process.kill)
    wait_for(lambda: is_port_taken(HOST, port), "PgBouncer")
    return server._replace(name="PgBouncer" + (", with TLS to the server" if has_server_tls else ""), port=port)


def _processes_of(route: Route) -> list[psutil.Process]:
    """Return the process that listens for a route, and then its relays."""
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):
            sockets = process.net_connections("tcp")
            if any(socket.status == psutil.CONN_LISTEN and socket.laddr.port == route.port for socket in sockets):
                return [process, *process.children()]
    raise errors.Unreachable(f"no process listens for {route.name}")


def _measure(workload: _Workload, route: Route) -> _Cost:
    processes = _processes_of(route)
    before = [sum(process.cpu_times()[:2]) for process in processes]
    count = workload(route)
    spent = [(sum(one.cpu_times()[:2]) - then) / count * 1e6 for one, then in zip(processes, before, strict=True)]
    return _Cost(sum(spent), max(spent), spent[0])


def _rows(name: str, workload: _Workload, routes: list[Route], round_count: int) -> list[str]:
    """The first route is the one to compare with. Every other round has the reverse order."""
    costs: dict[Route, list[_Cost]] = {route: [] for route in routes}
    for number in range(round_count):
        for route in reversed(routes) if number % 2 else routes:
            costs[route].append(_measure(workload, route))
    rows = []
    for route, own in costs.items():
        total = statistics.median(cost.total for cost in own)
        ratio = statistics.median(cost.total / first.total for cost, first in zip(own, costs[routes[0]], strict=True))
        busiest = statistics.median(cost.busiest / cost.total for cost in own)
        owner = statistics.median(cost.owner / cost.total for cost in own)
        rows.append(f"| {name} | {route.name} | {total:,.0f} | {ratio:.2f} | {busiest:.0%} | {owner:.1%} |")
    return rows


def measure_port_cost(
    echo: Callable[[str], None], *, only: str, relay_count: int, round_count: int, size: float
) -> None:
    """Print a table with a row for each route, and each workload whose name has the text `only`."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-benchmark-")))
        directory.chmod(0o711)
        require_runnable("", directory)
        version, programs = max(find_versions().items())
        cluster = Cluster(directory / "cluster", stack, relay_count=relay_count)
        server, *routes = cluster.routes()
        _pgbench(programs, server, "--initialize", "--scale=4")
        if shutil.which("pgbouncer"):
            routes[:0] = [
                _start_bouncer(directory / f"bouncer-{has_tls}", programs, server, stack, has_server_tls=has_tls)
                for has_tls in (False, True)
            ]
        echo(f"| work | route, with PostgreSQL {version} | µs | / the first route | busiest process | owner |")
        echo("|---|---|--:|--:|--:|--:|")
        for name, workload in _workloads(programs, size).items():
            if only in name:
                echo("\n".join(_rows(name, workload, routes, round_count)))
        if cluster.routes()[0] != server:
            raise errors.Unreachable("the primary has changed during the measurement, so the times are not valid")
