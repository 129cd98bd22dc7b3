"""A cluster from `quorate init --run-postgresql`, and a plain PostgreSQL with a synchronous standby. Both use TLS."""

import contextlib
import json
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import msgspec
import psycopg
from psycopg.conninfo import make_conninfo

from benchmarks.distance import delayed_port, distance, open_relay
from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import Address, parse_address
from quorate.base.system.operating_system import SECOND_LOOPBACK, is_port_taken
from quorate.cli.access import Access
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, free_address
from quorate.node.process import provisioning
from quorate.node.process.config_file import load_config
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server, remove_shared_memory
from quorate.postgresql.session import OPERATOR_ROLE, Login, Session, password_of

HOST = "127.0.0.1"
_NODES = (NodeId(1), NodeId(2), NodeId(3))
_START_S_MAX = 180
# `quorate init` puts the other ports of a node at these distances from its Redis port.
_PORT_OFFSETS = (0, 720, 800, 900)
_POSTGRESQL_OFFSET = 100

T = TypeVar("T")


class Route(NamedTuple):
    """A way to the database `app`."""

    name: str
    port: int
    password: str
    authority: Path
    # A driver that is given several hosts tries these after the first.
    further_ports: tuple[int, ...] = ()

    @property
    def login(self) -> dict[str, str]:
        """The parameters of libpq."""
        tls = {"sslmode": "verify-full", "sslrootcert": str(self.authority)}
        ports = (self.port, *self.further_ports)
        hosts = {"host": ",".join([HOST] * len(ports)), "port": ",".join(map(str, ports))}
        return {**hosts, "user": "app", "password": self.password, "dbname": "app", **tls}


def wait_for(find: Callable[[], T | None], what: str, timeout_s: float = _START_S_MAX) -> T:
    """Return the first result that is true. `what` names the program whose start it shows."""
    deadline_s = time.monotonic() + timeout_s
    while not (found := find()):
        if time.monotonic() > deadline_s:
            raise errors.Unreachable(f"{what} did not start within {timeout_s:.0f} s")
        time.sleep(0.2)
    return found


def _free_first_port() -> int | None:
    first = free_address().port
    ports = (first + offset + place for offset in (*_PORT_OFFSETS, _POSTGRESQL_OFFSET) for place in range(len(_NODES)))
    return None if any(is_port_taken(HOST, port) for port in ports) else first


def _behind_relays(path: Path, stack: contextlib.ExitStack) -> str:
    """Return a node's file with its PostgreSQL on a second address. All others use the first, which has the delay."""
    text, config = path.read_text(encoding="utf-8"), load_config(path).postgresql
    for public in (config.listen, config.server):
        hidden = Address(SECOND_LOOPBACK, parse_address(public, "postgresql").port)
        open_relay(hidden.port, hidden, stack)
        text = text.replace(f'"{public}"', f'"{hidden}"')
    return text


class Cluster:
    """Three nodes with their default settings, except for those of PostgreSQL that are given."""

    nodes = _NODES

    def __init__(
        self,
        directory: Path,
        stack: contextlib.ExitStack,
        settings: Mapping[str, str] | None = None,
        relay_count: int = 0,
        *,
        has_lease_reads: bool = False,
    ) -> None:
        first_port = wait_for(_free_first_port, "the cluster")
        provisioning.write_cluster(directory, [HOST] * len(_NODES), first_port)
        provisioning.add_postgresql(directory, first_port + _POSTGRESQL_OFFSET)
        directory.chmod(0o711)
        self.directory = directory
        self._children = Children(with_families=True)
        self._paths = {node: directory / f"node-{node}.toml" for node in _NODES}
        stack.callback(self._close)
        for node, path in self._paths.items():
            text = _behind_relays(path, stack) if distance.round_trip_s else path.read_text(encoding="utf-8")
            if has_lease_reads:
                text = f"lease_reads = true\n{text}"
            if relay_count:
                text = text.replace("[postgresql]\n", f"[postgresql]\nrelay_count = {relay_count}\n")
            if settings:
                lines = "".join(f'{name} = "{value}"\n' for name, value in settings.items())
                text += f"\n[postgresql.settings]\n{lines}"
            path.write_text(text, encoding="utf-8")
            self.start(node)

    def start(self, node: NodeId) -> None:
        """Start a node."""
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(self._paths[node])]
        self._children.start(node, command, log=self._paths[node].with_suffix(".log"))

    def send(self, node: NodeId, number: signal.Signals) -> None:
        """Send a signal to all processes of a node."""
        self._children.send(node, number)
        if number == signal.SIGKILL:
            remove_shared_memory(self.home(node) / "data")

    def home(self, node: NodeId) -> Path:
        """Return the folder `postgresql` of a node."""
        return self.directory / f"node-{node}" / "postgresql"

    def log(self, node: NodeId) -> str:
        """Return the log of a node."""
        return self._read(f"node-{node}.log")

    def _close(self) -> None:
        self._children.close()
        for node in _NODES:
            remove_shared_memory(self.home(node) / "data")

    def _maybe_primary(self, standby_count_min: int) -> PostgresqlInfo | None:
        login = {"password": self._read("password"), "authority": str(self.directory / "ca.pem")}
        for node in filter(self._children.is_running, _NODES):
            with contextlib.suppress(errors.OperationError):
                status = json.loads(
                    Access(load_config(self._paths[node]).listen.redis, login).ask(b"STATUS", timeout=1.0)
                )
                info = msgspec.convert(status["postgresql"], PostgresqlInfo, str_keys=True)
                if info.is_serving and len(info.members) == len(_NODES) and len(info.lag_bytes) >= standby_count_min:
                    return info
        return None

    def serving(self) -> PostgresqlInfo:
        """Wait for a primary with a standby, and return its answer."""
        return wait_for(lambda: self._maybe_primary(1), "a primary")

    def whole(self, timeout_s: float = _START_S_MAX) -> PostgresqlInfo:
        """Wait for a primary with both standbys, and return its answer."""

        def find() -> PostgresqlInfo | None:
            if trouble := self._children.trouble():
                raise errors.Unreachable(trouble)
            return self._maybe_primary(len(_NODES) - 1)

        return wait_for(find, "the cluster", timeout_s)

    def connect(self) -> psycopg.Connection[tuple[Any, ...]]:
        """Return a connection of the application through any port."""
        ports = [parse_address(load_config(path).postgresql.listen, "port").port for path in self._paths.values()]
        login = Route("", 0, self._read("postgresql-password"), self.directory / "ca.pem").login
        login |= {"host": ",".join([HOST] * len(ports)), "port": ",".join(map(str, ports)), "connect_timeout": "5"}
        return psycopg.connect(make_conninfo("", **login), autocommit=True)

    def superuser(self, node: NodeId) -> Session:
        """Return a session in the database `app` of one server."""
        secret = json.loads((self.home(node) / "copy.json").read_bytes())["secret"]
        address = Address(HOST, parse_address(load_config(self._paths[node]).postgresql.server, "server").port)
        return Session(Login(address, OPERATOR_ROLE, password_of(OPERATOR_ROLE, secret), "app"), None)

    def admin_options(self) -> list[str]:
        """Return the options with which a command of `quorate` reaches it."""
        at = ",".join(load_config(path).listen.redis for path in self._paths.values())
        files = {"--admin-password": f"@{self.directory}/admin-password", "--authority": f"{self.directory}/ca.pem"}
        return ["--at", at, *(word for option in files.items() for word in option)]

    def _read(self, name: str) -> str:
        return (self.directory / name).read_text(encoding="utf-8")

    def routes(self) -> list[Route]:
        """Wait for both standbys, and return the ways to the primary."""
        info = self.whole()
        addresses = {
            "the primary's server, without a port": info.servers[info.primary],
            "the primary's port": info.ports[info.primary],
            "a standby's port": info.ports[min(info.lag_bytes)],
        }
        password, authority = self._read("postgresql-password"), self.directory / "ca.pem"
        return [Route(name, parse_address(text, name).port, password, authority) for name, text in addresses.items()]

    def all_ports(self) -> Route:
        """Return the way of the printed settings, in the case that their first host is a standby."""
        info, first = self.whole(), self.routes()[-1]
        ports = (parse_address(text, "port").port for text in info.ports.values())
        further_ports = tuple(port for port in ports if port != first.port)
        return first._replace(name="all ports, a standby's first", further_ports=further_ports)


@contextlib.contextmanager
def plain_pair(directory: Path, programs: Programs, certificates: Path) -> Iterator[Route]:
    """Run a primary and one synchronous standby, with the certificate and the libraries of a cluster."""
    directory.mkdir()
    for name in ("postgresql.pem", "postgresql.key", "ca.pem"):
        shutil.copy(certificates / name, directory)
    programs.give(directory)
    primary, standby = (Server(programs, directory / name, directory / f"{name}.log") for name in ("first", "second"))
    settings = f"""
listen_addresses = '{HOST}'
unix_socket_directories = ''
ssl = on
ssl_cert_file = '{directory}/postgresql.pem'
ssl_key_file = '{directory}/postgresql.key'
synchronous_standby_names = '*'
shared_preload_libraries = 'pg_stat_statements'
"""
    programs.create_throwaway(primary.data, settings)
    relays = contextlib.ExitStack()
    own_port = free_address().port
    port = delayed_port(own_port, relays)
    source = f"host={HOST} port={port} user=postgres sslmode=require sslcert={directory}/none"
    try:
        primary.start("-p", str(own_port))
        primary.wait_until_ready(_START_S_MAX)
        programs.run("pg_basebackup", "-D", standby.data, "-d", source, "-R", "-c", "fast")
        standby.start("-p", str(free_address().port))
        standby.wait_until_ready(_START_S_MAX)
        with psycopg.connect(source, autocommit=True) as connection:
            connection.execute("CREATE ROLE app LOGIN")
            connection.execute("CREATE DATABASE app OWNER app")
        yield Route("PostgreSQL with a synchronous standby", port, "unused", directory / "ca.pem")
    finally:
        standby.stop(is_immediate=True)
        primary.stop(is_immediate=True)
        relays.close()
