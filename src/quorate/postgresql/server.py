"""Starts and stops one server of PostgreSQL, which never outlives this process."""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Final, TypeAlias

from quorate.base.system.operating_system import parents_by_process
from quorate.kernel.errors import Stopped, UsageError
from quorate.postgresql.programs import Programs

_Process: TypeAlias = subprocess.Popen[bytes]

_IPC_RMID: Final = 0
_POLL_S: Final = 0.01
# The guard's input ends when this process ends, even if it is killed. The kernel's signal for the death of a parent
# would not do: it also comes when only the thread that started the program ends, and macOS lacks it.
_GUARD: Final = """read -r _
kill -s "$1" -- "-$2"; kill -s CONT -- "-$2"
[ -n "$4" ] || exit
count=0; while [ -e "$3/postmaster.pid" ] && [ $count -lt 100 ]; do sleep 0.1; count=$((count + 1)); done
rm -rf "$4"
"""


def _start_guard(signal_name: str, group_id: int, data: Path | str = "", scratch: Path | str = "") -> _Process:
    """Have a signal sent to a process group after this process has ended. `scratch` is removed after the server."""
    return subprocess.Popen(
        ["/bin/sh", "-c", _GUARD, "quorate-guard", signal_name, str(group_id), data, scratch],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        start_new_session=True,
    )


def run_while(
    programs: Programs,
    command: list[str],
    is_wanted: Callable[[], bool],
    *,
    directory: Path | str = "/",
    session_options: str = "",
) -> None:
    """Run a program without a time limit. Raise UsageError if it fails, or Stopped if it is not wanted."""
    name, *arguments = command
    options = programs.process_options()
    options["cwd"] = directory
    options["env"]["PGOPTIONS"] = session_options
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(
            [programs.path(name), *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            **options,
        )
        with process, _start_guard("KILL", process.pid) as guard:
            while process.poll() is None:
                if not is_wanted():  # closing the guard's input ends the program
                    raise Stopped(f"{name} was interrupted")
                time.sleep(_POLL_S)
            guard.kill()
        if process.returncode:
            raise UsageError(f"{name} of PostgreSQL failed: {_last_lines(output)}")


def _last_lines(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, os.SEEK_END) - 8_000))
    lines = [line for line in file.read().decode(errors="replace").splitlines() if "the database system is" not in line]
    return " ".join([line for line in lines if re.search("FATAL|PANIC|error|terminated by", line)][-2:] or lines[-3:])


class Server:
    """The server of one data directory. It can be started again after it has ended.

    Args:
        programs: its installation.
        data: its data directory.
        log: the file to which it appends its output.
        scratch: a folder to remove if this process ends while the server runs.
    """

    def __init__(self, programs: Programs, data: Path, log: Path, *, scratch: Path | None = None) -> None:
        self.programs = programs
        self.data = data
        self.log = log
        self._scratch = scratch
        self._process: _Process | None = None
        self._guard: _Process | None = None
        self._was_killed = False

    @property
    def pid(self) -> int | None:
        """The id of the postmaster, or None if it does not run."""
        if self._process is not None and self._process.poll() is not None:
            self._forget()
        return None if self._process is None else self._process.pid

    def start(self, *options: str | Path) -> None:
        """Start it with some options of `postgres`, without waiting for it."""
        assert self.pid is None, "one server for a data directory"
        self._was_killed = False
        with self.log.open("ab") as output:
            self._process = subprocess.Popen(
                [self.programs.path("postgres"), "-D", self.data, *options],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                **self.programs.process_options(),
            )
        self._guard = _start_guard("QUIT", self._process.pid, self.data, self._scratch or "")

    def status(self) -> str:
        """Return "launched" (it takes no signals yet), "starting", "standby", "ready", "stopping" or "stopped"."""
        if (pid := self.pid) is None:
            return "stopped"
        lines = _lock_file_of(self.data)
        return lines[7].strip() if len(lines) > 7 and lines[0] == str(pid) else "launched"

    def is_ready(self) -> bool:
        """Return whether it accepts connections. Raise UsageError if it has ended."""
        status = self.status()
        if status == "stopped":
            raise UsageError(f"PostgreSQL has ended: {self.last_words()}")
        return status == "ready"

    def wait_until_ready(self, timeout_s: float) -> None:
        """Wait until it accepts connections, or raise UsageError."""
        deadline = time.monotonic() + timeout_s
        while not self.is_ready():
            if time.monotonic() > deadline:
                raise UsageError(f"PostgreSQL did not start within {timeout_s:g} s: {self.last_words()}")
            time.sleep(_POLL_S)

    def last_words(self) -> str:
        """Return the last errors in its log, or else the last lines. A killed postmaster has logged no cause."""
        if self._was_killed:
            return "the postmaster was terminated by signal 9"
        with self.log.open("rb") as file:
            return _last_lines(file)

    def signal(self, number: int) -> None:
        """Send a signal to the postmaster, if it runs. Another thread may call this."""
        if (process := self._process) is not None:
            process.send_signal(number)

    def stop(self, *, is_immediate: bool = False) -> None:
        """End it and wait. An immediate end writes no checkpoint, so the next start replays the WAL."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT if is_immediate else signal.SIGINT)
            self._process.wait()
            self._forget()

    def kill(self) -> None:
        """End all its processes at once, also if they are paused."""
        if self._process is None:
            return
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGSTOP)  # so that it starts no further process
            children = [child for child, parent in parents_by_process().items() if parent == self._process.pid]
            for pid in [*children, self._process.pid]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._process.wait()
            remove_shared_memory(self.data)
            # Otherwise the next start fails until the kernel has removed the last of those processes.
            (self.data / "postmaster.pid").unlink(missing_ok=True)
        self._forget()

    def _forget(self) -> None:
        """End the guard, because another process may get the id of the server."""
        self._was_killed = self._process is not None and self._process.returncode == -signal.SIGKILL
        if self._guard is not None:
            with self._guard:
                self._guard.kill()
        self._process = self._guard = None


def _lock_file_of(data: Path) -> list[str]:
    """Return the lines of postmaster.pid. Source: PostgreSQL's pidfile.h."""
    try:
        return (data / "postmaster.pid").read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return []


def remove_shared_memory(data: Path) -> None:
    """Remove the System V shared memory segment of a killed server.

    Every server has one, to detect a second server on the same data. After a crash it remains until the server starts
    again in the same directory. The seventh line of the lock file has the segment's key and number.
    """
    with contextlib.suppress(IndexError, ValueError):  # the server was shut down cleanly or never ran
        ctypes.CDLL(None).shmctl(int(_lock_file_of(data)[6].split()[1]), _IPC_RMID, None)
