"""The program of a PostgreSQL host: accepts simulated connections, and gives each a session on the real server."""

import asyncio
import contextlib
import itertools
from typing import TYPE_CHECKING, Final, Self

from quorate.sim.postgres.backend import PROTOCOL_3, error_message
from quorate.sim.postgres.installation import DATABASE, USER, Schema, borrow
from quorate.sim.postgres.session import Session, Sessions
from quorate.sim.postgres.substitutes import TIMEOUTS
from quorate.sim.running import outside

if TYPE_CHECKING:
    from quorate.sim.host import Host

_CANCEL: Final = (80877102).to_bytes(4)
# Requests for TLS and for GSSAPI.
_ENCRYPTION: Final = ((80877103).to_bytes(4), (80877104).to_bytes(4))
_LOGIN_BYTES_MAX: Final = 10_000
# Above the ids of real processes.
_FIRST_KEY: Final = 5_000_000


class Postgres:
    """A real PostgreSQL server behind a host. A crash of the host ends all sessions; commits survive it."""

    def __init__(self, host: "Host", port: int, schema: Schema) -> None:
        self.host = host
        self.url = f"postgresql://{USER}@{host.name.removesuffix(f':{port}')}:{port}/{DATABASE}"
        self._port = port
        self._keys = itertools.count(_FIRST_KEY)
        with outside():
            self._installation = borrow(schema)
        host.world.on_close.append(self._installation.give_back)
        host.launch(self._serve)

    async def ready(self) -> Self:
        """Wait until the host accepts connections."""
        while self._port not in self.host.listeners:  # noqa: ASYNC110  in virtual time
            await asyncio.sleep(0.01)
        return self

    async def _serve(self) -> None:
        incarnation = self.host.incarnation
        assert incarnation is not None, "this is its task"
        sessions = Sessions(incarnation, self._installation)
        incarnation.on_end.append(sessions.close)

        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
                await self._greet(sessions, reader, writer)

        await (await asyncio.start_server(handle, port=self._port)).serve_forever()

    async def _greet(self, sessions: Sessions, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while 8 <= (length := int.from_bytes(await reader.readexactly(4))) <= _LOGIN_BYTES_MAX:
            body = await reader.readexactly(length - 4)
            if body in _ENCRYPTION:
                writer.write(b"N")
            elif body.startswith(_CANCEL):
                sessions.cancel(int.from_bytes(body[4:8]))
                return
            elif body.startswith(PROTOCOL_3):
                await Session(sessions, next(self._keys), self._parameters(body[4:]), reader, writer).serve()
                return
            else:
                break
        writer.write(error_message("FATAL", "0A000", "unsupported frontend protocol: only version 3.0 is simulated"))

    def _parameters(self, body: bytes) -> dict[bytes, bytes]:
        """Return the parameters of a login for the real server. Unknown users and databases become the test's."""
        words = body.split(b"\0")
        parameters = dict(zip(words[0:-2:2], words[1:-1:2], strict=False))
        for key, known, default in zip(
            (b"user", b"database"), self._installation.known_names(), (USER, DATABASE), strict=True
        ):
            if parameters.get(key, b"").decode(errors="replace") not in known:
                parameters[key] = default.encode()
        for name in map(str.encode, TIMEOUTS):
            if name in parameters:
                parameters[b"quorate." + name] = parameters.pop(name)
            if b"options" in parameters:
                parameters[b"options"] = parameters[b"options"].replace(name + b"=", b"quorate.%b=" % name)
        return parameters
