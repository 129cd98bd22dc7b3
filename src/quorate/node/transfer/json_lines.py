"""The JSON lines of `quorate export`.

{"type":"export","version":1}
{"type":"string","db":0,"key":"greeting","expires_ms":1900000000000,"value":"hello"}
{"type":"hash","db":0,"key":"user:1","value":[["name","Ada"],["photo",{"base64":"/9j/"}]]}
{"type":"zset","keyspace":"scores","key":"today","value":[["ada",1.5],["bob","inf"]]}
{"type":"list","db":2,"key":"long","value":["a","b"],"more":true}
{"type":"list","db":2,"key":"long","value":["c"]}
{"type":"etcd","key":"/a","expires_ms":1900000000000,"create_revision":7,"lease":"694d","lease_ttl_s":30,"value":"b"}
{"type":"end"}

For a key of etcd, `expires_ms` is the end of its lease; without it, the lease gets its whole time. `more` says that the
next line continues the key. Bytes that are not UTF-8 are objects with `base64`. A stream is a list of objects whose
`record` is `entry`, `ids`, `group`, `consumer` or `pending`. Your own files need neither the first nor the last line.
"""

import os
from base64 import b64decode, b64encode
from collections.abc import Iterator
from itertools import chain
from math import inf, isinf
from typing import Annotated, Any, BinaryIO, Final, Literal, NamedTuple

import msgspec

from quorate.base.runtime import lines_of
from quorate.kernel.errors import UsageError
from quorate.node.store import rdb
from quorate.node.transfer.pieces import Name, Piece, pieces_of

_VERSION: Final = 1
# A value of the largest size, with an escape for every byte.
_LINE_BYTES_MAX: Final = 128 << 20
_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
_RECORDS: Final[dict[str, Any]] = {
    "entry": rdb.EntryRecord,
    "ids": rdb.IdsRecord,
    "group": rdb.GroupRecord,
    "consumer": rdb.ConsumerRecord,
    "pending": rdb.PendingRecord,
}


class EtcdKey(NamedTuple):
    """A key of etcd."""

    key: bytes
    value: bytes
    create_revision: int = 0
    # 0: none.
    lease: int = 0
    # The time for which the lease was granted.
    lease_ttl_s: int = 0
    # When the lease ends unless it is renewed, in ms since 1970; 0: not known.
    expires_ms: int = 0


class _Line(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    type: Literal["export", "end", "etcd", "string", "list", "set", "hash", "zset", "stream"]
    version: int = 0
    db: _Count | None = None
    keyspace: str = ""
    key: Any = None
    expires_ms: _Count | None = None
    create_revision: _Count = 0
    # Hexadecimal, as etcdctl prints it; other programs would round a number of this size.
    lease: str = ""
    lease_ttl_s: _Count = 0
    value: Any = None
    more: bool = False


def _to_json(value: Any) -> Any:
    if type(value) is bytes:
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": b64encode(value).decode()}
    if type(value) in (list, tuple):
        return list(map(_to_json, value))
    if isinstance(value, msgspec.Struct):
        fields = msgspec.structs.asdict(value).items()
        shown = {name: "{}-{}".format(*one) if name.endswith("id") else _to_json(one) for name, one in fields}
        return {"record": value.__struct_config__.tag, **shown}
    return str(value) if type(value) is float and isinf(value) else value


def _bytes(value: Any) -> bytes:
    if type(value) is str:
        return value.encode()
    if type(value) is dict and list(value) == ["base64"] and type(value["base64"]) is str:
        return b64decode(value["base64"], validate=True)
    raise ValueError(f'expected a string or {{"base64": …}}, got {_excerpt(value)}')


def _excerpt(value: Any) -> str:
    return msgspec.json.encode(value).decode()[:60]


def _array(value: Any, length: int | None = None) -> list[Any]:
    if type(value) is not list or length not in (None, len(value)):
        raise ValueError(f"expected {'an array' if length is None else 'a pair'}, got {_excerpt(value)}")
    return value


def _score(value: Any) -> float:
    if value in ("inf", "-inf"):
        return inf if value == "inf" else -inf
    if type(value) not in (int, float):
        raise ValueError(f"expected a score, got {_excerpt(value)}")
    return float(value)


def _id(text: Any) -> list[int]:
    parts = text.split("-") if type(text) is str else []
    if len(parts) != 2 or not all(part.isdecimal() and int(part) < 1 << 64 for part in parts):
        raise ValueError(f"expected a stream ID such as 1-0, got {_excerpt(text)}")
    return list(map(int, parts))


def _record(found: Any) -> Any:
    shape = _RECORDS.get(str(found.get("record"))) if type(found) is dict else None
    if shape is None or found.keys() != {"record", *shape.__struct_fields__}:
        raise ValueError(f"expected a record of a stream, got {_excerpt(found)}")
    values = [found["record"]]
    for name in shape.__struct_fields__:
        one = found[name]
        if name == "fields":
            one = list(map(_bytes, _array(one)))
        elif name.endswith("id"):
            one = _id(one)
        elif name in ("name", "group", "consumer"):
            one = _bytes(one)
        values.append(one)
    return msgspec.convert(values, shape)


def _elements(kind: str, value: Any) -> list[Any]:
    if kind == "string":
        return [_bytes(value)]
    if kind in ("hash", "zset"):
        pairs = value.items() if type(value) is dict else (_array(pair, 2) for pair in _array(value))
        return [(_bytes(name), _bytes(one) if kind == "hash" else _score(one)) for name, one in pairs]
    return list(map(_record if kind == "stream" else _bytes, _array(value)))


def _with_ids(records: Iterator[Any]) -> Iterator[Any]:
    """Yield the records of a stream, and its IDs if the file leaves them out."""
    last_id, count, has_ids = (0, 0), 0, False
    for record in records:
        if isinstance(record, rdb.EntryRecord):
            last_id, count = record.id, count + 1
        has_ids = has_ids or isinstance(record, rdb.IdsRecord)
        yield record
    if not has_ids:
        yield rdb.IdsRecord(last_id, (0, 0), count)


def _parse(line: _Line, databases: dict[int, int]) -> Piece | EtcdKey | None:
    if line.type == "export" and line.version != _VERSION:
        raise ValueError(f"it has version {line.version} of the format; this release reads version {_VERSION}")
    if line.type in ("export", "end"):
        return None
    if line.key is None or line.value is None:
        raise ValueError("`key` and `value` are required")
    if line.type == "etcd":
        lease = int(line.lease or "0", 16)
        if lease and not line.lease_ttl_s:
            raise ValueError("`lease` needs `lease_ttl_s`")
        key, value = _bytes(line.key), _bytes(line.value)
        return EtcdKey(key, value, line.create_revision, lease, line.lease_ttl_s, line.expires_ms or 0)
    if line.keyspace and line.db is not None:
        raise ValueError("give either `db` or `keyspace`")
    db, elements = line.db or 0, _elements(line.type, line.value)
    if not elements or (line.more and line.type == "string"):
        raise ValueError("a collection cannot be empty, and a string cannot be continued")
    if databases and (line.keyspace or db not in databases):
        return None
    name = Name(line.keyspace or databases.get(db, db), _bytes(line.key))
    return Piece(name, line.type, line.expires_ms or 0, elements, is_last=not line.more)


class JsonFile:
    """A file of JSON lines that can be read several times. Arguments and errors are as for `RdbFile`."""

    def __init__(self, file: BinaryIO, title: str, databases: dict[int, int]) -> None:
        self._file, self._title, self._databases = file, title, databases
        self._size_bytes = file.seek(0, os.SEEK_END)
        # This reads the whole file, so nothing is written if it has a mistake.
        self.etcd_count = sum(isinstance(item, EtcdKey) for item in self._items())

    @property
    def share(self) -> float:
        """The part that was read, from 0 to 1."""
        return self._file.tell() / max(1, self._size_bytes)

    def _lines(self) -> Iterator[str]:
        self._file.seek(0)
        for line in lines_of(self._file, self._title, length_max=_LINE_BYTES_MAX + 1):
            if len(line) > _LINE_BYTES_MAX:
                raise UsageError(
                    f"{self._title} has a line of more than {_LINE_BYTES_MAX:,} bytes; split it with `more`"
                )
            yield line

    def _items(self) -> Iterator[Piece | EtcdKey]:
        decode, needs_end, line_count = msgspec.json.Decoder(_Line).decode, False, 0
        continued: Piece | None = None
        for number, text in enumerate(self._lines(), 1):
            if not text.strip():
                continue
            try:
                item = _parse(line := decode(text), self._databases)
                if continued and not (
                    isinstance(item, Piece) and (item.name, item.kind) == (continued.name, continued.kind)
                ):
                    raise ValueError(f"expected the rest of {continued.name}")
            except (ValueError, OverflowError, RecursionError) as cause:
                hint = "" if line_count else "; expected an RDB file, or JSON lines as `quorate export` writes them"
                raise UsageError(f"{self._title}, line {number}: {cause}{hint}; nothing was written") from cause
            needs_end, line_count = line.type == "export" or (needs_end and line.type != "end"), line_count + 1
            continued = item if isinstance(item, Piece) and not item.is_last else None
            if item is not None:
                yield item
        if needs_end or continued or not line_count:
            raise UsageError(f"{self._title} is {'cut off' if line_count else 'empty'}; nothing was written")

    def pieces(self) -> Iterator[Piece]:
        """Yield the pieces of all keys but those of etcd."""
        found = (item for item in self._items() if isinstance(item, Piece))

        def rest(piece: Piece) -> Iterator[Any]:
            while not piece.is_last:
                yield from (piece := next(found)).elements

        for first in found:
            elements = chain(first.elements, rest(first))
            yield from pieces_of(
                first.name, first.kind, first.expires_ms, _with_ids(elements) if first.kind == "stream" else elements
            )

    def etcd_keys(self) -> Iterator[EtcdKey]:
        """Yield the keys of etcd."""
        return (item for item in self._items() if isinstance(item, EtcdKey))


class JsonWriter:
    """Writes pieces and keys of etcd to an empty file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        # The offset of a key with further pieces.
        self._open_offset: int | None = None
        self._write(_Line(type="export", version=_VERSION))

    def _write(self, line: _Line) -> None:
        self._file.write(msgspec.json.encode(line) + b"\n")

    def add(self, piece: Piece) -> None:
        """Write the next piece of a key."""
        place, key = piece.name
        if piece.is_last or self._open_offset is None:
            self._open_offset = None if piece.is_last else self._file.tell()
        value = _to_json(piece.elements[0] if piece.kind == "string" else piece.elements)
        line = _Line(type=piece.kind, key=_to_json(key), value=value, more=not piece.is_last)
        line.db, line.keyspace = (place, "") if isinstance(place, int) else (None, place)
        line.expires_ms = piece.expires_ms or None
        self._write(line)

    def add_etcd(self, one: EtcdKey) -> None:
        """Write a key of etcd."""
        line = _Line(type="etcd", key=_to_json(one.key), value=_to_json(one.value), create_revision=one.create_revision)
        line.lease, line.lease_ttl_s = f"{one.lease:x}" if one.lease else "", one.lease_ttl_s
        line.expires_ms = one.expires_ms or None
        self._write(line)

    def discard(self) -> None:
        """Remove a key whose last piece was not written."""
        if self._open_offset is not None:
            self._file.truncate(self._file.seek(self._open_offset))
            self._open_offset = None

    def finish(self) -> None:
        """Write the last line, by which a reader knows that the file is complete."""
        self._write(_Line(type="end"))
