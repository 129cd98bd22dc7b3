"""A cluster from `quorate init --run-postgresql`, and a plain PostgreSQL with a synchronous standby. Both use TLS."""

import contextlib
import json
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgspec
import psycopg

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import parse_address
from quorate.cli.access import Access
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, free_address
from quorate.node.process import provisioning
from quorate.node.process.config_file import load_config
from quorate.operating_system import is_port_taken
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server, remove_shared_memory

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

    @property
    def login(self) -> dict[str, str]:
        """The parameters of libpq."""
        tls = {"sslmode": "verify-full", "sslrootcert": str(self.authority)}
        return {"host": HOST, "port": str(self.port), "user": "app", "password": self.password, "dbname": "app", **tls}


def _wait_for(find: Callable[[], T | None], what: str) -> T:
    deadline_s = time.monotonic() + _START_S_MAX
    while not (found := find()):
        if time.monotonic() > deadline_s:
            raise errors.Unreachable(f"{what} did not start within {_START_S_MAX} s")
        time.sleep(0.2)
    return found


def _free_first_port() -> int | None:
    first = free_address().port
    ports = (first + offset + place for offset in (*_PORT_OFFSETS, _POSTGRESQL_OFFSET) for place in range(len(_NODES)))
    return None if any(is_port_taken(HOST, port) for port in ports) else first


class Cluster:
    """Three nodes with their default settings."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        first_port = _wait_for(_free_first_port, "the cluster")
        provisioning.write_cluster(directory, [HOST] * len(_NODES), first_port)
        provisioning.add_postgresql(directory, first_port + _POSTGRESQL_OFFSET)
        directory.chmod(0o711)
        self.directory = directory
        self._children = Children(with_families=True)
        self._paths = {node: directory / f"node-{node}.toml" for node in _NODES}
        stack.callback(self._close)
        for node, path in self._paths.items():
            command = [sys.executable, "-m", "quorate", "serve", "--config", str(path)]
            self._children.start(node, command, log=path.with_suffix(".log"))

    def _close(self) -> None:
        self._children.close()
        for node in _NODES:
            remove_shared_memory(self.directory / f"node-{node}" / "postgresql" / "data")

    def _maybe_whole_primary(self) -> PostgresqlInfo | None:
        if trouble := self._children.trouble():
            raise errors.Unreachable(trouble)
        login = {"password": self._read("password"), "authority": str(self.directory / "ca.pem")}
        for path in self._paths.values():
            with contextlib.suppress(errors.OperationError):
                status = json.loads(Access(load_config(path).listen.redis, login).ask(b"STATUS", timeout=1.0))
                info = msgspec.convert(status["postgresql"], PostgresqlInfo, str_keys=True)
                if info.is_serving and len(info.members) == len(info.lag_bytes) + 1 == len(_NODES):
                    return info
        return None

    def _read(self, name: str) -> str:
        return (self.directory / name).read_text(encoding="utf-8")

    def routes(self) -> list[Route]:
        """Wait for both standbys, and return the ways to the primary."""
        info = _wait_for(self._maybe_whole_primary, "the cluster")
        addresses = {
            "the primary's server, without a port": info.servers[info.primary],
            "the primary's port": info.ports[info.primary],
            "a standby's port": info.ports[min(info.lag_bytes)],
        }
        password, authority = self._read("postgresql-password"), self.directory / "ca.pem"
        return [Route(name, parse_address(text, name).port, password, authority) for name, text in addresses.items()]


@contextlib.contextmanager
def plain_pair(directory: Path, programs: Programs, certificates: Path) -> Iterator[Route]:
    """Run a primary and one synchronous standby, with PostgreSQL's defaults and the certificate of a cluster."""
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
"""
    programs.create_throwaway(primary.data, settings)
    port = free_address().port
    source = f"host={HOST} port={port} user=postgres sslmode=require sslcert={directory}/none"
    try:
        primary.start("-p", str(port))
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
