"""A minimal client for the ZooKeeper wire protocol, without retries.

A frame is a length and a Jute record: big-endian numbers and length-prefixed byte strings. The server answers the
requests of a session in order. Each answer contains the last transaction that the server has applied. A client sends
the last one it has seen when it connects, so that it never reads an older state.

Source: zookeeper.jute and ZooDefs.java of Apache ZooKeeper 3.8; the error codes are KeeperException.Code.
"""

import asyncio
import contextlib
import struct

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.systems.sandbox import Sandbox

_CREATE, _DELETE, _GET_DATA, _SET_DATA, _SYNC, _CLOSE = 1, 2, 4, 5, 9, -11
_NO_NODE, _NO_AUTH, _BAD_VERSION, _NODE_EXISTS, _NOT_EMPTY = -101, -102, -103, -110, -111
# Errors after which the request was certainly not applied. After any other it may have been.
_DEFINITE = {_NO_NODE, _NO_AUTH, _BAD_VERSION, _NODE_EXISTS, _NOT_EMPTY, -108, -114, -115, -119}
_WORDS = {-101: "no node", -102: "no auth", -103: "bad version", -110: "node exists", -112: "session expired"}
_FRAME_BYTES_MAX = 4 << 20
# The stat record of a node; its fifth field is the version.
_STAT = struct.Struct(">qqqqiiiqiiq")
# Access control list that allows everything.
_OPEN_ACL = struct.pack(">ii", 1, 31) + b"\0\0\0\x05world\0\0\0\x06anyone"
# Long enough for a session to survive any fault of a trial, ms. Sessions have no ephemeral nodes.
_SESSION_TIMEOUT_MS = 30_000
_ANY_VERSION = -1


class ZooKeeperError(Exception):
    """The server answered with an error code."""

    def __init__(self, code: int) -> None:
        super().__init__(f"ZooKeeper error: {_WORDS.get(code, code)}")
        self.code = code


class ZooKeeperConnection:
    """One session on one connection with one request at a time. Connects on demand.

    Errors: `Unreachable` if nothing was sent, `ZooKeeperError` if the server reports an error, otherwise `TimedOut` or
    `ConnectionLost`.
    """

    def __init__(self, address: Address, *, timeout_s: float, connect_timeout_s: float = 1.0) -> None:
        self._address = address
        self._timeout_s = timeout_s
        self._connect_timeout_s = connect_timeout_s
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._xid = 0
        self._last_zxid = 0

    async def request(self, operation: int, body: bytes) -> bytes:
        """Send a request; return the body of its answer."""
        reader, writer = await self._connected()
        self._xid += 1
        try:
            async with asyncio.timeout(self._timeout_s):
                writer.write(_frame(struct.pack(">ii", self._xid, operation) + body))
                answer = await self._answer_to(self._xid, reader)
        except TimeoutError as cause:
            await self.close()
            raise errors.TimedOut(f"no answer from {self._address} within {self._timeout_s} s") from cause
        except (OSError, EOFError, ValueError, struct.error) as cause:
            await self.close()
            raise errors.ConnectionLost(f"{self._address}: {cause}") from cause
        except asyncio.CancelledError:
            await self.close()  # otherwise the next request would receive this one's answer
            raise
        _, zxid, code = struct.unpack_from(">iqi", answer)
        self._last_zxid = max(self._last_zxid, zxid)
        if code:
            raise ZooKeeperError(code)
        return answer[16:]

    async def close(self) -> None:
        """Close the connection. The session ends after its timeout. Never raises."""
        writer, self._writer, self._reader = self._writer, None, None
        if writer is not None:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    async def end_session(self) -> None:
        """End the session on the server, then close the connection. Never raises."""
        if self._writer is not None:
            with contextlib.suppress(errors.OperationError, ZooKeeperError):
                await self.request(_CLOSE, b"")
        await self.close()

    async def _answer_to(self, xid: int, reader: asyncio.StreamReader) -> bytes:
        while True:
            answer = await _read_frame(reader)
            (found,) = struct.unpack_from(">i", answer)
            if found == xid:
                return answer
            if found >= 0:  # below 0: pings and watch events, which are ignored
                raise ValueError(f"expected the answer to request {xid}, got {found}")

    async def _connected(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._reader is not None and self._writer is not None and not self._reader.at_eof():
            return self._reader, self._writer
        await self.close()
        hello = struct.pack(">iqiq", 0, self._last_zxid, _SESSION_TIMEOUT_MS, 0) + _bytes(bytes(16)) + b"\0"
        try:
            async with asyncio.timeout(self._connect_timeout_s):
                self._reader, self._writer = await asyncio.open_connection(self._address.host, self._address.port)
                self._writer.write(_frame(hello))
                answer = await _read_frame(self._reader)
            _, timeout_ms, _ = struct.unpack_from(">iiq", answer)
            if timeout_ms <= 0:
                raise ValueError("the session was refused")
        except TimeoutError as cause:
            await self.close()
            raise errors.Unreachable(f"no session with {self._address} within {self._connect_timeout_s} s") from cause
        except (OSError, EOFError, ValueError, struct.error) as cause:
            await self.close()
            raise errors.Unreachable(f"{self._address}: {cause or 'closed'}") from cause
        except asyncio.CancelledError:
            await self.close()
            raise
        return self._reader, self._writer


class ZooKeeperClient:
    """A client of one server. A compare-and-set is a read and a write that requires the version of that read.

    Args:
        address: the server's client address.
        timeout_s: timeout of a request, seconds.
        syncs: whether reads first wait until the server has caught up with the leader. Otherwise they may be stale.
        root: path of an existing parent node for all keys; empty for the root.
    """

    def __init__(self, address: Address, *, timeout_s: float, syncs: bool, root: str = "") -> None:
        self.address = address
        self._connection = ZooKeeperConnection(address, timeout_s=timeout_s)
        self._syncs = syncs
        self._root = root

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        found = await self._get(key, syncs=self._syncs)
        return None if found is None else found[0]

    async def write(self, key: str, value: int) -> None:
        """Set a key; create it if it does not exist."""
        if await self._set(key, value, version=_ANY_VERSION):
            return
        if not await self._create(key, value) and not await self._set(key, value, version=_ANY_VERSION):
            raise errors.Conflict("the node was created and deleted by other clients")

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value; return whether it had.

        Raises:
            Conflict: another client changed the key between read and write.
        """
        found = await self._get(key, syncs=True)
        if found is None or found[0] != expected:
            return False
        if not await self._set(key, value, version=found[1]):
            raise errors.Conflict("another client changed the node")
        return True

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value.

        Raises:
            Conflict: another client changed the counter between read and write.
        """
        found = await self._get(key, syncs=True)
        if found is None:
            is_done, total = await self._create(key, 1), 1
        else:
            total = found[0] + 1
            is_done = await self._set(key, total, version=found[1])
        if not is_done:
            raise errors.Conflict("another client changed the counter")
        return total

    async def make_root(self) -> None:
        """Create the parent node of all keys."""
        await self._create("", 0)

    async def forget(self, key: str) -> None:
        """Delete a key if it exists. The empty key is the parent node."""
        await self._ask(_DELETE, _text(self._path(key)) + struct.pack(">i", _ANY_VERSION), answers={_NO_NODE})

    async def close(self) -> None:
        """End the session and close the connection."""
        await self._connection.end_session()

    async def _get(self, key: str, *, syncs: bool) -> tuple[int, int] | None:
        """Return value and version. A failed read has no effect, so every failure is definite."""
        path = _text(self._path(key))
        try:
            if syncs:
                await self._ask(_SYNC, path, answers=set())
            answer = await self._ask(_GET_DATA, path + b"\0", answers={_NO_NODE})
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"read: {cause}") from cause
        if answer is None:
            return None
        (length,) = struct.unpack_from(">i", answer)
        stat = _STAT.unpack_from(answer, 4 + max(length, 0))
        return int(answer[4 : 4 + length]), stat[4]

    async def _set(self, key: str, value: int, *, version: int) -> bool:
        body = _text(self._path(key)) + _bytes(b"%d" % value) + struct.pack(">i", version)
        return await self._ask(_SET_DATA, body, answers={_NO_NODE, _BAD_VERSION}) is not None

    async def _create(self, key: str, value: int) -> bool:
        body = _text(self._path(key)) + _bytes(b"%d" % value) + _OPEN_ACL + struct.pack(">i", 0)
        return await self._ask(_CREATE, body, answers={_NODE_EXISTS}) is not None

    async def _ask(self, operation: int, body: bytes, *, answers: set[int]) -> bytes | None:
        """Return the answer, or None if the server reports one of the error codes in `answers`."""
        try:
            return await self._connection.request(operation, body)
        except ZooKeeperError as error:
            if error.code in answers:
                return None
            if error.code in _DEFINITE:
                raise errors.Refused(str(error)) from error
            await self._connection.close()
            raise errors.ConnectionLost(str(error)) from error

    def _path(self, key: str) -> str:
        return f"{self._root}/{key}".rstrip("/")


class ZooKeeperSandbox(Sandbox):
    """A node with all keys below it."""

    unsupported = ("users",)

    def client(self, address: Address, *, timeout_s: float) -> ZooKeeperClient:
        """Return a client of one server."""
        root = "".join(f"/{part}" for part in (*self.url.path.split("/"), self.name) if part)
        return ZooKeeperClient(address, timeout_s=timeout_s, syncs=True, root=root)

    async def prepare(self, client: ZooKeeperClient) -> None:
        """Create the node."""
        await client.make_root()

    async def remove(self, client: ZooKeeperClient, keys: list[str]) -> None:
        """Delete all keys and the node."""
        for key in (*keys, ""):
            await client.forget(key)


async def ask_four_letters(address: Address, word: str, *, timeout_s: float) -> str:
    """Return a server's answer to a four-letter command; empty if it does not answer."""
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(address.host, address.port)
            writer.write(word.encode("ascii"))
            return (await reader.read(_FRAME_BYTES_MAX)).decode("utf-8", "replace")
    except OSError:  # includes TimeoutError
        return ""
    finally:
        if writer is not None:
            writer.close()


async def _read_frame(reader: asyncio.StreamReader) -> bytes:
    (length,) = struct.unpack(">i", await reader.readexactly(4))
    if not 0 <= length <= _FRAME_BYTES_MAX:
        raise ValueError(f"invalid frame size: {length} bytes")
    return await reader.readexactly(length)


def _frame(payload: bytes) -> bytes:
    return struct.pack(">i", len(payload)) + payload


def _bytes(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def _text(value: str) -> bytes:
    return _bytes(value.encode("utf-8"))
