"""Serves health, status, metrics, the console and the service registry, one request per connection."""

import asyncio
import hmac
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final, cast

import msgspec

from quorate.doors.http.discovery import PATHS, discover
from quorate.doors.http.metrics import render_metrics
from quorate.doors.http.overview import Overview
from quorate.doors.http.request import HttpRequest, Refusal, RequestReader
from quorate.env import Address, Env, Listener, Timer
from quorate.kernel import SECOND, Duration
from quorate.services import Catalog
from quorate.store import NodeInfo

_TEXT: Final = "text/plain; charset=utf-8"
_JSON: Final = "application/json"
_METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"
_POLICY: Final = "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
_CONSOLE: Final = {
    path: (f"text/{kind}; charset=utf-8", Path(__file__).with_name(name).read_bytes())
    for path, name, kind in (
        ("/", "console.html", "html"),
        ("/console.css", "console.css", "css"),
        ("/console.js", "console.js", "javascript"),
    )
}


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpConfig:
    """Limits of the HTTP port."""

    # Concurrent connections; further ones are closed immediately.
    connection_count_max: int = 256
    # Maximum duration of a connection, from accepting it to the last byte of the response.
    timeout: Duration = Duration(5 * SECOND)
    # A node further behind than this many entries is alive but not ready.
    ready_lag_count_max: int = 10_000
    # The bearer token with which a client sees the names of users' data; "" if no client does.
    password: str = ""


class HttpServer:
    """The HTTP server of one node.

    Args:
        env: provides streams and the clock.
        info: returns the status of the node.
        config: limits.
        numbers: returns further metrics by name for `/metrics` and `/status`, for example those of the Redis port.
        overview: returns what `/metrics` and the console show; its argument is whether to include names.
        catalog: the service registry.
    """

    def __init__(
        self,
        env: Env,
        info: Callable[[], NodeInfo],
        config: HttpConfig | None = None,
        numbers: Callable[[], Mapping[str, int | float]] = dict,
        overview: Callable[[bool], Overview] | None = None,
        catalog: Catalog | None = None,
    ) -> None:
        self.env = env
        self.config = config or HttpConfig()
        self._info = info
        self._numbers = numbers
        self._overview = overview or (lambda _has_names: Overview(info(), dict(numbers())))
        self._catalog = catalog
        self._listeners: list[Listener] = []
        self.connections: dict[_Connection, None] = {}
        self.request_count = 0
        self.refused_count = 0
        self.failed_login_count = 0

    async def start(self, address: Address, tls: ssl.SSLContext | None = None) -> Address:
        """Listen; return the address in use.

        Raises:
            OSError: the address cannot be bound; the message contains it.
        """
        listener = await self.env.streams.listen(address, lambda: _Connection(self), tls=tls)
        self._listeners.append(listener)
        return listener.address

    async def stop(self) -> None:
        """Stop listening and close every connection. Responses are short, so there is nothing to wait for."""
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        for connection in list(self.connections):
            connection.close()
        await asyncio.sleep(0)

    def answer(self, request: HttpRequest) -> tuple[int, str, bytes]:
        """Return status, content type and body of the response."""
        self.request_count += 1
        if self._catalog is not None and request.path.startswith(PATHS):
            status, content = discover(self._catalog, request)
            return status, _JSON, msgspec.json.encode(content) + b"\n"
        if request.path in _CONSOLE:
            return 200, *_CONSOLE[request.path]
        if request.path in ("/metrics", "/overview"):
            return self._observe(request)
        info = self._info()
        match request.path:
            case "/health":
                is_short = info.counters.get("disk_is_short", 0)
                fine = "ok, but the disk is short of space" if is_short else "ok"
                return self._health(_health_problem(info), fine)
            case "/ready":
                lag_count = info.commit_index - info.applied_index
                slow = f"{lag_count} entries behind" if lag_count > self.config.ready_lag_count_max else None
                # With a full disk, this node misses committed entries, and linearizable reads wait for them.
                full = info.write_refusal if info.counters.get("disk_is_full") else None
                return self._health(_problem(info) or full or slow)
            case path if path.startswith("/ready/"):
                return self._health(_keyspace_problem(info, path.removeprefix("/ready/")))
            case "/status":
                body = {"node": msgspec.to_builtins(info), "numbers": dict(self._numbers())}
                return 200, _JSON, msgspec.json.format(msgspec.json.encode(body)) + b"\n"
            case _:
                return (
                    404,
                    _TEXT,
                    b"not found; available: /, /health, /ready[/KEYSPACE], /status, /metrics, /services\n",
                )

    def _observe(self, request: HttpRequest) -> tuple[int, str, bytes]:
        scheme, _, token = request.authorization.partition(b" ")
        has_token = scheme.lower() == b"bearer"  # other schemes are meant for a proxy
        if has_token and not (self.config.password and hmac.compare_digest(token, self.config.password.encode())):
            self.failed_login_count += 1
            return 401, _TEXT, b"the password is wrong, or this node has no http_password\n"
        overview = self._overview(has_token)
        if request.path == "/metrics":
            return 200, _METRICS, render_metrics(overview)
        return 200, _JSON, msgspec.json.encode(overview)

    @staticmethod
    def _health(reason: str | None, fine: str = "ok") -> tuple[int, str, bytes]:
        if reason is None:
            return 200, _TEXT, fine.encode() + b"\n"
        return 503, _TEXT, reason.encode() + b"\n"


def _health_problem(info: NodeInfo) -> str | None:
    """Return why a node cannot do the work of its role, or None if it can."""
    if info.role == "witness":
        return "no space is left on this node's disk" if info.counters.get("disk_is_full") else _quorum_problem(info)
    return info.write_refusal if info.role == "edge" else _quorum_problem(info) or info.write_refusal


def _problem(info: NodeInfo) -> str | None:
    """Return why a node cannot serve requests now, or None if it can."""
    if info.role == "edge":
        return "an edge node serves only multi-leader keyspaces; use /ready/KEYSPACE"
    return "a witness serves no clients; use /health" if info.role == "witness" else _quorum_problem(info)


def _quorum_problem(info: NodeInfo) -> str | None:
    if info.lacks_quorum:
        return f"no quorum: nodes {[peer.node for peer in info.peers if not peer.reachable]} are not reachable"
    if info.leader is None:
        return f"no leader is known (this node is {info.role} in term {info.term})"
    if info.role != "leader" and info.peers:
        leader = next((peer for peer in info.peers if peer.node == info.leader), None)
        if leader is not None and not leader.reachable:
            return f"the leader, node {info.leader}, is not reachable from this node"
    return None


def _keyspace_problem(info: NodeInfo, name: str) -> str | None:
    """Return why a node cannot serve a keyspace now, or None if it can. Leaderless keyspaces need no leader."""
    keyspace = next((one for one in info.keyspaces if one.name == name), None)
    if keyspace is None:
        return f"there is no keyspace {name!r}"
    if not keyspace.is_leaderless:
        return _problem(info)
    return None if keyspace.counters.get("topology_version") else "this node does not yet know which nodes hold it"


class _Connection(asyncio.Protocol):
    """One client: one request, one response, then close."""

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._reader = RequestReader()
        self._transport: asyncio.Transport | None = None
        self._timer: Timer | None = None
        self._is_answered = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        server = self._server
        if len(server.connections) >= server.config.connection_count_max:
            # The oldest, which has not sent its request yet: clients that never do must not keep health checks out.
            server.refused_count += 1
            next(iter(server.connections))._abort()
        server.connections[self] = None
        self._timer = server.env.clock.call_after(server.config.timeout, self._abort)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._transport = None
        self._server.connections.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()

    def data_received(self, data: bytes) -> None:
        if self._is_answered or self._transport is None:
            return
        found = self._reader.feed(data)
        match found:
            case None:
                return
            case Refusal():
                self._server.refused_count += 1
                self._answer(found.status, _TEXT, found.reason.encode() + b"\n", has_body=True)
            case HttpRequest():
                self._answer(*self._server.answer(found), has_body=found.method != "HEAD")

    def close(self) -> None:
        """Close after sending pending output."""
        if self._transport is not None:
            self._transport.close()

    def _abort(self) -> None:
        self._server.connections.pop(self, None)
        if self._transport is not None:
            self._transport.abort()

    def _answer(self, status: int, content_type: str, body: bytes, *, has_body: bool) -> None:
        assert self._transport is not None, "a response needs a connection"
        self._is_answered = True
        allow = "Allow: GET, HEAD\r\n" if status == 405 else ""
        challenge = "WWW-Authenticate: Bearer\r\n" if status == 401 else ""
        head = (
            f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type: {content_type}\r\n"
            f"Content-Length: {len(body)}\r\nCache-Control: no-store\r\n{allow}{challenge}"
            f"Content-Security-Policy: {_POLICY}\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n"
        )
        self._transport.write(head.encode("ascii") + (body if has_body else b""))
        self._transport.close()
