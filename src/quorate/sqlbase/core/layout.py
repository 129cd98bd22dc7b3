"""How a database is stored: its keys, and what they hold.

The SQLite file is cut into blocks of 4 KiB, whatever its page size. A commit has a random tag, and stores each block
that it changes under the name (level, number, tag). So a name is never used for other bytes, even after a restore.

    head                    the current version
    locks                   when LOCK TABLE has last kept readers from each table. It is optional
    origin                  for a copy: the version that it was made from. It is optional, and only informs operators
    page:NAME               level 0: a block; level 1: the tags of 256 blocks; level 2: the tags of 256 of those
                            level 3: a piece of a large row log. No version has it, so its own commit "replaces" it
    reader:ID               a version that a slow reader still needs
    record:SEQUENCE:TAG:N   the pages that a commit has added and replaced
"""

import re
import struct
from typing import Final, TypeVar

import msgspec

from quorate.base.common.keys import cleanup_marker
from quorate.kernel.errors import Refused, UsageError
from quorate.sqlbase.core.formats import MARKED_FORMATS

T = TypeVar("T")

FORMAT: Final = b"\x01"
"""The first byte of records and notes. That of a head is its `format`."""
PREFIX: Final = b"quorate:sql:"
BLOCK_BYTES: Final = 4096
HEADER_BYTES: Final = 100
FANOUT: Final = 256
TAG_BYTES: Final = 8
NO_TAG: Final = bytes(TAG_BYTES)
"""The tag of a page that was never written, and consists of zeros."""
LAST_PART: Final = 0xFFFFFF
"""The part of the record that is written together with the head. It exists only if the commit has happened."""
SCHEMA_COOKIE: Final = slice(40, 44)

page_name: Final = struct.Struct(">BI8s").pack
NAME_BYTES: Final = 13
_DATABASE_NAME: Final = re.compile(r"[\w.@+-]+")


class Head(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of a database. Without arguments: a database that was never written."""

    sequence: int = 0
    tag: bytes = NO_TAG
    size_bytes: int = 0
    # SQLite changes its header in every commit, so it is kept here and not in block 0.
    header: bytes = b""
    # The tag of the last commit that changed the schema.
    schema: bytes = NO_TAG
    # The tags of the pages of level 2.
    roots: tuple[bytes, ...] = ()
    # Block → tag, for the latest writes. They override the index, which most commits therefore leave alone.
    recent: dict[int, bytes] = {}
    format: int = 1

    @property
    def stamp(self) -> bytes:
        """The first bytes of the stored head, which identify it; empty if it is not stored."""
        return self.format.to_bytes() + self.tag if self.sequence else b""

    def encode(self) -> bytes:
        """Return the stored form."""
        return self.stamp + msgspec.msgpack.encode(self)


class Record(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What can be removed later: `replaced` if the commit has happened, otherwise `added`. Both are joined names."""

    wall_ms: int
    added: bytes
    replaced: bytes
    # The joined ids of the transactions that a node has committed with it. Older clients ignore them.
    transactions: bytes = b""
    # The row logs of all its transactions, while a branch needs them.
    logs: list[bytes] | None = None
    # Who has written it, for `quorate backup search`; with their tables if there are several.
    users: dict[str, list[str]] = {}
    # For a branch without a row log: the tables whose rows or ids it may have changed. None stands for all.
    tables: list[str] | None = None


class ReaderNote(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The oldest version that the transactions of one client read."""

    wall_ms: int
    sequence: int


def encode(value: msgspec.Struct) -> bytes:
    """Return the stored form of a value."""
    return FORMAT + msgspec.msgpack.encode(value)


def decode(data: bytes, kind: type[T]) -> T:
    """Return a stored value. Raise Refused if it has another format."""
    if (number := int.from_bytes(data[:1])) not in (1, 2, 3):
        raise Refused(f"the database has format {number}, but this version reads only 1 to 3; upgrade it")
    try:
        return msgspec.msgpack.decode(data[1 + TAG_BYTES * (kind is Head) :], type=kind)
    except msgspec.DecodeError as cause:
        raise Refused(f"a key of the database was changed without SQL: {cause}") from cause


def format_of(header: bytes) -> int:
    """Return the format of the file that has a header."""
    return MARKED_FORMATS.get(int.from_bytes(header[68:72]), 1)


def block_count(size_bytes: int) -> int:
    """Return the number of blocks of a file."""
    return -(-size_bytes // BLOCK_BYTES)


def tag_at(node: bytes | bytearray, number: int) -> bytes:
    """Return the tag that a page of the index has for a page one level below."""
    start = number % FANOUT * TAG_BYTES
    return bytes(node[start : start + TAG_BYTES])


class Layout:
    """The keys of one database. The braces keep them in one Raft group."""

    def __init__(self, name: str) -> None:
        if not isinstance(name, str) or not _DATABASE_NAME.fullmatch(name) or len(name.encode()) > 200:
            raise UsageError(f"the name of a database must be 1 to 200 letters, digits or _.@+-, got {name!r}")
        self.prefix = PREFIX + b"{%b}:" % name.encode()
        self.head = self.prefix + b"head"
        self.lock_note = self.prefix + b"locks"
        self.origin = self.prefix + b"origin"
        self.cleanup = cleanup_marker(self.prefix)
        self.pages = self.prefix + b"page:"
        self.readers = self.prefix + b"reader:"
        self.records = self.prefix + b"record:"

    def page(self, name: bytes) -> bytes:
        """Return the key of a page."""
        return self.pages + name.hex().encode()

    def record(self, sequence: int, tag: bytes, part: int = LAST_PART) -> bytes:
        """Return the key of a record."""
        return b"%b%012x:%b:%06x" % (self.records, sequence, tag.hex().encode(), part)

    def turn(self, keyspace: str) -> bytes:
        """Return the name of the tenure of writers. It is in the default keyspace, also for a database in ranges."""
        return self.prefix + b"turn:" + keyspace.encode()

    def parse_record(self, key: bytes) -> tuple[int, bytes, int]:
        """Return the sequence, tag and part in the key of a record."""
        sequence, tag, part = key.removeprefix(self.records).split(b":")
        return int(sequence, 16), bytes.fromhex(tag.decode()), int(part, 16)
