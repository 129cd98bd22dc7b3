"""The metadata of a checkpoint: index, term, revision, time, key counts, sessions, bytes of the host, and more.

Encoded as one flat MessagePack list that starts with the format of the cluster. Session replies are plain values
if MessagePack supports their type, otherwise a list that starts with a type tag.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from quorate.base.common.reply import (
    NIL_ARRAY,
    Coordinate,
    KeyedRows,
    NilArray,
    Pairs,
    Reply,
    ReplyError,
    ReplySet,
    SimpleString,
)
from quorate.kernel import FORMAT, Codec, Malformed, errors
from quorate.node.store.state.eviction_settings import EvictionState
from quorate.node.store.state.log_time import LogTime

_LIST, _MAP, _SET, _PAIRS, _SIMPLE, _ERROR, _NIL_ARRAY, _KEYED_ROWS, _COORDINATE = range(9)


class Meta(msgspec.Struct, array_like=True):
    """The state of a store without its keys."""

    format: int
    applied_index: int
    applied_term: int
    revision: int
    # Log time in ms.
    time_ms: int
    # Number of keys per database.
    key_counts: list[int]
    # (client, sequence, packed reply), least recently used first.
    sessions: list[tuple[int, int, Any]]
    # Opaque data of the host.
    host_bytes: bytes
    # See `Removals`. Left out if it is empty, as in checkpoints of older versions.
    removals: dict[int, int] = {}
    # Left out before format 3.
    log_time: LogTime = msgspec.field(default_factory=LogTime)
    eviction: EvictionState = msgspec.field(default_factory=EvictionState)
    # For each database: keys with an expiry, keys of services, and keys of services with an expiry. Left out before
    # format 3; a start counts them then.
    key_classes: list[tuple[int, int, int]] | None = None


_METAS: Codec[Meta] = Codec(Meta)


def encode_meta(meta: Meta) -> bytes:
    """Encode the metadata of a checkpoint."""
    fields = msgspec.structs.astuple(meta)
    if meta.format < 3:
        fields = fields[: 9 if meta.removals else 8]
    return _METAS.encode(fields)


def decode_meta(data: bytes) -> Meta:
    """Decode the metadata of a checkpoint.

    Raises:
        ForeignData: it was written by a newer version.
        Corrupt: it cannot be decoded.
    """
    try:
        (found, *_) = msgspec.msgpack.decode(data)
        if isinstance(found, int) and found > FORMAT:
            raise errors.ForeignData(f"the checkpoint has format {found}; this version reads up to {FORMAT}")
        return _METAS.decode(data)
    except (Malformed, msgspec.DecodeError, TypeError, ValueError, RecursionError) as cause:
        raise errors.Corrupt(f"cannot decode the checkpoint metadata: {cause}") from cause


def pack_reply(reply: Reply) -> Any:
    """Convert a reply to types that MessagePack supports."""
    match reply:
        case Coordinate():
            return [_COORDINATE, float(reply)]
        case bytes():
            return bytes(reply)  # a repeated request gets a script's `BigNumber` or `VerbatimText` as a string
        case None | int() | float():
            return reply
        case list():
            return [_KEYED_ROWS if isinstance(reply, KeyedRows) else _LIST, [pack_reply(item) for item in reply]]
        case dict():
            return [_MAP, [pack_reply(part) for pair in reply.items() for part in pair]]
        case ReplySet():
            return [_SET, reply.items]
        case Pairs():
            return [_PAIRS, [part for pair in reply.items for part in pair]]
        case SimpleString():
            return [_SIMPLE, reply.text]
        case ReplyError():
            return [_ERROR, [reply.code, reply.text]]
        case NilArray():
            return [_NIL_ARRAY, None]


def _in_pairs(parts: Iterable[Any]) -> list[tuple[Any, Any]]:
    one = iter(parts)
    return list(zip(one, one, strict=True))


def unpack_reply(packed: Any) -> Reply:
    """Return the reply from the result of `pack_reply`.

    Raises:
        Corrupt: the tag is unknown.
    """
    if not isinstance(packed, list):
        plain: Reply = packed
        return plain
    tag, body = packed
    match tag:
        case 0:
            return [unpack_reply(item) for item in body]
        case 1:
            return dict(_in_pairs(unpack_reply(part) for part in body))
        case 2:
            return ReplySet(body)
        case 3:
            return Pairs(_in_pairs(body))
        case 4:
            return SimpleString(body)
        case 5:
            return ReplyError(*body)
        case 6:
            return NIL_ARRAY
        case 7:
            return KeyedRows(map(unpack_reply, body))
        case 8:
            return Coordinate(body)
        case _:
            raise errors.Corrupt(f"a session reply has the unknown type tag {tag!r}")
