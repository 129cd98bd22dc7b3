"""The target for what the port of a real PostgreSQL reads from a client."""

import asyncio
import contextlib
import struct

from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import GSS_REQUEST, TLS_REQUEST, CancelKey, Refusal, Startup, cut_preamble
from quorate.postgresql.port.opening import read_request

_BODY = struct.pack("!I", 3 << 16) + b"user\0app\0database\0shop\0options\0\0\0"
_STARTUP = struct.pack("!I", len(_BODY) + 4) + _BODY
# The client waits for an answer at each of these.
_PAUSE = b"|~|"
SEEDS = [
    _STARTUP,
    _PAUSE.join([GSS_REQUEST, TLS_REQUEST, _STARTUP[:9], _STARTUP[9:]]),
    CancelKey(7, b"abcd").request(),
    TLS_REQUEST + _PAUSE + CancelKey(7, bytes(32)).request(),
]
WORDS = [_PAUSE, TLS_REQUEST, GSS_REQUEST, cut_preamble(1), b"\x16\3\1", b"\0", b"user\0", b"\xff" * 4, b"\0\0\x27\x14"]


class _Transport(asyncio.Transport):
    def __init__(self):
        super().__init__()
        self.written = b""

    def write(self, data):
        self.written += data

    def is_closing(self):
        return False

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass


async def _read(data):
    link, transport = Link(), _Transport()
    link.connection_made(transport)
    reading = asyncio.create_task(read_request(link, None))
    for part in data.split(_PAUSE):
        if not reading.done():
            link.data_received(part)
            await asyncio.sleep(0)
    link.eof_received()
    request = None
    with contextlib.suppress(Refusal, ConnectionError):
        request = await reading
    assert transport.written in (b"", b"N", b"NN")
    return request


def opening(data):
    """Return the request. What the port would send to the server must be what the client has sent."""
    request = asyncio.run(_read(data))
    if request is not None:
        assert (request.packet if isinstance(request, Startup) else request.request()) in b"".join(data.split(_PAUSE))
    return request
