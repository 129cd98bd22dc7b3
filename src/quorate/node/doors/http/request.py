"""Reads one HTTP/1 request with limits: GET and HEAD without a body, and POST for a few paths. h11 parses it."""

import re
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import parse_qsl

import h11

from quorate.base.env import TraceContext
from quorate.node.doors.http.framing import HEAD_BYTES_MAX, BoundedHttp

# Envoy lists all its extensions in every request.
BODY_BYTES_MAX: Final = 256 * 1024
ENVOY_PATH: Final = "/v3/discovery:endpoints"
CONSUL_PATH: Final = "/v1/"
DRILLS_PATH: Final = "/drills/"
APPLICATION_PATH: Final = "/app/"
_ACTION_BYTES_MAX: Final = 64 * 1024
_TARGET_BYTES_MAX: Final = 1_024
_TRACE_HEADERS: Final = (b"traceparent", b"tracestate")
# h11 tolerates most of these; RFC 9110, section 5.5, does not.
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A valid request."""

    # "GET", "HEAD" or "POST".
    method: str
    # Without the query.
    path: str
    body: bytes = b""
    # The length that the head announces.
    body_bytes: int = 0
    # The value of the Authorization header.
    authorization: bytes = b""
    # The value of the Host header, if a browser may have sent the request.
    host: bytes = b""
    trace: TraceContext | None = None
    # Set after a login.
    may_see_names: bool = False
    # Only below APPLICATION_PATH and CONSUL_PATH.
    query: str = ""
    # The remaining fields are set only below APPLICATION_PATH.
    # The values of the headers Origin and Sec-Fetch-Site, and whether there is a header Quorate-Console.
    origin: bytes = b""
    site: bytes = b""
    is_from_console: bool = False


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a request is refused."""

    status: int
    reason: str


class RequestReader:
    """Collects bytes until a request is complete or invalid. One request per connection."""

    def __init__(self) -> None:
        self._http = BoundedHttp()
        # The request line as far as it has arrived; None when it has been checked.
        self._line: bytearray | None = bytearray()
        self._head: HttpRequest | None = None
        self._body = bytearray()

    def feed(self, data: bytes) -> HttpRequest | Refusal | None:
        """Add received bytes; return the request, a refusal, or None if more bytes are needed.

        Complexity: O(len(data) + HEAD_BYTES_MAX) per call.
        """
        if not self._may_be_http(data):
            return Refusal(400, "not an HTTP/1.1 request")
        self._http.receive_data(data)
        try:
            while isinstance(event := self._http.next_event(), h11.Event):
                if isinstance(event, h11.Request):
                    head = _read_head(event)
                    if isinstance(head, Refusal):
                        return head
                    self._head = head
                elif isinstance(event, h11.Data):
                    self._body += event.data
                else:
                    assert self._head is not None, "a message ends after its head"
                    return replace(self._head, body=bytes(self._body))
        except h11.RemoteProtocolError as cause:
            if cause.error_status_hint == 431:
                return Refusal(431, f"the request head exceeds {HEAD_BYTES_MAX} bytes")
            # Without the part after the colon, which quotes the line and may hold a password.
            return Refusal(400, f"invalid HTTP/1.1 request: {str(cause).partition(':')[0]}")
        return None

    def _may_be_http(self, data: bytes) -> bool:
        """Check the first line. h11 waits for an empty line, which a client of another protocol never sends."""
        line = self._line
        if line is None or not data:
            return True
        more, newline, _ = data.partition(b"\n")
        line += more
        if newline and len(line) <= HEAD_BYTES_MAX:
            self._line = None
            return line[:1].isupper() and line.removesuffix(b"\r").endswith((b" HTTP/1.0", b" HTTP/1.1"))
        return line[:1].isupper()


def _read_head(request: h11.Request) -> HttpRequest | Refusal:
    method, target = request.method.decode(), request.target.decode()
    path, _, query = target.partition("?")
    is_application = path.startswith(APPLICATION_PATH)  # its queries hold ids, names and cursors
    if not target.startswith("/") or len(path if is_application else target) > _TARGET_BYTES_MAX:
        return Refusal(400, f"the path must begin with / and have at most {_TARGET_BYTES_MAX} bytes")
    if any(_CONTROL.search(value) for _, value in request.headers):
        return Refusal(400, "a header contains a control character")
    headers = dict(request.headers)
    parent, state = (b",".join(value for name, value in request.headers if name == one) for one in _TRACE_HEADERS)
    trace = TraceContext.parse(parent, state)
    host, authorization = headers.get(b"host", b""), headers.get(b"authorization", b"")
    is_chunked, body_bytes = b"transfer-encoding" in headers, int(headers.get(b"content-length", b"0"))
    if method == "POST" and target == ENVOY_PATH:
        if is_chunked or b"content-length" not in headers or body_bytes > BODY_BYTES_MAX:
            return Refusal(400, f"a Content-Length of at most {BODY_BYTES_MAX} is required")
        # Envoy sends the name of a cluster as the host. Browsers add an origin to every POST.
        return HttpRequest(
            "POST", ENVOY_PATH, b"", body_bytes, authorization, host if b"origin" in headers else b"", trace=trace
        )
    if is_application and method in ("GET", "HEAD", "POST"):
        if is_chunked or body_bytes > _ACTION_BYTES_MAX:
            return Refusal(400, f"a body needs a Content-Length of at most {_ACTION_BYTES_MAX}")
        request_head = HttpRequest(method, path, b"", body_bytes, authorization, host, trace, query=query)
        origin, site = headers.get(b"origin", b""), headers.get(b"sec-fetch-site", b"")
        return replace(request_head, origin=origin, site=site, is_from_console=b"quorate-console" in headers)
    if method not in ("GET", "HEAD") and not (method == "POST" and target.startswith(DRILLS_PATH)):
        return Refusal(405, f"only GET and HEAD are supported, got {method} {path}")
    if is_chunked or body_bytes:
        return Refusal(400, "requests with a body are not supported")
    head = HttpRequest(method, path, authorization=authorization, host=host, trace=trace)
    if path.startswith(CONSUL_PATH):
        head = replace(head, query=query)
        if token := dict(parse_qsl(query)).get("token", "").encode() or headers.get(b"x-consul-token"):
            head = replace(head, authorization=b"Bearer " + token)
    return head
