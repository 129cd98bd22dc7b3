"""Run a Maelstrom node as a child process that can be killed, paused and restarted."""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import guard_child
from quorate.kernel import errors
from quorate.lab.maelstrom.messages import BadMessage, Message, decode, encode
from quorate.lab.processes.children import die_with_parent

_LINE_BYTES_MAX: Final = 64 << 20
# Limit of the buffer for a node that does not read. Further messages are lost, as with a full network buffer.
_WAITING_BYTES_MAX: Final = 64 << 20


class Child:
    """The process of one node, over all its restarts.

    Args:
        name: the node's name.
        command: the program and its arguments.
        directory: the node's directory. Standard error goes to `<name>.log` in it, and `NODE_DATA` contains its path.
        heard: called with each message that the node sends.
        failed: called with a message if the node violates the protocol or exits by itself.
    """

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        directory: Path,
        heard: Callable[[Message], None],
        failed: Callable[[str], None],
    ) -> None:
        self.name = name
        self.is_paused = False
        self._command = command
        self._directory = directory
        self._heard = heard
        self._failed = failed
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the process exists, paused or not."""
        return self._process is not None

    async def start(self) -> None:
        """Start the process. Raise UsageError if the program cannot be started."""
        assert self._process is None, "the node is already running"
        log = self._open_log()
        try:
            self._process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=_LINE_BYTES_MAX,
                start_new_session=True,
                env={**os.environ, "NODE_DATA": str(self._directory)},
                preexec_fn=die_with_parent,
            )
        except OSError as cause:
            raise errors.UsageError(f"cannot start {self._command[0]}: {cause.strerror}") from cause
        finally:
            os.close(log)
        guard_child(self._process.pid)
        self._reading = asyncio.create_task(self._read(self._process))

    def send(self, message: Message) -> None:
        """Write a message to standard input. It is lost if the process does not run or does not read."""
        process = self._process
        if process is None or process.stdin is None or process.stdin.transport.is_closing():
            return
        if process.stdin.transport.get_write_buffer_size() < _WAITING_BYTES_MAX:
            process.stdin.write(encode(message))

    def pause(self) -> None:
        """Pause the process."""
        self._signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Resume the process."""
        self._signal(signal.SIGCONT)
        self.is_paused = False

    async def kill(self) -> None:
        """Kill the process without warning."""
        process, self._process, self.is_paused = self._process, None, False
        if process is None:
            return
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: the latter if it has ended
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.gather(self._reading, return_exceptions=True)

    def last_words(self) -> str:
        """Return the end of its standard error."""
        path = self._directory / f"{self.name}.log"
        return path.read_text("utf-8", errors="replace")[-2_000:].strip() if path.exists() else ""

    def _open_log(self) -> int:
        self._directory.mkdir(parents=True, exist_ok=True)
        return os.open(self._directory / f"{self.name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)

    def _signal(self, number: int) -> None:
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: the latter if it has ended
                os.killpg(self._process.pid, number)

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None, "standard output must be a pipe"
        while True:
            try:
                line = await process.stdout.readline()
            except ValueError:
                self._failed(f"{self.name} wrote a line longer than {_LINE_BYTES_MAX >> 20} MiB")
                return
            if not line:
                break
            if not line.strip():
                continue
            try:
                message = decode(line)
            except BadMessage as cause:
                words = line[:200].decode("utf-8", "replace").strip()
                self._failed(f"{self.name} wrote an invalid message to standard output ({cause}): {words}")
                return
            if message.src != self.name:
                self._failed(f"{self.name} sent a message with the wrong source {message.src!r}")
                return
            self._heard(message)
        status = await process.wait()
        if self._process is process:
            self._process = None
            self._failed(f"{self.name} exited unexpectedly with status {status}")
