"""Encode plain values as bytes that are equal exactly if the values are, to compare states of machines.

Pickle does not have this property, because its output depends on which equal parts are the same object. Here only types
and contents count. Maps and sets are sorted, so their insertion order has no effect.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, Final, TypeAlias

import msgspec


def canonical(
    value: Any,
    ignore: frozenset[str] = frozenset(),
    *,
    relative: frozenset[str] = frozenset(),
    ordered: frozenset[str] = frozenset(),
    unordered: frozenset[str] = frozenset(),
    now: int = 0,
    names: Mapping[int, int] | None = None,
) -> bytes:
    """Return the canonical bytes of plain data: scalars, containers, structs, enums, objects with attributes.

    Args:
        value: the value to encode.
        ignore: names of attributes and fields to omit, at any depth. This is sound only if the behavior of the machine
            never depends on them.
        relative: names of attributes and fields whose integers are instants, also in containers (but not as keys). They
            are encoded as the time since then.
        ordered: names of attributes and fields with maps, also in containers, whose order matters.
        unordered: names of attributes and fields with sequences whose order does not matter.
        now: the reference time for instants.
        names: replacements for some `Name`s. Other numbers are never replaced.

    Raises:
        TypeError: a part is not plain data, such as a function or a generator.

    Complexity: O(size of the value), plus sorting of maps and sets.
    """
    return _Writer(_Rules(ignore, relative, ordered, unordered), now, names or {}).encode(value)


class Name(int):
    """The id of a node that is interchangeable with others, so that symmetry reduction may rename it."""

    __slots__ = ()


# The bytes that begin an object; and for each attribute its name, the bytes before it, and whether a rule applies.
_Layout: TypeAlias = tuple[bytes, list[tuple[str, bytes, bool]]]


class _Rules(msgspec.Struct, frozen=True):
    ignore: frozenset[str]
    relative: frozenset[str]
    ordered: frozenset[str]
    unordered: frozenset[str]

    def layout(self, class_name: str, names: tuple[str, ...]) -> _Layout:
        ruled = self.relative | self.ordered | self.unordered
        fields = [(name, _text(b".", name), name in ruled) for name in sorted(names) if name not in self.ignore]
        return _text(b"O", class_name), fields


class _Writer:
    """Explorations spend most of their time here, so common types come first and the layout of objects is cached."""

    def __init__(self, rules: _Rules, now: int, names: Mapping[int, int]) -> None:
        self.rules = rules
        self.now = now
        self.names = names
        self.layouts = _layouts_of(rules)

    def encode(self, value: Any) -> bytes:
        kind: Any = type(value)
        if kind is int:
            return _SMALL_INTEGERS.get(value) or _text(b"i", str(value))
        if value is None:
            return b"N"
        if kind is bool:
            return b"T" if value else b"F"
        return _encoder_of(kind)(self, value)

    def _enum(self, value: Enum) -> bytes:
        return _text(b"E", f"{type(value).__name__}.{value.name}")

    def _integer(self, value: int) -> bytes:
        return self.encode(int(self.names.get(value, value) if type(value) is Name else value))

    def _tuple(self, value: Iterable[Any]) -> bytes:
        return b"(%b)" % b"".join(map(self.encode, value))

    def _list(self, value: Iterable[Any]) -> bytes:
        return b"[%b)" % b"".join(map(self.encode, value))

    def _dict(self, value: dict[Any, Any]) -> bytes:
        if not value:
            return b"{}"
        encode = self.encode
        return b"{%b}" % b"".join(map(b"".join, sorted([(encode(key), encode(item)) for key, item in value.items()])))

    def _set(self, value: Iterable[Any]) -> bytes:
        return b"<%b>" % b"".join(sorted(map(self.encode, value)))

    def _random(self, value: random.Random) -> bytes:
        return self.encode((type(value).__name__, value.getstate()))

    def _struct(self, value: msgspec.Struct) -> bytes:
        return self._fields(value, value.__struct_fields__)

    def _object(self, value: Any) -> bytes:
        if hasattr(value, "__dict__") and not callable(value):
            return self._fields(value, tuple(vars(value)))
        slots = getattr(type(value), "__slots__", None)
        if slots is None or callable(value):
            raise TypeError(f"a {type(value).__name__} is not plain data and has no canonical bytes: {value!r}")
        return self._fields(value, (slots,) if isinstance(slots, str) else tuple(slots))

    def _fields(self, value: Any, names: tuple[str, ...]) -> bytes:
        key = type(value).__name__, names
        head, fields = self.layouts.get(key) or self.layouts.setdefault(key, self.rules.layout(*key))
        parts, encode = [head], self.encode
        for name, label, has_rule in fields:
            held = getattr(value, name)
            parts += label, self._by_rules(name, held) if has_rule else encode(held)
        parts.append(b";")
        return b"".join(parts)

    def _by_rules(self, name: str, held: Any) -> bytes:
        if name in self.rules.relative:
            held = self._since(held)
        if name in self.rules.ordered:
            held = _in_order(held)
        if name in self.rules.unordered and isinstance(held, list | tuple):
            return self._set(held)
        return self.encode(held)

    def _since(self, value: Any) -> Any:
        """Return a value with every instant replaced by the time since then."""
        match value:
            case bool():
                return value
            case int():
                return self.now - value
            case list() | tuple() | deque():
                return [self._since(item) for item in value]
            case dict():
                return {key: self._since(item) for key, item in value.items()}
            case _:
                return value


def _text(tag: bytes, text: str) -> bytes:
    data = text.encode()
    return b"%b%d:%b" % (tag, len(data), data)


_SMALL_INTEGERS: Final = {number: _text(b"i", str(number)) for number in range(-1, 256)}
# The first match counts.
_ENCODERS: Final[tuple[tuple[Any, Callable[[_Writer, Any], bytes]], ...]] = (
    (Enum, _Writer._enum),
    (int, _Writer._integer),
    (float, lambda _, value: _text(b"f", repr(value))),
    (str, lambda _, value: _text(b"s", value)),
    (bytes | bytearray, lambda _, value: b"b%d:%b" % (len(value), value)),
    (tuple, _Writer._tuple),
    (list | deque, _Writer._list),
    (dict, _Writer._dict),
    (set | frozenset, _Writer._set),
    (random.Random, _Writer._random),
    (msgspec.Struct, _Writer._struct),
    (object, _Writer._object),
)


@lru_cache(maxsize=1_024)
def _encoder_of(kind: Any) -> Callable[[_Writer, Any], bytes]:
    return next(encoder for base, encoder in _ENCODERS if issubclass(kind, base))


@lru_cache(maxsize=64)
def _layouts_of(_: _Rules) -> dict[tuple[str, tuple[str, ...]], _Layout]:
    """Return the layouts under these rules that are known so far, by the names of a class and of its attributes."""
    return {}


def _in_order(value: Any) -> Any:
    """Return a value with every map replaced by a list of its pairs."""
    match value:
        case dict():
            return ["map", *[(key, _in_order(item)) for key, item in value.items()]]
        case list() | tuple() | deque():
            return [_in_order(item) for item in value]
        case _:
            return value


class Still(random.Random):
    """A random stream that always returns the smallest value. If timers are choices, randomness adds nothing."""

    def random(self) -> float:
        """Return 0.0."""
        return 0.0

    def getrandbits(self, k: int, /) -> int:
        """Return 0."""
        del k
        return 0

    def getstate(self) -> tuple[Any, ...]:
        """Return the only state."""
        return ()

    def __reduce__(self) -> tuple[type["Still"], tuple[()]]:
        return (Still, ())
