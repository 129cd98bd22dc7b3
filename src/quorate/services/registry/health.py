"""Health checks. An instance runs them itself, so nodes never connect to addresses that clients have named."""

import asyncio
import functools
import logging
import re
import threading
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from quorate.base.env import Address, Streams
from quorate.kernel.errors import UsageError
from quorate.services.rpc.interface import limited
from quorate.services.running import run_function

Check: TypeAlias = str | Callable[[], bool | Awaitable[bool | None] | None]
"""The word "tcp", an HTTP path, or a function. A function fails by raising an exception or by returning False."""

log = logging.getLogger("quorate.registry")

FAILURE_COUNT_MAX: Final = 3
_TIMEOUT_S: Final = 2.0


def health_check(check: Check, streams: Streams, address: Address) -> Callable[[], Awaitable[object]]:
    """Return any kind of check as an asynchronous function."""
    if callable(check):
        return functools.partial(run_function, limited(check, threading.Semaphore()))
    if not re.fullmatch(r"tcp|/[!-~]*", str(check)):
        raise UsageError(f'a check must be "tcp", a path such as "/health", or a function, got {check!r}')
    return functools.partial(_connect, streams, address, check)


async def _connect(streams: Streams, address: Address, path: str) -> None:
    reader = asyncio.StreamReader()
    transport = await streams.connect(address, lambda: asyncio.StreamReaderProtocol(reader))
    try:
        if path != "tcp":
            host = f"[{address.host}]" if ":" in address.host else address.host
            transport.write(f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
            status = await reader.readline()
            # Servers log an error if a client leaves before the end of the response.
            while await reader.read(65_536):
                pass
            if not re.match(rb"HTTP/1\.[01] 2\d\d", status):
                raise ValueError(f"the response to {path} begins with {status[:60]!r}")
    finally:
        transport.abort()


class Probe:
    """The state of one check. It fails until its first success, and after three failures in a row."""

    def __init__(self, check: Check | None, streams: Streams, address: Address) -> None:
        self._check = None if check is None else health_check(check, streams, address)
        self._address = address
        self._failure_count = 0
        self._has_passed = False

    async def passes(self) -> bool:
        """Run the check once, and return the state."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if self._check is not None and await self._check() is False:
                    raise ValueError("it returned False")
            self._failure_count, self._has_passed = 0, True
        except Exception as cause:  # noqa: BLE001 - any error of a check is its result
            self._failure_count += 1
            if self._failure_count == FAILURE_COUNT_MAX:
                log.warning("a health check of %s fails: %r", self._address, cause)
        return self._has_passed and self._failure_count < FAILURE_COUNT_MAX
