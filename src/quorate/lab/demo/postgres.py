"""A private PostgreSQL that can be killed and started again."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, program
from quorate.lab.systems.postgres import debian_places, remove_shared_memory

_SERVER: Final = NodeId(1)
_TOOL_TIMEOUT_S: Final = 120
_SETTINGS: Final = """
listen_addresses = ''
port = 5432
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
"""
_SHOP: Final = "CREATE ROLE shop LOGIN\nCREATE DATABASE shop OWNER shop\n"


def find_programs() -> Path:
    """Return the directory of PostgreSQL's programs. Raise NotInstalled if there is none."""
    return Path(program("postgres", package="postgresql", more=debian_places())).resolve().parent


def _server_user() -> str | None:
    """Return another user if this one is root, which PostgreSQL refuses."""
    if os.geteuid() != 0:
        return None
    try:
        return pwd.getpwnam("postgres").pw_name
    except KeyError:
        return "daemon"


class ShopPostgres:
    """Has the database `shop`, whose owner `shop` is not a superuser. Its only socket is in the directory `host`."""

    def __init__(self, data: Path, host: Path, log: Path) -> None:
        self.data = data
        self.host = host
        self.user = _server_user()
        self._log = log
        self._programs = find_programs()
        self._children = Children(with_families=True, user=self.user)

    def run_tool(self, name: str, *arguments: str | Path, given: str = "") -> None:
        """Run a program of PostgreSQL as the user of the server. Raise Unreachable if it fails."""
        done = subprocess.run(
            [self._programs / name, *arguments],
            input=given,
            capture_output=True,
            text=True,
            cwd=self.host,
            env={key: value for key, value in os.environ.items() if not key.startswith("PG")},
            user=self.user,
            timeout=_TOOL_TIMEOUT_S,
            check=False,
        )
        if done.returncode:
            raise errors.Unreachable(f"{name} has failed: {done.stderr.strip()}")

    def start(self, *options: str) -> None:
        """Start the server, without waiting for it. The first start creates the data."""
        if not (self.data / "PG_VERSION").exists():
            self.run_tool("initdb", "-D", self.data, "-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "-N")
            with (self.data / "postgresql.conf").open("a", encoding="utf-8") as file:
                file.write(_SETTINGS)
            self.run_tool("postgres", "--single", "-F", "-D", self.data, "postgres", given=_SHOP)
        command = [str(self._programs / "postgres"), "-D", str(self.data), "-k", str(self.host), *options]
        self._children.start(_SERVER, command, log=self._log, directory=self.host)

    def is_ready(self) -> bool:
        """Return whether it accepts connections. Raise Unreachable if it has ended."""
        pid = self._children.pid(_SERVER)
        if pid is None:
            raise errors.Unreachable(f"PostgreSQL has ended; see {self._log}")
        try:
            words = (self.data / "postmaster.pid").read_bytes().split()
        except FileNotFoundError:
            return False
        return words[:1] == [b"%d" % pid] and words[-1] == b"ready"

    def kill(self) -> None:
        """Kill all its processes at once."""
        if self._children.is_running(_SERVER):
            self._children.send(_SERVER, signal.SIGKILL)
            remove_shared_memory(self.data)
            # Otherwise the next start fails until the kernel has removed the last of those processes.
            (self.data / "postmaster.pid").unlink(missing_ok=True)


@contextmanager
def shop_postgres(data: Path, log: Path) -> Iterator[ShopPostgres]:
    """Yield a server that has not started, and kill it afterwards.

    If its user cannot reach `data`, as below /root, it works on a temporary copy, which replaces `data` at the end.
    """
    data = data.absolute()
    data.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="quorate-postgres-") as host:
        server = ShopPostgres(data, Path(host), log)
        if user := server.user:
            probe = subprocess.run(["test", "-d", data], user=user, group=user, extra_groups=[], check=False)
            if probe.returncode:
                server.data = shutil.copytree(data, server.host / "data")
            subprocess.run(["chown", "-R", user, host, server.data], check=True)
        try:
            yield server
        finally:
            server.kill()
            if server.data != data:
                shutil.rmtree(data)
                shutil.move(server.data, data)
