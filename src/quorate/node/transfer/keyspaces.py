"""Lists, reads and writes the keys of each kind of keyspace in the same way."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Iterable
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from quorate.client import Executor, RangeKeyspace, RangeTransaction
from quorate.kernel.errors import Denied, QuorateError, Refused, SiblingsFound, TooLarge, WrongType
from quorate.node.store import Command, rdb, transaction
from quorate.node.transfer.pieces import PIECE_BYTES_MAX, PIECE_COUNT_MAX, Name, Piece, Place
from quorate.protocols.transactions import EXPIRING, RESERVED, STRING, split_expiry

T = TypeVar("T")

_CONCURRENT_COUNT: Final = 32
_decode_pieces: Final = msgspec.msgpack.Decoder(list[tuple[rdb.Kind, int, int, int, msgspec.Raw] | None]).decode
KEY_ERRORS: Final = (Refused, SiblingsFound, TooLarge, WrongType)
"""The errors that concern some keys and not the whole transfer, except for `Denied`, which is one of them."""


class Found(NamedTuple):
    """A piece that was read."""

    piece: Piece
    # Changes with the key.
    version: int = 0
    # The position of the next piece.
    following: int = 0


class Keyspace:
    """The keys of a keyspace, or those of a database outside of declared keyspaces."""

    # Whether it takes commands of Redis, and values in several pieces.
    is_ordered = False

    def __init__(self, executor: Executor, place: Place, name: str = "", prefix: bytes = b"") -> None:
        self.executor, self.place, self.name, self.prefix = executor, place, name, prefix
        # The time of the last read, in ms since 1970; by the cluster's clock if it tells it.
        self.read_ms = executor.env.clock.wall_ns() // 1_000_000

    def keys(self) -> AsyncIterator[list[bytes]]:
        """Yield the keys in pages. Each key that exists all the time is among them once."""
        raise NotImplementedError

    async def read(self, keys: list[bytes], position: int = 0) -> list[Found | None]:
        """Return a piece for each of the first keys, at least one; None if a key does not exist."""
        raise NotImplementedError

    async def write(self, pieces: list[Piece], *, replaces: bool) -> list[bool | QuorateError]:
        """Write whole values; return for each whether it was written, or its error."""
        raise NotImplementedError

    async def delete(self, keys: list[bytes]) -> None:
        """Delete keys."""
        raise NotImplementedError


def load_command(key: bytes, mode: bytes, piece: Piece, expires_ms: int) -> list[bytes]:
    """Return the command that writes a piece."""
    return [b"QUORATE.LOAD", key, mode, piece.kind.encode(), b"%d" % expires_ms, msgspec.msgpack.encode(piece.elements)]


class Ordered(Keyspace):
    """On Raft, or in ranges with a database or prefix. The keys of one call must be in one group."""

    is_ordered = True

    async def keys(self) -> AsyncIterator[list[bytes]]:
        """Yield the keys of the whole database, with those of its prefixes, wherever a move has left them."""
        cursor = None
        while cursor != b"0":
            args = [b"SCAN", cursor or b"0", b"COUNT", b"%d" % PIECE_COUNT_MAX]
            cursor, page = await self.executor.read(args, "linearizable")
            yield page

    async def read(self, keys: list[bytes], position: int = 0) -> list[Found | None]:
        """Return a piece for each of the first keys."""
        try:
            self.read_ms, data = await self.executor.read([b"QUORATE.PIECES", b"%d" % position, *keys], "linearizable")
        except TooLarge:
            if len(keys) == 1:
                raise
            return await self.read(keys[: len(keys) // 2], position)
        return [row and self._found(key, *row) for key, row in zip(keys, _decode_pieces(data), strict=False)]

    def _found(self, key: bytes, kind: rdb.Kind, version: int, expires_ms: int, following: int, data: Any) -> Found:
        elements = rdb.decode_elements(kind, data)
        piece = Piece(Name(self.place, key), kind, expires_ms, elements, is_last=not following)
        return Found(piece, version, following)

    async def run(self, commands: list[list[bytes]]) -> list[Any]:
        """Run commands in order, each once; return their replies, which may be errors."""
        return [reply for (reply,) in await self.run_units([[one] for one in commands])]

    async def run_units(self, units: list[list[list[bytes]]]) -> list[list[Any]]:
        """Like `run`, for lists of commands, each of which stays in one transaction."""
        assert isinstance(self.place, int), "commands need a database"
        commands = list(chain.from_iterable(units))
        args = transaction(self.place, [], [Command(self.place, one) for one in commands]).args
        try:
            replies: list[Any] = await self.executor.write(commands[0] if len(commands) == 1 else args)
        except Denied:
            raise
        except KEY_ERRORS as cause:  # none of them has happened
            if half := len(units) // 2:
                return [*await self.run_units(units[:half]), *await self.run_units(units[half:])]
            return [[cause] * len(commands)]
        following = iter([replies] if len(commands) == 1 else replies)
        return [list(islice(following, len(unit))) for unit in units]

    async def write(self, pieces: list[Piece], *, replaces: bool) -> list[bool | QuorateError]:
        """Write whole values."""
        mode = b"REPLACE" if replaces else b"NEW"
        strings = {at: one for at, one in enumerate(pieces) if one.kind == "string"}
        replies: dict[int, Any] = {}
        if strings:
            args = [b"QUORATE.LOADSTRINGS", mode]
            for one in strings.values():
                args += one.name.key, b"%d" % one.expires_ms, one.elements[0]
            (written,) = await self.run([args])
            if isinstance(written, bytes):  # otherwise single commands find out which ones are refused
                replies.update(zip(strings, written, strict=True))
        if rest := {at: one for at, one in enumerate(pieces) if at not in replies}:
            commands = [load_command(one.name.key, mode, one, one.expires_ms) for one in rest.values()]
            replies.update(zip(rest, await self.run(commands), strict=True))
        in_order = (replies[at] for at in range(len(pieces)))
        return [reply if isinstance(reply, QuorateError) else bool(reply) for reply in in_order]

    async def delete(self, keys: list[bytes]) -> None:
        """Delete keys."""
        try:
            await self.executor.write([b"DEL", *keys])
        except TooLarge:  # ranges read the values first
            if len(keys) == 1:
                raise
            await self.delete(keys[: len(keys) // 2])
            await self.delete(keys[len(keys) // 2 :])


class NamedRanges(Keyspace):
    """In ranges, without a database or prefix. Commands of Redis cannot reach it, so it has only strings."""

    async def _rows(self, start: bytes, end: bytes, count: int) -> tuple[dict[bytes, bytes], bytes]:
        """Return the first stored rows of a span in ranges, and the key before which they are complete."""
        ranges, rows, size_bytes = RangeKeyspace(self.executor, self.name), {}, 0
        found: Any = ranges.stored_rows(None, await ranges.now(), (start, end))
        async with contextlib.aclosing(found):
            async for key, _time, stored in found:
                rows[key] = stored
                if len(rows) == count or (size_bytes := size_bytes + len(stored)) > PIECE_BYTES_MAX:
                    return rows, key + b"\0"
        return rows, end

    async def keys(self) -> AsyncIterator[list[bytes]]:
        """Yield the keys in pages. Each has its own time, because a transfer may outlast a snapshot."""
        start = b""
        while start < RESERVED:
            rows, start = await self._rows(start, RESERVED, PIECE_COUNT_MAX)
            yield list(rows)

    async def read(self, keys: list[bytes], position: int = 0) -> list[Found | None]:
        """Return the values of the first keys that are in order. Only a scan returns the expiry too."""
        del position
        keys = keys[: next((place for place in range(1, len(keys)) if keys[place] < keys[place - 1]), len(keys))]
        rows, end = await self._rows(keys[0], keys[-1] + b"\0", len(keys))
        return [self._found(key, rows[key]) if key in rows else None for key in keys if key < end]

    def _found(self, key: bytes, stored: bytes) -> Found:
        expires_ms, value = split_expiry(stored)
        refusal = "" if value[:1] == STRING else "it is a collection; give its keyspace a database"
        return Found(Piece(Name(self.place, key), "string", expires_ms, [value[1:]], refusal=refusal))

    async def write(self, pieces: list[Piece], *, replaces: bool) -> list[bool | QuorateError]:
        """Write strings."""

        async def body(tx: RangeTransaction) -> list[bool | QuorateError]:
            results: list[bool | QuorateError] = []
            for piece, old in zip(pieces, await tx.get_many([one.name.key for one in pieces]), strict=True):
                if piece.kind != "string":
                    results.append(Refused(f"keyspace {self.name} holds only strings; give it a database"))
                    continue
                results.append(replaces or old is None)
                if results[-1]:
                    expiry = EXPIRING + piece.expires_ms.to_bytes(8) if piece.expires_ms else b""
                    tx.put_stored(piece.name.key, expiry + STRING + piece.elements[0])
            return results

        return await RangeKeyspace(self.executor, self.name).run(body)


async def _together(calls: Iterable[Awaitable[T]]) -> list[T]:
    """Like `asyncio.gather`, but raise only after all calls have ended."""
    tasks = list(map(asyncio.ensure_future, calls))
    await asyncio.gather(*tasks, return_exceptions=True)
    return [task.result() for task in tasks]


class Leaderless(Keyspace):
    """Leaderless or multi-leader: small strings, sets and hashes without expiry, at the declared levels."""

    def _wrapped(self, wrapper: bytes, *args: bytes) -> list[bytes]:
        return [wrapper, b"KEYSPACE", self.name.encode(), *args]

    async def _send(self, command: bytes, key: bytes, *rest: bytes, is_write: bool = False) -> Any:
        args = self._wrapped(b"QUORATE.DO" if is_write else b"QUORATE.ASK", command, key[len(self.prefix) :], *rest)
        return await self.executor.send(args, is_write=is_write)

    async def keys(self) -> AsyncIterator[list[bytes]]:
        """Yield the keys in pages."""
        cursor = None
        while cursor != b"0":
            args = self._wrapped(b"QUORATE.ASK", b"SCAN", cursor or b"0", b"COUNT", b"%d" % PIECE_COUNT_MAX)
            cursor, page = await self.executor.send(args, is_write=False)
            yield [self.prefix + key for key in page]

    async def read(self, keys: list[bytes], position: int = 0) -> list[Found | None]:
        """Return the values of the first keys."""
        del position
        return await _together(map(self._read, keys[:_CONCURRENT_COUNT]))

    async def _read(self, key: bytes) -> Found | None:
        kind = (await self._send(b"TYPE", key)).decode()
        command = {"string": b"GET", "set": b"SMEMBERS", "hash": b"HGETALL"}.get(kind)
        value = None if command is None else await self._send(command, key)
        if value is None or (kind != "string" and not value):
            return None
        elements = [value] if kind == "string" else list(value.items() if kind == "hash" else value)
        return Found(Piece(Name(self.place, key), kind, 0, elements))

    async def write(self, pieces: list[Piece], *, replaces: bool) -> list[bool | QuorateError]:
        """Write whole values. The check for an existing key is not atomic."""

        async def write(piece: Piece) -> bool | QuorateError:
            try:
                return await self._write(piece, replaces=replaces)
            except Denied:
                raise
            except KEY_ERRORS as cause:
                return cause

        results: list[bool | QuorateError] = []
        for start in range(0, len(pieces), _CONCURRENT_COUNT):
            results += await _together(map(write, pieces[start : start + _CONCURRENT_COUNT]))
        return results

    async def _write(self, piece: Piece, *, replaces: bool) -> bool:
        key, command = piece.name.key, {"string": b"SET", "set": b"SADD", "hash": b"HSET"}.get(piece.kind)
        if command is None or piece.expires_ms:
            raise Refused(f"keyspace {self.name} is leaderless: it holds strings, sets and hashes without expiry")
        if await self._send(b"EXISTS", key):
            if not replaces:
                return False
            await self.delete([key])
        values = chain.from_iterable(piece.elements) if piece.kind == "hash" else piece.elements
        await self._send(command, key, *values, is_write=True)
        return True

    async def delete(self, keys: list[bytes]) -> None:
        """Delete keys."""
        for key in keys:
            await self._send(b"DEL", key, is_write=True)
