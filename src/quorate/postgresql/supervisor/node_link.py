"""The supervisor's side of the socket to its node."""

import itertools
import logging
import os
import queue
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from quorate.base.env import parse_address
from quorate.kernel.errors import Unreachable
from quorate.postgresql.addresses import assume_addresses
from quorate.postgresql.channel import (
    Interrupt,
    LogLine,
    Message,
    Put,
    ReadWal,
    Setup,
    Stop,
    View,
    WalBytes,
    framed,
    read_message,
)
from quorate.postgresql.health import limits
from quorate.postgresql.record import Record, decode_record, encode_record, is_majority

# While the node is busy, further messages are dropped. Each of them is sent again, or is only a report.
_OUTBOX_COUNT_MAX: Final = 1_000


class Seen(NamedTuple):
    """The last view."""

    record: Record | None = None
    version: int = -1
    voters: tuple[int, ...] = ()
    removed: tuple[int, ...] = ()
    unreached: tuple[int, ...] = ()
    abandoning_epoch: int = 0
    holds_roll_calls: bool = False
    slow: tuple[int, ...] = ()

    @property
    def is_cut_off(self) -> bool:
        """Whether the members that this node cannot reach are enough to elect a primary without it."""
        return self.record is not None and is_majority(self.unreached, self.record.members)


class NodeLink(logging.Handler):
    """No method waits for the node, except those that read a file. This process ends when the node does."""

    def __init__(self, connection: socket.socket) -> None:
        super().__init__()
        self._connection, self._input = connection, connection.makefile("rb")
        setup = read_message(self._input)
        assert isinstance(setup, Setup), "it is the first message"
        self.setup = setup
        self.seen = Seen()
        self.is_stopping = False
        # Set after each message. Other threads set it too, to wake the main one.
        self.has_news = threading.Event()
        # Called in the thread of this link.
        self.on_view: Callable[[], None] = lambda: None
        self.on_interrupt: Callable[[Interrupt], None] = lambda _order: None
        self._outbox: queue.Queue[Message] = queue.Queue(_OUTBOX_COUNT_MAX)
        self._wal_bytes: queue.Queue[WalBytes] = queue.Queue()
        self._tokens = itertools.count()
        for work in (self._read, self._write):
            threading.Thread(target=work, name="node", daemon=True).start()

    def public(self, listen: str) -> str:
        """Return the address under which other nodes reach one on which this node listens."""
        return f"{self.setup.host}:{parse_address(listen, 'postgresql').port}"

    def send(self, message: Message) -> None:
        """Queue a message."""
        if not self._outbox.full():
            self._outbox.put(message)

    def emit(self, record: logging.LogRecord) -> None:
        """Pass a line to the node's log."""
        self.send(LogLine(record.levelno, self.format(record)))

    def put(self, record: Record, version: int) -> None:
        """Ask for a compare-and-set."""
        self.send(Put(encode_record(record), version))

    def read_wal(self, node: int, name: str) -> bytes:
        """Return a file in `pg_wal` of another node, or raise Unreachable."""
        return b"".join(self.read_pieces(node, name))

    def read_pieces(self, node: int, name: str) -> Iterator[bytes]:
        """Yield the same in pieces; see `ReadWal`."""
        offset = 0
        while True:
            self.send(ReadWal(token := next(self._tokens), node, name, offset))
            try:
                while (answer := self._wal_bytes.get(timeout=limits.WAL_PIECE_S)).token != token:
                    pass
            except queue.Empty:
                raise Unreachable(f"node {node} does not answer") from None
            if answer.data is None:
                raise Unreachable(f"node {node} cannot give its file {name}")
            if not answer.data:
                return
            offset += len(answer.data)
            yield answer.data

    def _read(self) -> None:
        while (message := read_message(self._input)) is not None:
            match message:
                case View(data, version, voters, removed, unreached, abandoning_epoch, addresses, holds_calls, slow):
                    assume_addresses(addresses)
                    record = decode_record(data) if data else None
                    self.seen = Seen(record, version, voters, removed, unreached, abandoning_epoch, holds_calls, slow)
                    self.on_view()
                case WalBytes():
                    self._wal_bytes.put(message)
                case Interrupt():
                    self.on_interrupt(message)
                case Stop():
                    self.is_stopping = True
            self.has_news.set()
        os._exit(0)  # the server and the port end with this process

    def _write(self) -> None:
        while True:
            try:
                self._connection.sendall(framed(self._outbox.get()))
            except OSError:
                os._exit(0)
