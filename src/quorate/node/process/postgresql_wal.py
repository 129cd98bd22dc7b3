"""Passes files of PostgreSQL's WAL over the links between nodes, from a member whose server cannot run.

The kit of an upgrade in place takes the same way, because no server runs then.
"""

import asyncio
import itertools
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.kernel import Codec, NodeId
from quorate.node.replication import Kind
from quorate.node.server import Node
from quorate.postgresql.channel import KIT

_PART_BYTES: Final = 512 << 10
_TIMEOUT_S: Final = 10
_NAME: Final = re.compile(r"[0-9A-F]{24}|[0-9A-F]{8}\.history")
# A token with the name and the offset; and with the bytes, or None if the file cannot be read.
_REQUESTS: Final[Codec[tuple[int, str, int]]] = Codec(tuple[int, str, int])
_REPLIES: Final[Codec[tuple[int, bytes | None]]] = Codec(tuple[int, bytes | None])


class WalRelay:
    """The part of one node. `home` is its own folder for PostgreSQL."""

    def __init__(self, node: Node, home: Path) -> None:
        self._node, self._home = node, home
        self._tokens = itertools.count(node.env.rng.getrandbits(62))
        self._waiting: dict[int, asyncio.Future[bytes | None]] = {}
        node.links.on_frame(Kind.WAL_REQUEST, self._on_request)
        node.links.on_frame(Kind.WAL_REPLY, self._on_reply)

    async def read(self, node: int, name: str, offset: int) -> bytes | None:
        """Return a part of another node's file; empty at its end, and None after a failure."""
        token = next(self._tokens)
        answer = self._waiting[token] = asyncio.Future[bytes | None]()
        try:
            if self._node.links.send(NodeId(node), Kind.WAL_REQUEST, _REQUESTS.encode((token, name, offset))):
                await asyncio.wait([answer], timeout=_TIMEOUT_S)
        finally:
            del self._waiting[token]
        return answer.result() if answer.done() else None

    def _on_request(self, sender: NodeId, payload: bytes) -> None:
        async def answer(token: int, name: str, offset: int) -> None:
            data = await asyncio.to_thread(self._read_own, name, offset)
            self._node.links.send(sender, Kind.WAL_REPLY, _REPLIES.encode((token, data)))

        self._node.env.background.spawn(answer(*_REQUESTS.decode(payload)), "pass on the WAL of PostgreSQL")

    def _read_own(self, name: str, offset: int) -> bytes | None:
        if name == KIT or _NAME.fullmatch(name):
            folder = self._home if name == KIT else self._home / "data" / "pg_wal"
            with suppress(OSError), (folder / name).open("rb") as file:
                file.seek(offset)
                return file.read(_PART_BYTES)
        return None

    def _on_reply(self, _sender: NodeId, payload: bytes) -> None:
        token, data = _REPLIES.decode(payload)
        if (answer := self._waiting.get(token)) is not None and not answer.done():
            answer.set_result(data)
