"""Transports for httpx that replace the name of a service with the address of an instance."""

import contextlib
import math
from collections.abc import Callable, Iterator
from typing import Final, Protocol

from quorate.kernel.errors import Unreachable, UsageError
from quorate.resilience import Policy, Rejected, deadline_headers, remaining
from quorate.services.registry.balancer import Balancer, Target
from quorate.services.rpc.channels import CONNECT_S_MAX
from quorate.services.rpc.wire import TIMEOUT_S_MAX, TIMEOUT_S_MIN
from quorate.services.telemetry import observe, trace_headers

try:
    import httpx
except ImportError as cause:
    raise UsageError("a transport needs the package httpx: install Quorate with the extra 'http'") from cause

# RFC 9110, section 9.2.2.
_IDEMPOTENT: Final = ("GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE")
_RETRIED_STATUSES: Final = (502, 503, 504)
# A retry needs a connection while the failed response still holds one, so a full pool could block all requests.
_LIMITS: Final = httpx.Limits(max_connections=None, max_keepalive_connections=100)


class _Service(Protocol):
    name: str
    _balancer: Balancer

    async def load(self) -> object: ...
    def _policies(
        self, attempts: int, timeout_s: float, is_failure: Callable[[Exception], bool]
    ) -> dict[bool, Policy]: ...


class _ServerError(Exception):
    """Carries a response with a status of 500 or above through the balancer and the policy."""

    def __init__(self, status: int) -> None:
        self.status = status


def _is_failure(error: Exception) -> bool:
    is_local = isinstance(error, httpx.PoolTimeout | httpx.LocalProtocolError | httpx.UnsupportedProtocol)
    return isinstance(error, _ServerError | httpx.TransportError) and not is_local


def _may_retry(error: Exception) -> bool:
    return error.status in _RETRIED_STATUSES if isinstance(error, _ServerError) else _is_failure(error)


class _Exchange:
    """The attempts of one request."""

    def __init__(self, service: _Service, request: httpx.Request, sticky: str) -> None:
        # A body that is produced while it is sent cannot be sent again.
        self.is_idempotent = request.method in _IDEMPOTENT and isinstance(request.stream, httpx.ByteStream)
        # They stay open until the end, because the last one is the result if no later attempt gets a response.
        self.responses: list[httpx.Response] = []
        self._service, self._request, self._key = service, request, request.headers.get(sticky)
        self._has_deadline = remaining() is not None
        self._tried: list[Target] = []

    @contextlib.contextmanager
    def attempt(self) -> Iterator[httpx.Request]:
        """Yield the request for an instance. The block appends its response to `responses`."""
        request, headers = self._request, self._request.headers.copy()
        timeouts = dict(request.extensions.get("timeout", {}))
        timeouts["connect"] = min(timeouts.get("connect") or math.inf, CONNECT_S_MAX)
        if self._has_deadline:
            headers.update(deadline_headers())
            timeouts = {step: min(limit or math.inf, remaining() or TIMEOUT_S_MIN) for step, limit in timeouts.items()}
        headers.update(trace_headers())
        extensions = {"sni_hostname": self._service.name, **request.extensions, "timeout": timeouts}
        with self._service._balancer.attempt(self._tried, self._key, _is_failure) as instance:
            url = request.url.copy_with(host=instance.host, port=instance.port)
            yield httpx.Request(request.method, url, headers=headers, stream=request.stream, extensions=extensions)
            if self.responses[-1].is_server_error:
                raise _ServerError(self.responses[-1].status_code)


@contextlib.contextmanager
def _errors_of_httpx() -> Iterator[None]:
    try:
        yield
    except _ServerError:
        pass
    except Unreachable as cause:
        raise httpx.ConnectError(str(cause)) from cause
    except Rejected as cause:
        raise httpx.ConnectTimeout(str(cause)) from cause
    except TimeoutError as cause:
        raise httpx.ReadTimeout("the deadline has passed; the request may have been sent") from cause


class AsyncTransport(httpx.AsyncBaseTransport):
    """See `Service.transport`."""

    def __init__(self, service: _Service, attempts: int, sticky: str, inner: httpx.AsyncBaseTransport | None) -> None:
        self._service, self._sticky, self._inner = service, sticky, inner or httpx.AsyncHTTPTransport(limits=_LIMITS)
        self._policies = service._policies(attempts, TIMEOUT_S_MAX, _may_retry)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request to an instance. Requests for other hosts pass unchanged."""
        if request.url.host != self._service.name:
            return await self._inner.handle_async_request(request)
        exchange = _Exchange(self._service, request, self._sticky)
        try:
            with _errors_of_httpx(), observe("http.request", self._service.name):
                await self._service.load()
                await self._policies[exchange.is_idempotent].call(self._attempt, exchange)
            return exchange.responses.pop()
        finally:
            for response in exchange.responses:
                await response.aclose()

    async def _attempt(self, exchange: _Exchange) -> None:
        with exchange.attempt() as request:
            exchange.responses.append(await self._inner.handle_async_request(request))

    async def aclose(self) -> None:
        """Close all connections."""
        await self._inner.aclose()


class SyncTransport(httpx.BaseTransport):
    """See `Service.sync_transport`."""

    def __init__(self, service: _Service, attempts: int, sticky: str, inner: httpx.BaseTransport | None) -> None:
        self._service, self._sticky, self._inner = service, sticky, inner or httpx.HTTPTransport(limits=_LIMITS)
        self._policies = service._policies(attempts, TIMEOUT_S_MAX, _may_retry)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request to an instance. Requests for other hosts pass unchanged."""
        if request.url.host != self._service.name:
            return self._inner.handle_request(request)
        exchange = _Exchange(self._service, request, self._sticky)
        try:
            with _errors_of_httpx():
                self._policies[exchange.is_idempotent].call_sync(self._attempt, exchange)
            return exchange.responses.pop()
        finally:
            for response in exchange.responses:
                response.close()

    def _attempt(self, exchange: _Exchange) -> None:
        with exchange.attempt() as request:
            exchange.responses.append(self._inner.handle_request(request))

    def close(self) -> None:
        """Close all connections."""
        self._inner.close()
