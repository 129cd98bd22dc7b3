"""The two servers, with the shop's rows."""

import abc
import contextlib
import os
import shutil
import signal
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
from quorate.lab.processes import program
from quorate.lab.systems.postgres import debian_places

_START_TIMEOUT_S = 300
# PostgreSQL refuses to run as root.
_UNPRIVILEGED_USER = 65534


class Server(abc.ABC):
    """A server on this machine, with its data in a temporary folder."""

    name: str
    _stop_signal: signal.Signals
    _process: subprocess.Popen[bytes]

    def __init__(self, port: int, scratch: Path) -> None:
        self.port = port
        self.relay = Relay(port)
        self._data = scratch / self.name

    @abc.abstractmethod
    def _launch(self, **how: Any) -> subprocess.Popen[bytes]: ...

    @abc.abstractmethod
    def _is_up(self) -> bool: ...

    @abc.abstractmethod
    def _database(self, port: int) -> dict[str, Any]: ...

    def web(self, *, is_relayed: bool = False) -> Web:
        """Start a web process."""
        return Web(self._database(self.relay.port if is_relayed else self.port))

    def processor_s(self) -> float:
        """Return the time of all its processes, including those that have ended."""
        parent = psutil.Process(self._process.pid)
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
            self._process.send_signal(self._stop_signal)
            self._process.wait()


def _copy(source: Path, target: Path) -> None:
    """Copy a folder with its owners and holes. An interrupted copy does not get the name."""
    partial = target.with_suffix(f".{os.getpid()}")
    target.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-a", source, partial], check=True)
    partial.rename(target)


class Quorate(Server):
    """One node."""

    name = "Quorate"
    _stop_signal = signal.SIGTERM

    def __init__(self, port: int, scratch: Path, url_options: str) -> None:
        super().__init__(port, scratch)
        self._url_options = url_options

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
    _stop_signal = signal.SIGINT

    def _launch(self, **how: Any) -> subprocess.Popen[bytes]:
        if os.geteuid() == 0:
            how["user"] = _UNPRIVILEGED_USER
        if not self._data.exists():
            self._data.mkdir()
            shutil.chown(self._data, how.get("user", os.geteuid()))
            locale = ["--locale=C.UTF-8", "--locale-provider=icu", "--icu-locale=en-US"]
            options = ["-D", str(self._data), "-U", "shop", "-A", "trust", "--no-sync", *locale]
            subprocess.run([_program("initdb"), *options], check=True, **how)
        options = [
            "-D",
            str(self._data),
            "-p",
            str(self.port),
            "-h",
            "127.0.0.1",
            "-k",
            "",
            "--autovacuum=off",
            "--jit=off",
        ]
        serial = ["--max_parallel_workers_per_gather=0", "--max_parallel_maintenance_workers=0"]
        return subprocess.Popen([_program("postgres"), *options, *serial], **how)

    def _is_up(self) -> bool:
        command = [_program("pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(self.port), "-U", "shop"]
        return subprocess.run(command, check=False).returncode == 0

    def _database(self, port: int) -> dict[str, Any]:
        address = {"HOST": "127.0.0.1", "PORT": port}
        return {"ENGINE": "django.db.backends.postgresql", "USER": "shop", "NAME": "postgres", **address}


def _program(name: str) -> str:
    return program(name, package="postgresql", more=debian_places())
