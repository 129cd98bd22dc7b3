"""The JSON gateway: the same methods as POST requests of HTTP/1.1, and `/version` and the probes of health."""

from http import HTTPStatus
from typing import Any, Final

import h11
import msgspec

from quorate.node.doors.etcd.call import BATCH_COUNT_MAX, REQUEST_BYTES_MAX, STREAMING, Call, Carrier, too_large
from quorate.node.doors.etcd.codec import Decoder, to_json
from quorate.node.doors.etcd.probes import PROBES, Report
from quorate.node.doors.http import BoundedHttp
from quorate.node.store import etcd

_BODY_BYTES_MAX: Final = REQUEST_BYTES_MAX * 4 // 3  # Base64
# A body that is too large is still read. Most clients read no response before they have sent it, and would get a reset.
_DISCARDED_BYTES_MAX: Final = 1 << 30
_NAMES: Final = {
    f"POST /{version}/{prefix}{method.path}": name
    for name, method in etcd.METHODS.items()
    if method.path
    for version in ("v3", "v3beta")
    for prefix in ("", "kv/" if method.service == "Lease" else "")
} | {f"GET /{name}": name for name in ("version", *PROBES)}
_STATUS: Final = {
    etcd.Code.UNKNOWN: 500,
    etcd.Code.NOT_FOUND: 404,
    etcd.Code.PERMISSION_DENIED: 403,
    etcd.Code.RESOURCE_EXHAUSTED: 429,
    etcd.Code.UNIMPLEMENTED: 501,
    etcd.Code.INTERNAL: 500,
    etcd.Code.UNAVAILABLE: 503,
    etcd.Code.UNAUTHENTICATED: 401,
}
_CHUNK_COUNT_MAX: Final = 4_096
# Brackets and commas, which Base64 does not contain: enough for the fields that `Decoder` accepts.
_MARK_COUNT_MAX: Final = 50_000
_JSON: Final = msgspec.json.Decoder()


class _Exchange(Call):
    def __init__(self, session: "GatewaySession", request: h11.Request) -> None:
        verb, path = request.method.decode(), request.target.decode("latin-1").partition("?")[0]
        headers = {name.removeprefix(b"grpc-metadata-"): value for name, value in request.headers}
        super().__init__(session.connection, _NAMES.get(f"{verb} {path}") or f"/{path[1:100]} with {verb}", headers)
        self.target = request.target.decode("latin-1")
        self._session = session
        self._has_body = verb != "HEAD"
        self._has_begun = False
        self.chunk_count = self.body_bytes = 0

    def _ready_bytes(self) -> int:
        return len(self.input)

    def _decode(self, shape: type, data: bytes) -> list[Any]:
        if sum(map(data.count, b"[{,")) > _MARK_COUNT_MAX:  # the parser also builds the values of unknown fields
            raise ValueError(f"it has more than {_MARK_COUNT_MAX} brackets and commas")
        decoder, contents = Decoder(), _JSON.decode_lines(data)
        if len(contents) > BATCH_COUNT_MAX:
            raise too_large()
        return [decoder.json(shape, content) for content in contents]

    def _write(self, status: int, content: object) -> None:
        body = content.encode() if isinstance(content, str) else msgspec.json.encode(content) + b"\n"
        kind = "text/plain; charset=utf-8" if isinstance(content, str) else "application/json"
        if not self._has_begun:
            self._has_begun = True
            length = [] if self.name in STREAMING else [("Content-Length", str(len(body)))]
            headers = [("Content-Type", kind), *length]
            self._session.send(h11.Response(status_code=status, headers=headers, reason=HTTPStatus(status).phrase))
        if self._has_body:
            self._session.send(h11.Data(body))

    def send(self, response: Any) -> None:
        if self.is_closed:
            return
        if isinstance(response, Report):
            self._write(*response)
        else:
            content = response if isinstance(response, dict) else to_json(response)
            self._write(200, {"result": content} if self.name in STREAMING else content)

    def finish(self, error: etcd.EtcdError | None) -> None:
        if self.is_closed:
            return
        self.close()
        if error is not None:
            status, text = HTTPStatus(_STATUS.get(error.code, 400)), error.message
            if self.name in STREAMING:
                fields = {"grpc_code": error.code, "http_code": status, "message": text, "http_status": status.phrase}
                self._write(status, {"error": fields})
            elif self.name == "health":
                self._write(503, {"health": "false", "reason": text})
            else:
                self._write(status, {"error": text, "code": error.code, "message": text})
        self._session.end_exchange()


class GatewaySession:
    """One HTTP/1.1 connection. A call begins when its whole body has arrived."""

    def __init__(self, connection: Carrier) -> None:
        self.connection = connection
        # At most one, with the key 0.
        self.calls: dict[int, _Exchange] = {}
        self._http = BoundedHttp()

    def send(self, event: h11.Event) -> None:
        """Send a part of a response."""
        self.connection.write(self._http.send(event) or b"")

    def end_exchange(self) -> None:
        """End the response, and continue with the next request."""
        call = self.calls.pop(0)
        self.send(h11.EndOfMessage())
        if call.is_complete and self._http.our_state is self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
            self.feed(b"")
        else:
            self.connection.close()

    def feed(self, data: bytes) -> None:
        """Handle received bytes."""
        self._http.receive_data(data)
        try:
            while isinstance(event := self._http.next_event(), h11.Event):
                self._on_event(event)
            self.connection.hold_input(is_held=event is h11.PAUSED)
        except etcd.EtcdError as error:
            self.calls[0].finish(error)
        except h11.RemoteProtocolError:
            if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
                self.connection.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            self.connection.close()

    def _on_event(self, event: h11.Event) -> None:
        if isinstance(event, h11.Request):
            self.calls[0] = _Exchange(self, event)
            if b"origin" in self.calls[0].headers:  # any web page could otherwise write to a port on localhost
                raise etcd.EtcdError(etcd.Code.PERMISSION_DENIED, "requests from web pages are refused")
            if self._http.they_are_waiting_for_100_continue:
                self.send(h11.InformationalResponse(status_code=100, headers=[]))
            return
        call = self.calls[0]
        if isinstance(event, h11.Data):
            call.body_bytes += len(event.data)
            call.chunk_count += event.chunk_start
            if call.body_bytes > _DISCARDED_BYTES_MAX or call.chunk_count > _CHUNK_COUNT_MAX:
                raise too_large()
            if call.body_bytes > _BODY_BYTES_MAX:
                call.input.clear()
            else:
                call.input += event.data
        elif call.body_bytes > _BODY_BYTES_MAX:
            call.is_complete = True
            raise too_large()
        else:
            call.input, call.is_complete = call.input.strip() or bytearray(b"{}"), True
            self.connection.begin([call])
