"""A value of any size as a sequence of small elements.

    string      one element: its bytes
    list, set   bytes
    hash        (field, value)
    zset        (member, score)
    stream      its entries in order; its IDs; then for each group: the group, its consumers, its pending entries

Times are in ms since 1970. `QUORATE.LOAD` has elements in the log, as MessagePack, so their encoding must not change.
"""

from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias

import msgspec

from quorate.base.datatypes.orders import BadFormat

Kind: TypeAlias = Literal["string", "list", "set", "hash", "zset", "stream"]
Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
# msgspec cannot check this upper bound; MessagePack has no larger integers.
_IdPart: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]
Id: TypeAlias = tuple[_IdPart, _IdPart]


class Unsupported(NamedTuple):
    """Takes the place of an element if the value cannot be stored unchanged."""

    reason: str


class _Record(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    pass


class EntryRecord(_Record, tag="entry", frozen=True):
    """An entry of a stream."""

    id: Id
    # Field, value, field, value …
    fields: list[bytes]


class IdsRecord(_Record, tag="ids", frozen=True):
    """What XSETID sets."""

    last_id: Id
    deleted_id: Id
    added_count: Count


class GroupRecord(_Record, tag="group", frozen=True):
    """A consumer group."""

    name: bytes
    last_id: Id
    read_count: Count | None


class ConsumerRecord(_Record, tag="consumer", frozen=True):
    """A member of a group."""

    group: bytes
    name: bytes
    seen_ms: Count


class PendingRecord(_Record, tag="pending", frozen=True):
    """An entry that a consumer has not acknowledged. The stream may no longer have the entry."""

    group: bytes
    consumer: bytes
    id: Id
    time_ms: Count
    attempt_count: Count


ELEMENT_TYPES: Final[dict[str, Any]] = {
    "string": bytes,
    "list": bytes,
    "set": bytes,
    "hash": tuple[bytes, bytes],
    "zset": tuple[bytes, float],
    "stream": EntryRecord | IdsRecord | GroupRecord | ConsumerRecord | PendingRecord,
}
_DECODERS: Final = {kind: msgspec.msgpack.Decoder(list[one]) for kind, one in ELEMENT_TYPES.items()}  # type: ignore[valid-type]


def decode_elements(kind: str, data: bytes) -> list[Any]:
    """Return the elements in a MessagePack array. Raise BadFormat."""
    try:
        return _DECODERS[kind].decode(data)
    except (KeyError, ValueError) as cause:
        raise BadFormat("has elements that do not fit its type") from cause


def element_bytes(element: Any) -> int:
    """Return the total length of the strings in an element."""
    if type(element) is bytes:
        return len(element)
    if type(element) is EntryRecord:
        return sum(map(len, element.fields))
    parts = element if type(element) is tuple else msgspec.structs.astuple(element)
    return sum(len(part) for part in parts if type(part) is bytes)
