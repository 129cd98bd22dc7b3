"""Keeps the fields of another version of a program when this version reads a value and writes it back.

An object that was read carries them itself (`UnknownFields.attach`). But a frozen object is changed by making a new
one, which only the key connects with the old one. So transactions and clients note the keys that had such fields.
"""

import contextlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base import payloads
from quorate.client.values import Value, ValueReader, encode_value, value_reader
from quorate.kernel.errors import BadPayload, UsageError, WrongType

_CLIENT_BYTES_MAX: Final = 32 << 20
_ENTRY_BYTES: Final = 400


class _Origin(NamedTuple):
    data: bytes
    # The annotations with which fields were dropped, by the class of the result.
    kinds: dict[type, Any]


class Origins:
    """The stored values of one keyspace from which a client, or one of its transactions, has dropped fields."""

    def __init__(self, client: "Origins | None" = None) -> None:
        self._client = client
        # A transaction also has entries without kinds, which hide those of its client.
        self._entries: OrderedDict[bytes, _Origin] = OrderedDict()
        self._size_bytes = 0

    def reader(self, kind: Any) -> ValueReader:
        """Return a `value_reader` that notes what it drops."""
        read = value_reader(kind)
        if kind is None or not any(one.form in {"record", "model"} for one in payloads.shape_of(kind).reach):
            return read

        def read_and_note(key: bytes, data: bytes | None) -> Any:
            value, old = read(key, data), self._find(key)
            if data and (unknown := _dropped(value, data)):
                unknown.attach()
                self._note(key, _Origin(data, (old.kinds if old else {}) | {type(value): kind}))
            elif old:
                self._note(key, _Origin(data or b"", old.kinds if data else {}))
            return value

        return read_and_note

    async def refresh(self, key: bytes, value: Value, get: Callable[[bytes], Awaitable[bytes | None]]) -> None:
        """Read a key again if a new object would get its fields: the last read may be long ago."""
        if (old := self._find(key)) and type(value) in old.kinds and not payloads.UnknownFields.is_attached(value):
            try:
                self._note(key, _Origin(await get(key) or b"", old.kinds))
            except WrongType:
                self.forget(key)

    def encode(self, key: bytes, value: Value) -> bytes:
        """Return a value as it is stored under a key, with the fields that were dropped from it."""
        data, old = encode_value(value), self._find(key)
        if not isinstance(value, bytes | str | int) and (old or payloads.UnknownFields.is_any_attached()):
            kind, unknown = type(value), None
            if old and kind in old.kinds:
                kind = old.kinds[kind]
                with contextlib.suppress(BadPayload):
                    unknown = _dropped(value_reader(kind)(key, old.data), old.data)
            with contextlib.suppress(NameError):  # a list of objects whose annotations cannot be evaluated
                fields = unknown or payloads.UnknownFields(None, written=b"", stored=b"")
                merged = fields.add_to(value, data, is_strict=True)
                data = merged if merged == data or not _changes_known_fields(kind, data, merged) else data
        if old:
            self._note(key, _Origin(data, old.kinds))
        return data

    def forget(self, key: bytes) -> None:
        """Note that a key is deleted."""
        if self._find(key):
            self._note(key, _Origin(b"", {}))
        if self._client:
            self._client.forget(key)

    def _find(self, key: bytes) -> _Origin | None:
        return self._entries.get(key) or (self._client._find(key) if self._client else None)

    def _note(self, key: bytes, origin: _Origin) -> None:
        # Threads of a synchronous client get here at the same time, so each step is one operation on the dict.
        for sign, one in ((-1, self._entries.get(key)), (1, origin)):
            self._size_bytes += sign * (_ENTRY_BYTES + len(one.data)) if one else 0
        self._entries[key] = origin
        with contextlib.suppress(KeyError):
            self._entries.move_to_end(key)
            while self._client is None and self._size_bytes > _CLIENT_BYTES_MAX and len(self._entries) > 1:
                self._size_bytes -= _ENTRY_BYTES + len(self._entries.popitem(last=False)[1].data)


def _to_json(value: object) -> bytes:
    kind = payloads.UNKNOWN if type(value) in (dict, list, tuple, set, frozenset) else type(value)
    return payloads.encode(value, "a value", kind, is_limited=False, keeps_unset=False)


def _dump_model(model: Any) -> msgspec.Raw:
    return msgspec.Raw(model.model_dump_json(by_alias=True, round_trip=True, warnings=False))


_dump: Final = msgspec.json.Encoder(enc_hook=_dump_model).encode


def _dropped(value: object, data: bytes) -> payloads.UnknownFields | None:
    with contextlib.suppress(AttributeError, TypeError, ValueError):
        if _dump(value) == data:  # the usual case, and the quickest way to see it
            return None
    with contextlib.suppress(UsageError, ValueError, NameError):  # some values can be read, but not written
        return payloads.UnknownFields(value, written=_to_json(value), stored=data)
    return None


def _changes_known_fields(kind: Any, plain: bytes, merged: bytes) -> bool:
    """Return whether the class reads the added fields after all, as a model does that accepts a former name."""
    if not any(one.form == "model" for one in payloads.shape_of(kind).reach):
        return False
    try:
        return _to_json(payloads.decode(plain, kind, "a value")) != _to_json(payloads.decode(merged, kind, "a value"))
    except BadPayload, UsageError:
        return True
