"""A strict parser for one HTTP/1.x request with limits: GET and HEAD without a body, and the POST of Envoy.

Source: RFC 9112 (message syntax), sections 2.2, 3 and 5; stricter where the RFC allows it.
"""

import re
from dataclasses import dataclass, replace
from typing import Final

from quorate.env import TraceContext

HEAD_BYTES_MAX: Final = 8 * 1024
# Envoy lists all its extensions in every request.
BODY_BYTES_MAX: Final = 256 * 1024
ENVOY_PATH: Final = "/v3/discovery:endpoints"
DRILLS_PATH: Final = "/drills/"
_REQUEST_LINE: Final = re.compile(rb"([A-Z]{1,16}) (/[\x21-\x7e]{0,1023}) HTTP/1\.([01])")
_HEADER: Final = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]{1,128}):[ \t]*([\x20-\x7e\t\x80-\xff]*?)[ \t]*")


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


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a request is refused."""

    status: int
    reason: str


class RequestReader:
    """Collects bytes until a request is complete or invalid. One request per connection."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._head: HttpRequest | Refusal | None = None

    def feed(self, data: bytes) -> HttpRequest | Refusal | None:
        """Add received bytes; return the request, a refusal, or None if more bytes are needed.

        Complexity: O(HEAD_BYTES_MAX) per call.
        """
        self._buffer += data
        end = self._buffer.find(b"\r\n\r\n")
        if end > HEAD_BYTES_MAX or (end < 0 and len(self._buffer) > HEAD_BYTES_MAX):
            return Refusal(431, f"the request head exceeds {HEAD_BYTES_MAX} bytes")
        if end >= 0:
            head = self._head = self._head or _read_head(bytes(self._buffer[:end]))
            if isinstance(head, Refusal):
                return head
            stop = end + 4 + head.body_bytes
            return replace(head, body=bytes(self._buffer[end + 4 : stop])) if len(self._buffer) >= stop else None
        # Refuse garbage as soon as its first line is complete or cannot be a request line.
        line, newline, _ = bytes(self._buffer).partition(b"\n")
        if newline and _REQUEST_LINE.fullmatch(line.removesuffix(b"\r")) is None:
            return Refusal(400, "invalid HTTP/1.1 request line")
        if line and not (line[:1].isalpha() and line[:1].isupper()):
            return Refusal(400, "not an HTTP/1.1 request")
        return None


def _read_head(head: bytes) -> HttpRequest | Refusal:
    first, *lines = head.split(b"\r\n")
    found = _REQUEST_LINE.fullmatch(first)
    if found is None:
        return Refusal(400, "invalid HTTP/1.1 request line")
    headers: dict[bytes, bytes] = {}
    for line in lines:
        header = _HEADER.fullmatch(line)
        if header is None:
            return Refusal(400, "invalid header line")
        name = header[1].lower()
        is_list = name in headers and name in (b"traceparent", b"tracestate")
        headers[name] = headers[name] + b"," + header[2] if is_list else header[2]
    trace = TraceContext.parse(headers.get(b"traceparent", b""), headers.get(b"tracestate", b""))
    if found[3] == b"1" and b"host" not in headers:
        return Refusal(400, "HTTP/1.1 requires a Host header")
    host, authorization = headers.get(b"host", b""), headers.get(b"authorization", b"")
    if found[1] == b"POST" and found[2].decode() == ENVOY_PATH:
        length = headers.get(b"content-length", b"")
        if b"transfer-encoding" in headers or not re.fullmatch(rb"\d{1,9}", length) or int(length) > BODY_BYTES_MAX:
            return Refusal(400, f"a Content-Length of at most {BODY_BYTES_MAX} is required")
        # Envoy sends the name of a cluster as the host. Browsers add an origin to every POST.
        return HttpRequest(
            "POST", ENVOY_PATH, b"", int(length), authorization, host if b"origin" in headers else b"", trace=trace
        )
    if found[1] not in (b"GET", b"HEAD") and not (found[1] == b"POST" and found[2].decode().startswith(DRILLS_PATH)):
        return Refusal(405, "only GET and HEAD are supported")
    if b"transfer-encoding" in headers or headers.get(b"content-length", b"0") != b"0":
        return Refusal(400, "requests with a body are not supported")
    path = found[2].decode("ascii").partition("?")[0]
    return HttpRequest(found[1].decode(), path, authorization=authorization, host=host, trace=trace)
