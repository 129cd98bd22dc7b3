"""Routes: which keys the declared keyspaces claim, and the file in which a node records that between starts."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from quorate.base.env import Disk
from quorate.kernel import GroupId
from quorate.kernel.errors import Corrupt, ForeignData
from quorate.node.server.config import Keyspace, group_of
from quorate.node.storage import replace_all

RECORD_FILE: Final = "routing.json"
EMBEDDED: Final = "embedded"
"""The name of the cluster of an embedded store."""
_RECORD_FORMAT: Final = 1
_CHECKSUM: Final = re.compile(rb',"checksum":(\d{1,10})\}$')


class KeyClaim(NamedTuple):
    """The keys of a Redis database that begin with a prefix."""

    database: int
    prefix: str

    def covers(self, database: int, keys: list[bytes]) -> bool:
        """Return whether a command with these keys is concerned."""
        prefix = self.prefix.encode()
        return database == self.database and (not prefix or any(key.startswith(prefix) for key in keys))

    def __str__(self) -> str:
        return f"prefix {self.prefix!r} of database {self.database}" if self.prefix else f"database {self.database}"


class Route(msgspec.Struct, frozen=True):
    """The part of a declaration that decides where a key is looked for."""

    kind: str
    # None if the keyspace can only be selected by name.
    claim: KeyClaim | None
    # The conflict rule, which decides how cells are encoded; empty if there is none.
    rule: str = ""

    @property
    def has_part(self) -> bool:
        """Whether the keys are stored apart. Otherwise the keyspace is only a name for keys of the default one."""
        return self.kind != "raft"

    @property
    def diverted(self) -> KeyClaim | None:
        """The keys for which the default keyspace is no longer asked."""
        return self.claim if self.has_part else None

    def group(self, name: str) -> GroupId:
        """Return the group that stores the keys of a part."""
        return group_of(name, self.kind)

    def __str__(self) -> str:
        return f"{self.kind}{f' ({self.rule})' if self.rule else ''} with {self.claim or 'no database or prefix'}"


Routes = dict[str, Route]


def routes_of(keyspaces: Mapping[str, Keyspace]) -> Routes:
    """Return the routes of declared keyspaces, by name."""
    return {
        name: Route(
            one.kind,
            KeyClaim(one.database or 0, one.prefix) if one.is_selectable else None,
            "" if not one.is_leaderless else "siblings" if one.rule.startswith("merge:") else one.rule,
        )
        for name, one in sorted(keyspaces.items())
    }


def conflict(one: Route | None, other: Route | None) -> bool:
    """Return whether a request can reach different data under two routes of a keyspace; None: it is not declared."""
    if one is None or other is None:
        return any(route is not None and route.diverted is not None for route in (one, other))
    return one != other


class RoutingRecord(msgspec.Struct, frozen=True):
    """What a node remembers about its routes. Earlier releases have no record, nor do nodes without keyspaces."""

    # The routes under which the stored keys were written.
    served: Routes = {}
    # The groups of all keyspaces that were ever declared or found. State of another group is from an earlier release.
    groups: list[GroupId] = []
    # The keyspaces that may hide keys of the default keyspace; each start warns about those that do.
    hiding: list[str] = []
    # The groups with keys that an earlier release already ran without; each start warns about them.
    undeclared: list[GroupId] = []
    # Only in an embedded store, whose declarations are in no file: those of its last run, for
    # `quorate cluster move store`.
    tables: dict[str, Any] | None = None
    format: int = _RECORD_FORMAT


def read_record(disk: Disk) -> RoutingRecord:
    """Return the record of a node; an empty one if it has none. Raise Corrupt, ForeignData."""
    try:
        file = disk.open(RECORD_FILE)
    except FileNotFoundError:
        return RoutingRecord()
    try:
        record = msgspec.json.decode(data := file.read(0, file.size_bytes()), type=RoutingRecord)
        if (found := _CHECKSUM.search(data)) and found[1] != b"%d" % crc32(data[: found.start()]):
            raise msgspec.DecodeError("wrong checksum")
    except (msgspec.DecodeError, UnicodeDecodeError) as cause:
        raise Corrupt(
            f"{file.name} is damaged ({cause}). Remove it, and start the node with the keyspaces of its last run"
        ) from cause
    finally:
        file.close()
    if record.format != _RECORD_FORMAT:
        raise ForeignData(
            f"{file.name} has format {record.format}, but this version reads {_RECORD_FORMAT}; upgrade it"
        )
    return record


def write_record(disk: Disk, record: RoutingRecord) -> None:
    """Replace the record of a node, atomically and durably."""
    fields = msgspec.json.encode(record).removesuffix(b"}")
    replace_all(disk, RECORD_FILE, b'%b,"checksum":%d}' % (fields, crc32(fields)))
