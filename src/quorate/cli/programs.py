"""Child processes that run until a signal: any program, and Envoy, which first finishes its requests."""

import asyncio
import contextlib
import json
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorate.base.system.operating_system import guard_child, raise_file_limit, signal_at_parent_death
from quorate.cli.envoy import INBOUND, Bootstrap
from quorate.cli.envoy_reports import FLUSH_S, LINE_FORMAT, Reports

_POLL_S: Final = 0.1
_UNFINISHED: Final = f"^http.{INBOUND}.downstream_(rq_active|cx_tx_bytes_buffered)$"


class Program:
    """One run of a command."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = list(command)
        self._dies_with_parent = False
        self._stderr: int | None = None

    async def run_until(self, stop: asyncio.Event) -> None:
        """Start the program, and return when it has ended or `stop` is set."""
        # In a session of its own, so that Ctrl-C does not stop it before it has drained.
        self._child = await asyncio.create_subprocess_exec(
            *self._command,
            start_new_session=True,
            preexec_fn=signal_at_parent_death if self._dies_with_parent else None,
            stderr=self._stderr,
        )
        if self._dies_with_parent:
            guard_child(self._child.pid)
        self._ended = asyncio.create_task(self._wait(), name="wait for the program")
        self._ended.add_done_callback(lambda _: stop.set())
        await stop.wait()

    async def _wait(self) -> int:
        while self._child.stderr is not None and (data := await self._child.stderr.read(1 << 16)):
            with contextlib.suppress(OSError):
                sys.stderr.write(data.decode(errors="replace"))
        return await self._child.wait()

    async def stop(self) -> int:
        """Stop the program, and return its exit status. SIGINT now kills it."""
        if self._child.returncode is None:
            asyncio.get_running_loop().add_signal_handler(signal.SIGINT, self._child.kill)
            await self._finish()
            with contextlib.suppress(ProcessLookupError):
                self._child.terminate()
        status = await self._ended
        return status if status >= 0 else 128 - status

    async def _finish(self) -> None:
        """Wait for work that SIGTERM would cut off."""


class Envoy(Program):
    """Envoy drops all requests on SIGTERM, so it first gets up to `grace_s` seconds to finish them."""

    def __init__(
        self, path: str, bootstrap: Bootstrap, grace_s: float, reports: Reports | None, overdue_s: float
    ) -> None:
        # Only this user can enter the directory, and so reach Envoy's administration interface.
        self._directory = TemporaryDirectory(prefix="quorate-")
        self._socket = str(Path(self._directory.name, "envoy"))
        self._reports, self._log = reports, str(Path(self._directory.name, "attempts"))
        self._reading = contextlib.AsyncExitStack()
        bootstrap.log_attempts(self._log, LINE_FORMAT, overdue_s)
        config = json.dumps(bootstrap.to_json() | {"admin": {"address": {"pipe": {"path": self._socket}}}})
        Path(self._directory.name, "envoy.json").write_text(config, "utf-8")
        options = ["--disable-hot-restart", "--log-level", "warning", "--drain-strategy", "immediate"]
        options += ["--file-flush-interval-msec", f"{FLUSH_S * 1000:.0f}"]
        super().__init__([path, *options, "--config-path", f"{self._directory.name}/envoy.json"])
        self._grace_s = grace_s
        # Envoy would stop serving while its log is not read.
        self._stderr = asyncio.subprocess.PIPE
        # Each request needs two sockets, and the usual soft limit is 1,024.
        with contextlib.suppress(ValueError, OSError):
            raise_file_limit(sys.maxsize)
        self._dies_with_parent = True  # otherwise Envoy would keep its port after SIGKILL to this process

    async def run_until(self, stop: asyncio.Event) -> None:
        """Start Envoy, and count its requests until `stop` has returned."""
        if self._reports is not None:
            await self._reading.enter_async_context(self._reports.reading(self._log))
        await super().run_until(stop)

    async def stop(self) -> int:
        """Refuse new connections, finish the requests, stop Envoy, and return its exit status."""
        with self._directory:
            async with self._reading:
                return await super().stop()

    async def _finish(self) -> None:
        # OSError: the time is over, or Envoy has not started yet or has ended.
        with contextlib.suppress(OSError):
            async with asyncio.timeout(self._grace_s):
                await self._ask("POST /healthcheck/fail")  # responses now close their connections
                await self._ask("POST /drain_listeners?inboundonly")
                while True:
                    await asyncio.sleep(_POLL_S)
                    lines = (await self._ask(f"GET /stats?filter={_UNFINISHED}")).splitlines()
                    if all(line.endswith(b": 0") for line in lines if line.startswith(b"http.")):
                        return

    async def _ask(self, request: str) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._socket)
        with contextlib.closing(writer):
            writer.write(f"{request} HTTP/1.1\r\nHost: envoy\r\nConnection: close\r\n\r\n".encode())
            return await reader.read()
