"""The two servers, with the shop's rows."""

import abc
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

import psutil
import redis

from benchmarks.second_year.models import LINE_COUNT
from benchmarks.second_year.relay import Relay
from benchmarks.second_year.rows import load
from benchmarks.second_year.web import Web
from quorate.postgresql import server
from quorate.postgresql.programs import Programs

_START_TIMEOUT_S = 300
_POSTGRESQL_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
autovacuum = off
jit = off
max_parallel_workers_per_gather = 0
max_parallel_maintenance_workers = 0
"""


class Server(abc.ABC):
    """A server on this machine, with its data in a temporary folder."""

    name: str

    def __init__(self, port: int, scratch: Path) -> None:
        self.port = port
        self.relay = Relay(port)
        self._data = scratch / self.name

    @abc.abstractmethod
    def _running(self) -> contextlib.AbstractContextManager[None]: ...

    @abc.abstractmethod
    def _pid(self) -> int: ...

    @abc.abstractmethod
    def _database(self, port: int) -> dict[str, Any]: ...

    def web(self, *, is_relayed: bool = False) -> Web:
        """Start a web process."""
        return Web(self._database(self.relay.port if is_relayed else self.port))

    def processor_s(self) -> float:
        """Return the time of all its processes, including those that have ended."""
        parent = psutil.Process(self._pid())
        times = parent.cpu_times()
        total = times.children_user + times.children_system
        for one in (parent, *parent.children(recursive=True)):
            with contextlib.suppress(OSError):
                total += time.clock_gettime(~one.pid << 3 | 2)  # what clock_getcpuclockid returns on Linux
        return float(total)

    @contextlib.contextmanager
    def loaded(self, keep: Path | None) -> Iterator[Self]:
        """Run it with the shop's rows. It works on a copy of what the folder `keep` has."""
        kept = keep and keep / f"{self.name}-{LINE_COUNT}"
        if kept and kept.exists():
            _copy(kept, self._data)
        else:
            with self._running(), self.web() as web:
                web.call(load)
            if kept:
                _copy(self._data, kept)
        with self._running():
            yield self


def _copy(source: Path, target: Path) -> None:
    """Copy a folder with its owners and holes. An interrupted copy does not get the name."""
    partial = target.with_suffix(f".{os.getpid()}")
    target.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-a", source, partial], check=True)
    partial.rename(target)


class Quorate(Server):
    """One node."""

    name = "Quorate"

    def __init__(self, port: int, scratch: Path, url_options: str) -> None:
        super().__init__(port, scratch)
        self._url_options = url_options

    def _pid(self) -> int:
        return self._process.pid

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        log_path = self._data.with_suffix(".log")
        with log_path.open("a") as log:
            self._process = self._launch(stdout=log, stderr=log, cwd="/")
        try:
            deadline = time.monotonic() + _START_TIMEOUT_S
            while not self._is_up():
                if time.monotonic() > deadline or self._process.poll() is not None:
                    raise SystemExit(f"{self.name} did not start: {log_path.read_text()[-500:]}")
                time.sleep(0.2)
            yield
        finally:
            self._process.terminate()
            self._process.wait()

    def _launch(self, **how: Any) -> subprocess.Popen[bytes]:
        options = ["--nodes", "1", "--port", str(self.port), "--dir", str(self._data)]
        return subprocess.Popen([sys.executable, "-m", "quorate", "up", *options], **how)

    def _is_up(self) -> bool:
        with contextlib.suppress(redis.RedisError), redis.Redis("127.0.0.1", self.port) as client:
            return bool(client.delete("is-it-up") == 0)
        return False

    def _database(self, port: int) -> dict[str, Any]:
        return {"ENGINE": "quorate.django.postgresql", "NAME": f"quorate://127.0.0.1:{port}/shop{self._url_options}"}


class PostgreSQL(Server):
    """One server without a standby."""

    name = "PostgreSQL"

    def _pid(self) -> int:
        assert self._server.pid is not None, "it runs"
        return self._server.pid

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        programs = Programs()
        if not self._data.exists():
            self._data.mkdir()
            programs.give(self._data)
            locale = ["--locale=C.UTF-8", "--locale-provider=icu", "--icu-locale=en-US"]
            programs.create_throwaway(self._data, _POSTGRESQL_SETTINGS, "-U", "shop", *locale)
        self._server = server.Server(programs, self._data, self._data.with_suffix(".log"))
        self._server.start("-p", str(self.port))
        try:
            self._server.wait_until_ready(_START_TIMEOUT_S)
            yield
        finally:
            self._server.stop()

    def _database(self, port: int) -> dict[str, Any]:
        address = {"HOST": "127.0.0.1", "PORT": port}
        return {"ENGINE": "django.db.backends.postgresql", "USER": "shop", "NAME": "postgres", **address}
