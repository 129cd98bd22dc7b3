"""Shares an embedded store between the processes of a project in development.

Only one process can open a directory, but a developer runs several: the server, which the autoreloader replaces,
`migrate`, a task worker, parallel tests. So the first one starts the store in a background process, all connect to it
on the loopback interface, and it ends with the last one. They coordinate through locks on three files in the directory,
which the kernel releases when a process dies:

- `shared.users`: each user holds a shared lock. The store waits for the exclusive lock, and keeps it while it stops.
- `shared.start`: a user holds it while it looks for the store and starts it. The store shares it until it is ready,
  because the autoreloader may end that user meanwhile.
- `shared.address`: the store holds it while it runs. It contains the password, so only its owner can read it.
"""

import asyncio
import contextlib
import fcntl
import functools
import os
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from quorate.base.system.shutdown import closers
from quorate.kernel.errors import QuorateError, UsageError

_STOP_S_MAX: Final = 10.0


def _open(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = _open(path)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _can_lock(path: Path, mode: int) -> bool:
    with _opened(path) as descriptor:
        try:
            fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


def _is_running(directory: Path) -> bool:
    return not _can_lock(directory / "shared.address", fcntl.LOCK_SH)


@functools.cache
def address_of(directory_name: str) -> tuple[str, str]:
    """Return host:port and password of the store in a directory. It runs until this process and its forks have ended.

    Raises:
        UsageError: The store cannot be started; the message says why.
    """
    if directory_name == ":memory:":
        raise UsageError("the processes of a Django project cannot share a store in :memory:; name a directory")
    directory = Path(directory_name).resolve()
    try:
        directory.mkdir(parents=True, exist_ok=True)
        with _opened(directory / "shared.users") as users, _opened(directory / "shared.start") as start:
            fcntl.flock(users, fcntl.LOCK_SH)
            fcntl.flock(start, fcntl.LOCK_EX)
            try:
                if not _is_running(directory):
                    _start(directory, start)
            finally:
                fcntl.flock(start, fcntl.LOCK_UN)  # another thread may have forked
            closers.append(functools.partial(_leave, directory, os.dup(users)))
            address, _, password = (directory / "shared.address").read_text(encoding="ascii").partition(" ")
            return address, password
    except OSError as cause:
        raise UsageError(f"the store in {directory} cannot be opened: {cause}") from cause


def _start(directory: Path, start: int) -> None:
    log = directory / "shared.log"
    python = sys.executable
    if "uwsgi" in sys.modules:  # it names its own program there
        python = str(Path(sys.exec_prefix, "bin", "python3"))
    command = [python, "-P", "-m", __name__, str(directory), str(start)]
    with log.open("wb") as errors:
        # In a session of its own, so that it outlives Ctrl-C until the workers have drained.
        subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            env={**os.environ, "PYTHONOPTIMIZE": ""},
            pass_fds=[start],
            start_new_session=True,
            check=False,
        )
    if not _is_running(directory):
        reason = log.read_text(encoding="utf-8", errors="replace").strip()
        raise UsageError(f"the store in {directory} cannot be opened: {reason}")


def _leave(directory: Path, users: int) -> None:
    """Wait for the end of the store if this was its last user, so that the next command can move the directory."""
    os.close(users)
    deadline, path = time.monotonic() + _STOP_S_MAX, directory / "shared.users"
    with contextlib.suppress(OSError):  # the directory is gone
        while _is_running(directory) and time.monotonic() < deadline:
            if not _can_lock(path, fcntl.LOCK_EX) and _can_lock(path, fcntl.LOCK_SH):
                return
            time.sleep(0.01)


async def _serve(directory: Path, start: int) -> None:
    from quorate.api import Member, open_member

    loop, is_unused, password = asyncio.get_running_loop(), asyncio.Event(), secrets.token_hex(16)

    def wait_for_users() -> None:
        fcntl.flock(_open(directory / "shared.users"), fcntl.LOCK_EX)
        loop.call_soon_threadsafe(is_unused.set)

    with _opened(directory / "shared.address") as address:
        async with open_member(Member, directory, password=password) as member:
            os.ftruncate(address, 0)
            os.write(address, f"{member.server.redis_address} {password}".encode())
            fcntl.flock(address, fcntl.LOCK_EX)
            os.close(start)
            os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # the end of the pipe reports that the store is ready
            threading.Thread(target=wait_for_users, daemon=True).start()
            await is_unused.wait()


def _main() -> None:
    if os.fork():  # the store is not a child of its first user, which may end long before it
        os._exit(0)
    from quorate.base.runtime import new_loop

    try:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(_serve(Path(sys.argv[1]), int(sys.argv[2])))
    except (QuorateError, OSError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _main()
