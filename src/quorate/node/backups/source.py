"""Reads from the nodes of a running cluster (see `server.exports`), and repeats failed work on another node."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from typing import Any, Final, Protocol, TypeVar

from msgspec import Raw
from msgspec.msgpack import decode

from quorate.base.env import Address, Env
from quorate.client import Connection, LocalExecutor, RemoteExecutor, WrongSettings
from quorate.kernel import Duration, seconds
from quorate.kernel.errors import (
    Fenced,
    IndefiniteError,
    NotLeader,
    OperationError,
    Overloaded,
    StorageError,
    TooLarge,
    Unreachable,
)
from quorate.node.backups.repository import Pair
from quorate.node.server import exports, parse_address
from quorate.node.storage import ChunkReader, split_chunks

T = TypeVar("T")

SEGMENT_BYTES_MAX: Final = 256 << 20
_RETRY_FOR: Final = seconds(15)
_TIMEOUT_S: Final = 20.0
_CHECKPOINT_TIMEOUT_S: Final = 120.0
_WATCH_INTERVAL_S: Final = 0.5
_WATCH_TIMEOUT_S: Final = 5.0


class Relay(Protocol):
    """The node `env.node`, which passes subcommands to all members."""

    env: Env

    async def ask(self, node: int, args: list[bytes], timeout_s: float) -> Any:
        """Return the reply of a node, or raise its error."""


class Source:
    """Connections for one task. An embedded store or a member is asked directly."""

    def __init__(self, executor: RemoteExecutor | LocalExecutor | Relay) -> None:
        self.executor = executor
        # The node that answered last comes first.
        self.addresses = (
            list(executor.addresses) if isinstance(executor, RemoteExecutor) else [_node(executor.env.node)]
        )
        self.history = ""
        # The metadata of the last view that was read.
        self.meta: bytes | None = None
        # While it is cleared, `pairs` yields no further chunks, so that their reader does not block the event loop.
        self.may_work = asyncio.Event()
        self.may_work.set()
        self._connections: dict[Address, Connection] = {}

    def fork(self) -> "Source":
        """Return a source of the same cluster for another task."""
        other = Source(self.executor)
        other.addresses, other.history = list(self.addresses), self.history
        other.may_work = self.may_work
        return other

    def close(self) -> None:
        """Close all connections."""
        while self._connections:
            self._connections.popitem()[1].close()

    async def connect(self, at: Address, *, step_timeout: Duration | None = None) -> None:
        """Open the connection to a node, if `ask` needs one."""
        is_open = at in self._connections and self._connections[at].is_open
        if isinstance(self.executor, RemoteExecutor) and not is_open:
            self._connections[at] = await self.executor.connect_to(at, step_timeout=step_timeout)

    async def ask(self, at: Address, *args: object, timeout_s: float = _TIMEOUT_S) -> Any:
        """Send a subcommand to one node. Raise Unreachable if another attempt may succeed."""
        words = [str(arg).encode() for arg in args]
        try:
            if isinstance(self.executor, LocalExecutor):
                await asyncio.sleep(0)  # the node runs on this event loop
                return await self.executor.admin([b"BACKUP", *words])
            if not isinstance(self.executor, RemoteExecutor):
                return await self.executor.ask(at.port, words, timeout_s)
            await self.connect(at)
            return await self._connections[at].request([b"QUORATE.BACKUP", *words], timeout_s)
        except (IndefiniteError, NotLeader, Overloaded, StorageError) as cause:
            raise Unreachable(f"{at}: {cause}") from cause

    async def on_any(self, work: Callable[[Address], Awaitable[T]]) -> T:
        """Return the result of the first node that completes some work. Wait for an election if necessary."""
        clock, deadline = self.executor.env.clock, 0
        # A node stops after it has found damage, so later attempts no longer tell the cause.
        damage: list[OperationError] = []
        while True:
            failures: list[OperationError] = []
            for at in list(self.addresses):
                try:
                    return await work(at)
                except OperationError as cause:
                    failures.append(cause)
                    self.addresses.append(self.addresses.pop(0))
            deadline = deadline or clock.now() + _RETRY_FOR
            refusals = [cause for cause in failures if not isinstance(cause, Unreachable)]
            damage += [cause for cause in failures if isinstance(cause.__cause__, StorageError)]
            if isinstance(remote := self.executor, RemoteExecutor):
                explained = remote._obstacles.explain(failures[0], self.addresses)
                refusals += [explained] if isinstance(explained, WrongSettings) else []
            if refusals or clock.now() > deadline:
                raise (refusals or damage or failures)[0]
            await asyncio.sleep(0.5)

    async def describe(self) -> exports.Description:
        """Describe the cluster, and add the addresses of its members."""
        cluster = decode(await self.on_any(lambda at: self.ask(at, "DESCRIBE")), type=exports.Description)
        if isinstance(self.executor, RemoteExecutor):
            members = [parse_address(text, "redis") for text in cluster.members.values() if text]
            self.addresses = list(dict.fromkeys([self.addresses[0], *self.executor.addresses, *members]))
        elif not isinstance(self.executor, LocalExecutor):
            self.addresses = list(map(_node, dict.fromkeys([self.executor.env.node, *cluster.members])))
        self.history = cluster.history
        return cluster

    async def watch(self) -> None:
        """Keep all members ready to continue the log, and end a request to one that has died. A `Relay` needs neither.

        A node keeps its newest entries only while it is asked, and a machine without power closes no connection.
        """

        async def visit(at: Address) -> None:
            before = probes._connections.get(at)
            with suppress(OperationError):
                await probes.ask(at, "DESCRIBE", timeout_s=_WATCH_TIMEOUT_S)
            if before is not None and not before.is_open:
                probes._disconnect(at)
                self._disconnect(at)

        with closing(self.fork()) as probes:
            while isinstance(self.executor, RemoteExecutor):
                await asyncio.gather(*map(visit, self.addresses))
                await asyncio.sleep(_WATCH_INTERVAL_S)

    def _disconnect(self, at: Address) -> None:
        if (connection := self._connections.pop(at, None)) is not None:
            connection.close()

    async def cut(self, *option: str) -> int:
        """Return a time up to which the logs of the groups now hold all decisions; see `exports` for the option."""
        time_us: int = await self.on_any(lambda at: self.ask(at, "CUT", self.history, *option))
        return time_us

    async def open(self, at: Address, part: str, *position: int | str) -> exports.Opened:
        """Open the state of a part, its log after a position, or its state `AT` a cut."""
        timeout_s = _TIMEOUT_S if position else _CHECKPOINT_TIMEOUT_S
        opened = await self.ask(at, "OPEN", self.history, part, *position, timeout_s=timeout_s)
        return decode(opened, type=exports.Opened)

    async def open_log(self, at: Address, part: str, since: int, checksum: int) -> exports.Opened:
        """Open the log after a position. Raise Fenced if the node's log does not have the entry with this checksum."""
        view = await self.open(at, part, since)
        if view.position < since or (checksum and view.since_checksum not in (0, checksum)):
            raise Fenced(
                f"the log of {part} differs from the repository at index {since}, as if the nodes ran on old "
                "copies of their directories; nothing was saved. Use a new repository"
            )
        return view

    async def log(self, at: Address, part: str, since: int, checksum: int) -> tuple[exports.Opened, list[Raw]]:
        """Like `open_log`, and return the rows too."""
        view, rows, size_bytes = await self.open_log(at, part, since, checksum), [], 0
        async for _number, row in self.pairs(at, view):
            rows.append(Raw(row))
            if (size_bytes := size_bytes + len(row)) > SEGMENT_BYTES_MAX:
                raise TooLarge(f"more than {SEGMENT_BYTES_MAX:,} bytes were written since")
        return view, rows

    async def pairs(self, at: Address, view: exports.Opened) -> AsyncIterator[Pair]:
        """Yield the content of a view."""
        reader = ChunkReader(str(at))
        while data := await self.ask(at, "READ", view.handle):
            await self.may_work.wait()
            reader = ChunkReader(str(at)) if reader.is_complete else reader
            for chunk in split_chunks(reader.name, data):
                for pair in reader.feed(chunk):
                    yield pair
        reader.require_complete()
        self.meta = reader.meta


def _node(node: int) -> Address:
    return Address("node", node)
