"""Serves health, status, metrics, the console and the service registry, one request per connection."""

import asyncio
import hmac
import re
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final, Protocol, cast

import msgspec

from quorate.base.common.instances import InstanceList
from quorate.base.env import Address, Env, Listener, Timer, Tracer
from quorate.kernel import SECOND, Duration
from quorate.kernel.errors import Refused
from quorate.node.doors.access import Users
from quorate.node.doors.http.consul import WAITING_COUNT_MAX, ConsulApi, ConsulQuery, read_query
from quorate.node.doors.http.discovery import PATHS, discover
from quorate.node.doors.http.gate import admit
from quorate.node.doors.http.health import probe, quorum_problem
from quorate.node.doors.http.metrics import render_metrics
from quorate.node.doors.http.overview import Overview
from quorate.node.doors.http.request import (
    APPLICATION_PATH,
    CONSUL_PATH,
    DRILLS_PATH,
    HttpRequest,
    Refusal,
    RequestReader,
)
from quorate.node.store import NodeInfo

APPLICATION_TIMEOUT_S: Final = 60
_TEXT: Final = "text/plain; charset=utf-8"
_JSON: Final = "application/json"
_METRICS: Final = "text/plain; version=0.0.4; charset=utf-8"
_POLICY: Final = (
    "default-src 'self'; img-src data:; object-src 'none'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; require-trusted-types-for 'script'"
)
_NOT_FOUND: Final = (
    "not found; available: /, /live, /ready[/KEYSPACE], /in-sync, /health, /postgresql/ready, /postgresql/primary, "
    "/status, /metrics, /services"
)
_NO_RUNBOOK: Final = "this installation has no runbook; see docs/operations/runbook.md in the manual"
_DRILL_DURATION_S: Final = 30
_LITERAL_HOST: Final = re.compile(rb"(localhost|[\d.]*|\[[\da-f:.]+\])(:\d+)?", re.IGNORECASE)
_CONSOLE: Final = {
    path: (f"text/{kind}; charset=utf-8", Path(__file__).with_name(name).read_bytes())
    for path, name, kind in (
        ("/", "console.html", "html"),
        ("/console.css", "console.css", "css"),
        ("/console.js", "console.js", "javascript"),
        ("/application.js", "application.js", "javascript"),
        ("/postgresql.js", "postgresql.js", "javascript"),
    )
}


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpConfig:
    """Limits of the HTTP port."""

    # Concurrent connections; further ones are closed immediately.
    connection_count_max: int = 256
    # Maximum duration of a connection, from accepting it to the last byte of the response.
    timeout: Duration = Duration(5 * SECOND)
    # The bearer token with which a client sees the names of users' data; "" if no client does.
    password: str = ""
    # The parts that need a login: "status", "registry".
    closed: tuple[str, ...] = ()
    # Whether every client of this port can also use the Redis port. Only then does `password` stand for `default`.
    reaches_data: bool = False


class _Application(Protocol):
    async def answer(self, request: HttpRequest, address: str, default_password: str) -> bytes | Refusal: ...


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
        catalog: InstanceList | None = None,
    ) -> None:
        self.env = env
        self.config = config or HttpConfig()
        self._info = info
        self._numbers = numbers
        self._overview = overview or (lambda _has_names: Overview(info(), dict(numbers())))
        self._catalog = catalog
        self.consul = None if catalog is None else ConsulApi(env, catalog, lambda: quorum_problem(info()) is None)
        # Takes the kind of a drill and its duration in seconds, or raises Refused.
        self.start_drill: Callable[[str, int], None] | None = None
        # Whether only this machine can connect, and no certificate protects the name.
        self.is_local = False
        self._listeners: list[Listener] = []
        self.connections: dict[_Connection, None] = {}
        # Blocking queries. They have their own limit, so that they and short requests do not displace each other.
        self.waiting: dict[_Connection, None] = {}
        # The places of `limits.client_count_max` that the Redis port leaves. The node has files only for that many.
        self.free_client_count: Callable[[], int] = lambda: 0
        self.tracer: Tracer | None = None
        # Markdown, for the links of the alerts in the console.
        self.runbook = ""
        self.request_count = 0
        self.refused_count = 0
        self.users: Users | None = None
        self.application: _Application | None = None
        # Requests of `application` in progress. An action continues if its client leaves.
        self.tasks: dict[asyncio.Task[None], None] = {}

    async def start(self, address: Address, tls: ssl.SSLContext | None = None) -> Address:
        """Listen; return the address in use.

        Raises:
            OSError: the address cannot be bound; the message contains it.
        """
        listener = await self.env.streams.listen(address, lambda: _Connection(self), tls=tls)
        self._listeners.append(listener)
        self.is_local = tls is None and listener.address.host.startswith(("127.", "::1", "localhost"))
        return listener.address

    async def stop(self) -> None:
        """Stop listening and close every connection. Responses are short, so there is nothing to wait for."""
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        for connection in [*self.connections, *self.waiting]:
            connection.close()
        for task in self.tasks:
            task.cancel()
        await asyncio.sleep(0)

    def answer(self, request: HttpRequest) -> tuple[int, str, bytes]:
        """Return status, content type and body of the response."""
        span = self.tracer.serve(request.method, request.trace) if self.tracer else None
        status, content_type, body = self._route(request)
        if span is not None:
            span.attributes |= {"http.request.method": request.method, "http.response.status_code": status}
            if status == 200:  # other paths, and the rest of this one, are data of the client
                span.name += " /" + request.path.split("/")[1]
            span.end(str(status) if status >= 500 else "")
        return status, content_type, body

    def _route(self, request: HttpRequest) -> tuple[int, str, bytes]:
        self.request_count += 1
        if self._catalog is not None and request.path.startswith(PATHS):
            status, content = discover(self._catalog, request)
            return status, _JSON, msgspec.json.encode(content) + b"\n"
        if request.path in _CONSOLE:
            return 200, *_CONSOLE[request.path]
        if request.path == "/runbook.md":
            return _text(200, self.runbook) if self.runbook else _text(404, _NO_RUNBOOK)
        if request.path in ("/metrics", "/overview"):
            return self._observe(request)
        if request.path.startswith(DRILLS_PATH):
            return self._drill(request)
        if request.path == "/status":
            body = {"node": msgspec.to_builtins(self._info()), "numbers": dict(self._numbers())}
            return 200, _JSON, msgspec.json.format(msgspec.json.encode(body)) + b"\n"
        return _text(*(probe(request.path, self._info()) or (404, _NOT_FOUND)))

    def _has_password(self, request: HttpRequest) -> bool | None:
        """Return whether the bearer token is right; None without one. Other schemes are meant for a proxy."""
        scheme, _, token = request.authorization.partition(b" ")
        if scheme.lower() != b"bearer":
            return None
        return bool(self.config.password) and hmac.compare_digest(token, self.config.password.encode())

    def _observe(self, request: HttpRequest) -> tuple[int, str, bytes]:
        if (has_password := self._has_password(request)) is False:
            return _text(401, "the password is wrong, or this node has no http_password")
        overview = self._overview(has_password or request.may_see_names)
        if request.path == "/metrics":
            return 200, _METRICS, render_metrics(overview)
        return 200, _JSON, msgspec.json.encode(msgspec.structs.replace(overview, may_drill=bool(has_password)))

    def _drill(self, request: HttpRequest) -> tuple[int, str, bytes]:
        # A browser never adds a bearer token by itself, so another site cannot forge this request.
        if not self._has_password(request):
            return _text(401, "drills need http_password as a bearer token")
        kind, _, duration = request.path.removeprefix(DRILLS_PATH).partition("/")
        if request.method != "POST" or (duration and not duration.isdecimal()) or self.start_drill is None:
            return _text(400, "send POST /drills/KIND[/SECONDS] to a node")
        try:
            self.start_drill(kind, int(duration or _DRILL_DURATION_S))
        except Refused as cause:
            return _text(409, str(cause))
        return _text(202, "accepted")


def _text(status: int, line: str) -> tuple[int, str, bytes]:
    return status, _TEXT, line.encode(errors="backslashreplace") + b"\n"


class _Connection(asyncio.Protocol):
    """One client: one request, one response, then close."""

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._reader = RequestReader()
        self._transport: asyncio.Transport | None = None
        self._timer: Timer | None = None
        self._is_answered = False
        self._login: asyncio.Task[None] | None = None
        self._view: asyncio.Task[None] | None = None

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
        self._server.waiting.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
        if self._view is not None:
            self._view.cancel()

    def data_received(self, data: bytes) -> None:
        if self._is_answered or self._login or self._transport is None:
            return
        found, users = self._reader.feed(data), self._server.users
        # DNS rebinding: a web page can point its own name at loopback, and then read responses and guess passwords.
        if isinstance(found, HttpRequest) and self._server.is_local and not _LITERAL_HOST.fullmatch(found.host):
            found = Refusal(403, "this port listens on loopback, so the Host header must be localhost or an IP address")
        application = self._server.application
        if application and isinstance(found, HttpRequest) and found.path.startswith(APPLICATION_PATH):
            self._login = task = self._server.env.background.spawn(
                self._serve(found, self._address(), application), name="console"
            )
            self._view = None if found.method == "POST" else task
            self._server.tasks[task] = None
            task.add_done_callback(self._server.tasks.pop)
        elif self._server.consul and isinstance(found, HttpRequest) and found.path.startswith(CONSUL_PATH):
            self._view = self._server.env.background.spawn(
                self._serve_consul(found, self._server.consul), name="Consul query"
            )
            self._login = self._view
        elif users and isinstance(found, HttpRequest) and (found.authorization or self._server.config.closed):
            self._login = self._server.env.background.spawn(
                self._log_in(found, self._address(), users), name="HTTP login"
            )
        else:
            self._respond(found)

    def _address(self) -> str:
        return str(((self._transport and self._transport.get_extra_info("peername")) or "?")[0])

    async def _serve(self, request: HttpRequest, address: str, application: _Application) -> None:
        server, config = self._server, self._server.config
        self._allow_time(APPLICATION_TIMEOUT_S)
        server.request_count += 1
        found = await application.answer(request, address, config.password if config.reaches_data else "")
        if self._transport is not None and not self._transport.is_closing():
            response = _text(found.status, found.reason) if isinstance(found, Refusal) else (200, _JSON, found)
            self._answer(*response, has_body=request.method != "HEAD")

    def _allow_time(self, work_s: float) -> None:
        server = self._server
        if self._timer is not None and self._transport is not None:
            self._timer.cancel()
            self._timer = server.env.clock.call_after(
                Duration(round(work_s * SECOND) + server.config.timeout), self._abort
            )

    async def _serve_consul(self, request: HttpRequest, consul: ConsulApi) -> None:
        self._server.request_count += 1
        query = await self._check_token(request) or read_query(request)
        if isinstance(query, ConsulQuery) and query.known_index:
            # The user may lose its right while it waits.
            query = await self._block(query, consul) or await self._check_token(request) or query
        found = query if isinstance(query, Refusal) else await consul.answer(query)
        if self._transport is None or self._transport.is_closing():
            return
        if isinstance(found, Refusal):
            self._respond(found)
        else:
            body, headers = found
            self._answer(200, _JSON, body, has_body=request.method != "HEAD", headers=headers)

    async def _check_token(self, request: HttpRequest) -> Refusal | None:
        server = self._server
        if server.users is None:
            return None
        found = await admit(request, self._address(), server.users, server.config.password, server.config.closed)
        if not isinstance(found, Refusal):
            return None
        if found.status == 401:  # Consul's clients take that for "ACLs are disabled"
            return Refusal(403, "Permission denied: the token must be user:password, or http_password")
        return found

    async def _block(self, query: ConsulQuery, consul: ConsulApi) -> Refusal | None:
        server = self._server
        if len(server.waiting) >= min(WAITING_COUNT_MAX, server.free_client_count() // 2):
            return Refusal(429, f"this node already has {len(server.waiting)} blocking queries; ask another one")
        server.connections.pop(self, None)
        server.waiting[self] = None
        self._allow_time(query.wait_s)
        await consul.wait(query)
        self._allow_time(0)
        return None

    async def _log_in(self, request: HttpRequest, address: str, users: Users) -> None:
        found = await admit(request, address, users, self._server.config.password, self._server.config.closed)
        if self._transport is not None and not self._transport.is_closing():
            self._respond(found)

    def _respond(self, found: HttpRequest | Refusal | None) -> None:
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

    def _answer(
        self, status: int, content_type: str, body: bytes, *, has_body: bool, headers: Mapping[str, str] | None = None
    ) -> None:
        assert self._transport is not None, "a response needs a connection"
        self._is_answered = True
        allow = "Allow: GET, HEAD\r\n" if status == 405 else ""
        challenge = "WWW-Authenticate: Bearer\r\n" if status == 401 else ""
        more = "".join(f"{name}: {text}\r\n" for name, text in (headers or {}).items())
        head = (
            f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type: {content_type}\r\n"
            f"Content-Length: {len(body)}\r\nCache-Control: no-store\r\n{allow}{challenge}{more}"
            f"Content-Security-Policy: {_POLICY}\r\nX-Content-Type-Options: nosniff\r\nX-Frame-Options: DENY\r\n"
            "Connection: close\r\n\r\n"
        )
        self._transport.write(head.encode("ascii") + (body if has_body else b""))
        self._transport.close()
