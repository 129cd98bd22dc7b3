"""Reads Envoy's log of attempts from a named pipe, and counts them for the releases of their services.

Envoy writes a line when an attempt ends, so a refused connection counts even if the retry succeeds. It also writes one
at intervals while an attempt is open. Otherwise a request that hangs would not count until its client gives up.
"""

import asyncio
import contextlib
import json
import logging
import os
import urllib.request
from collections.abc import AsyncIterator, Callable, Sequence
from http.client import HTTPException
from typing import Final

from quorate.cli.access import Access
from quorate.kernel.errors import QuorateError, Unreachable

log = logging.getLogger("quorate.gateway")

LINE_FORMAT: Final = (
    "%ACCESS_LOG_TYPE% %UPSTREAM_CLUSTER% %UPSTREAM_HOST% %RESPONSE_CODE% %RESPONSE_FLAGS% "
    "%GRPC_STATUS_NUMBER% %START_TIME(%s.%9f)%\n"
)
FLUSH_S: Final = 0.1
"""Envoy collects lines for this time."""
# Envoy's flags for a connection that has failed, was closed or reset, has timed out, or has broken the protocol.
_BROKEN: Final = frozenset({"UF", "UC", "UR", "UT", "UPE", "SI"})
# UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS, which correspond to HTTP 5xx.
_GRPC_ERRORS: Final = frozenset({"2", "4", "12", "13", "14", "15"})
_RETRY_S: Final = 1.0
_TIMEOUT_S: Final = 5.0


class Attempts:
    """Judges the lines of the log. Each attempt counts once."""

    def __init__(self) -> None:
        # Attempts that have been counted because their response was overdue.
        self._overdue: set[str] = set()

    def judge(self, line: str) -> tuple[str, str, bool] | None:
        """Return service, address, and whether the attempt has failed; None if the line does not count."""
        kind, cluster, address, code, flags, grpc_status, started_at = line.split()
        attempt = f"{address} {started_at}"  # this log has no id of its own
        service, has_response = cluster.removesuffix("_grpc"), code not in ("0", "-")
        if kind == "UpstreamPeriodic":
            if has_response or attempt in self._overdue:
                return None
            self._overdue.add(attempt)
            return service, address, True
        if attempt in self._overdue:
            self._overdue.remove(attempt)
            return None
        # Either side may end a WebSocket by closing its connection.
        is_broken = code != "101" and not _BROKEN.isdisjoint(flags.split(","))
        is_error = code.startswith("5") or (service != cluster and grpc_status in _GRPC_ERRORS)
        return service, address, not has_response or is_broken or is_error


class Reports(asyncio.Protocol):
    """Sends the counts of one Envoy to the cluster. Envoy serves requests also while that is not possible.

    Args:
        access: The Redis addresses and the login.
        nodes: The option --nodes, if they must be asked for a Redis address in place of those; else empty.
        services: Those that this Envoy calls.
        name: Identifies it in a release.
    """

    def __init__(self, access: Access, nodes: str, services: Sequence[str], name: str) -> None:
        self._access, self._nodes, self._services, self._name = access, nodes, set(services), name
        self._recorders: dict[str, Callable[..., None]] = {}
        self._attempts, self._rest = Attempts(), ""

    @contextlib.asynccontextmanager
    async def reading(self, path: str) -> AsyncIterator[None]:
        """Create the pipe, and count its lines during a block."""
        os.mkfifo(path, 0o600)
        # Also for writing, so that it neither waits for Envoy nor ends with it.
        pipe = os.fdopen(os.open(path, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0)
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: self, pipe)
        reporting = asyncio.create_task(self._report(), name="report for releases")
        try:
            yield
        finally:
            await asyncio.sleep(FLUSH_S)  # for the last lines in the pipe
            transport.close()
            reporting.cancel()
            await asyncio.wait([reporting])

    def data_received(self, data: bytes) -> None:
        """Count the complete lines."""
        *lines, self._rest = (self._rest + data.decode("latin-1")).split("\n")
        for service, address, has_failed in filter(None, map(self._attempts.judge, lines)):
            if record := self._recorders.get(service):
                record(address, has_failed=has_failed)

    async def _report(self) -> None:
        warned = ""
        while True:
            try:
                await self._connect_and_report()
            except (QuorateError, OSError) as cause:
                if warned != (warned := str(cause)):
                    log.warning("releases do not see the requests of this Envoy: %s", cause)
            await asyncio.sleep(_RETRY_S)

    async def _connect_and_report(self) -> None:
        from quorate.api import connect
        from quorate.services import Catalog

        at = await asyncio.to_thread(self._ask_for_address) if self._nodes else self._access.at
        async with connect(f"quorate://{at}", **self._access.login) as db:
            for service in self._services:
                await Catalog(db.executor, service).load()  # a meter would hide a wrong address or login
            meters = {service: db.release(service)._gateway_meter(self._name) for service in self._services}
            self._recorders = {service: meter.record_at for service, meter in meters.items()}
            try:
                await asyncio.Event().wait()
            finally:
                with contextlib.suppress(QuorateError, TimeoutError):
                    async with asyncio.timeout(_TIMEOUT_S):
                        await asyncio.gather(*(meter.leave() for meter in meters.values()))

    def _ask_for_address(self) -> str:
        """Return the Redis address of the leader, from the HTTP port of any node."""
        from quorate.base.runtime import client_context

        login, is_plain, problem = self._access.login, self._nodes.startswith("http://"), "no leader is known"
        files = (login["certificate"], login["key"], login["authority"])
        tls = client_context(*files) if login["authority"] and not is_plain else None
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        if login["password"] and not is_plain:
            opener.addheaders = [("Authorization", f"Bearer {login['user']}:{login['password']}")]
        for node in self._nodes.split(","):
            url = f"{'https' if tls else 'http'}://{node.rpartition('://')[2]}/status"
            try:
                with opener.open(url, timeout=_TIMEOUT_S) as response:
                    if address := json.load(response)["node"]["leader_address"]:
                        return str(address)
            except (OSError, ValueError, LookupError, HTTPException) as cause:
                problem = f"{url}: {cause}"
        raise Unreachable(f"the nodes did not name a Redis address ({problem}); give one with --at")
