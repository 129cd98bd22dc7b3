"""A digest of the arguments of a call. Equal values have the same one in every process, if dicts keep their order.

A step takes any object that can be copied, so JSON does not do. Neither does pickle, which depends on the order of sets
and on which objects are shared.
"""

import contextlib
import contextvars
import copyreg
import enum
import functools
import hashlib
import inspect
import types
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final

from quorate.base.payloads import shape_of

# Deeper parts are not compared. This also ends cycles, in a way that does not depend on where they are entered.
_DEPTH_MAX: Final = 40
_VALUE_MODULES: Final = ("datetime", "decimal", "fractions", "ipaddress", "pathlib", "uuid", "zoneinfo")
_MEMORY_COUNT_MAX: Final = 10_000
_REMEMBERED_PART_COUNT_MAX: Final = 16
_REMEMBERED_TYPES: Final = frozenset({str, int, bool, float, type(None)})
_NESTING_MAX: Final = 12
_BEGINNING_COUNT_MAX: Final = 16


@dataclass(slots=True)
class DigestMemory:
    """What earlier calls have hashed. An agent passes all earlier messages to each step."""

    # The digests of small records, by their contents.
    records: dict[tuple[object, ...], str] = field(default_factory=dict)
    # By their label and first part, the latest sequences with texts, each with the state of its hash.
    beginnings: dict[tuple[object, ...], tuple[list[object], "hashlib.blake2b"]] = field(default_factory=dict)

    def hash_sequence(self, label: str, parts: list[object]) -> str:
        """Do what `hash_texts` does, but continue after an earlier sequence with which this one begins.

        A part is a text of the application, or a tuple with what stands for another value.
        """
        known, state = self.beginnings.pop(key := (label, parts[0]), (None, None))
        if known is None or state is None or parts[: len(known)] != known:  # the same text is not read for that
            known, state = [], _new_hash([label])
        for part in parts[len(known) :]:
            state.update(_encoded(["", part[0] if isinstance(part, tuple) else repr(part)]))
        self.beginnings[key] = parts, state
        if len(self.beginnings) > _BEGINNING_COUNT_MAX:
            del self.beginnings[next(iter(self.beginnings))]
        return state.hexdigest()


def _encoded(texts: Iterable[str]) -> bytes:
    return "\0".join(texts).encode(errors="surrogatepass")


def _new_hash(texts: Iterable[str]) -> "hashlib.blake2b":
    return hashlib.blake2b(_encoded(texts), digest_size=8)


def hash_texts(texts: Iterable[str]) -> str:
    """Return 64 bits, in hexadecimal, for texts that contain no zero character."""
    return _new_hash(texts).hexdigest()


def scalar_text(value: object) -> str | None:
    """Return the text of a value that has no parts, otherwise None."""
    if value is None or type(value) in (str, bytes):
        return repr(value)
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name or value.value}"
    if isinstance(value, int):
        return hex(value)
    if isinstance(value, float):
        return hex(int(value)) if value.is_integer() else value.hex()
    if isinstance(value, Decimal) and value.is_finite():
        digits = "".join(map(str, value.as_tuple().digits)).rstrip("0")
        return f"{'-' * (value < 0)}{digits}e{value.adjusted()}" if value else "0x0"
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return str(value - datetime.fromtimestamp(0, UTC))
    return repr(value) if type(value).__module__.partition(".")[0] in _VALUE_MODULES else None


def digest_of(*values: object, is_copy: bool = True, memory: DigestMemory | None = None) -> str:
    """Return the digest of some values.

    Args:
        values: The arguments.
        is_copy: False if they may include shared objects, such as a connection. Then only their data counts.
        memory: Of earlier calls. It saves time, and does not change the result.
    """
    return _Walk(memory=memory).text(values, _DEPTH_MAX, is_copy=is_copy)


def digests_by_name(bound: inspect.BoundArguments, ignored: Collection[str] = ()) -> dict[str, str]:
    """Return the digest of the data in each argument of a call, to compare it with a later call under the same key."""
    bound.apply_defaults()
    walk = _Walk(is_exact=False)
    return {
        name: hash_texts([walk.text(value, _DEPTH_MAX, is_copy=False)])
        for name, value in bound.arguments.items()
        if name not in ignored
    }


def differing_names(stored: Mapping[str, str], given: Mapping[str, str]) -> list[str]:
    """Return the arguments that two calls both have, with other values. A deployment may add or remove parameters."""
    return [name for name, digest in given.items() if stored.get(name, digest) != digest]


def context_digests(context: contextvars.Context, base: contextvars.Context) -> str:
    """Return `:NAME=VALUE`, both as digests, for each variable that has been set in a copy of a context."""
    changed = [(one.name, value) for one, value in context.items() if one not in base or base[one] is not value]
    return "".join(sorted(f":{name_digest(name)}={digest_of(value, is_copy=False)}" for name, value in changed))


def name_digest(name: str) -> str:
    """Return what stands for a context variable in a fingerprint."""
    return hash_texts([name])[:6]


class _Walk:
    def __init__(self, *, is_exact: bool = True, memory: DigestMemory | None = None) -> None:
        self._memory = memory
        # If not, the order of a mapping does not count, and a tuple equals a list.
        self._is_exact = is_exact
        # The value is kept, so that no other one gets its id.
        self._seen: dict[tuple[int, int, bool], tuple[str, object]] = {}

    def text(self, value: object, depth: int, *, is_copy: bool) -> str:
        if type(value) is dict and self._memory is not None and (content := _contents(value, min(depth, _NESTING_MAX))):
            return self._remembered(content, lambda: _Walk().text(value, depth, is_copy=is_copy))
        if (text := scalar_text(value)) is not None or not depth:
            return text or ""
        if (key := (id(value), depth, is_copy)) not in self._seen:
            try:
                label, parts = _split(value, is_copy=is_copy)
            except Exception:  # noqa: BLE001  (an object that hides its state must not fail the run)
                label, parts = type(value).__name__, []
            if not self._is_exact:
                label = {"mapping": "{}", "tuple": "list"}.get(label, label)
            is_copy = is_copy and not isinstance(value, types.FunctionType)
            self._seen[key] = self._join(label, list(parts), depth, is_copy=is_copy), value
        return self._seen[key][0]

    def _join(self, label: str, parts: list[object], depth: int, *, is_copy: bool) -> str:
        def compute() -> str:
            texts = [self.text(part, depth - 1, is_copy=is_copy) for part in parts]
            return hash_texts([label, *(sorted(texts) if label == "{}" else texts)])

        if self._memory is not None and label in {"list", "tuple"} and len(parts) >= _REMEMBERED_PART_COUNT_MAX:
            stand_ins: list[object] = [
                part if type(part) is str else (self.text(part, depth - 1, is_copy=is_copy),) for part in parts
            ]
            return self._memory.hash_sequence(label, stand_ins)
        content = self._content_of("parts", label, *parts)
        return self._remembered(content, compute) if content else compute()

    def _content_of(self, *parts: object) -> tuple[object, ...] | None:
        """Return a key for the memory. A text keeps its hash, so looking it up again does not read it."""
        is_small = self._memory is not None and len(parts) <= _REMEMBERED_PART_COUNT_MAX
        return parts if is_small and _REMEMBERED_TYPES.issuperset(map(type, parts)) else None

    def _remembered(self, content: tuple[object, ...], compute: Callable[[], str]) -> str:
        assert self._memory is not None, "there is a key only with a memory"
        if (text := self._memory.records.get(content)) is None:
            if len(self._memory.records) >= _MEMORY_COUNT_MAX:
                self._memory.records.clear()
            text = self._memory.records[content] = compute()
        return text


def _contents(value: Any, depth: int) -> tuple[object, ...] | None:
    """Return a key for the memory, if a dict or a list is small and has only such values and plain ones."""
    if depth <= 2 or len(value) > _REMEMBERED_PART_COUNT_MAX:
        return None
    parts = [dict, *value, *value.values()] if type(value) is dict else [list, *value]
    for index, part in enumerate(parts):
        if index and type(part) not in _REMEMBERED_TYPES:
            # The items of a dict are pairs, which are one more level of the walk.
            if type(part) not in {dict, list} or (inner := _contents(part, depth - 2)) is None:
                return None
            parts[index] = inner
    return tuple(parts)


def _split(value: Any, *, is_copy: bool) -> tuple[str, Iterable[object]]:
    """Return a label and the parts of a value. The label "{}" says that their order does not count."""
    cls: Any = type(value)
    if isinstance(value, list | tuple):
        return cls.__name__, value
    if isinstance(value, Mapping):  # its order counts, because a step may return one result for each of its items
        return "mapping", list(value.items())
    if isinstance(value, AbstractSet):
        return "{}", list(value)
    if isinstance(value, types.FunctionType):
        return value.__qualname__, [value.__defaults__, *captured_by(value).values()]
    if isinstance(value, type) or "__wrapped__" in getattr(value, "__dict__", ()):  # also steps and workflows
        return value.__qualname__, []
    form = shape_of(cls).form
    is_handle = cls.__eq__ is object.__eq__ and hasattr(cls, "__deepcopy__")
    if is_handle or not (is_copy or form in {"record", "model"}):
        return cls.__name__, []
    if form == "model":
        return cls.__name__, [value.model_extra, *(getattr(value, name, None) for name in cls.model_fields)]
    return cls.__name__, _compared_attributes(value) or _copied_state(value)


def captured_by(function: types.FunctionType) -> dict[str, object]:
    """Return the variables of enclosing functions that a function uses."""
    found = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # it has no value yet
            found[name] = cell.cell_contents
    return found


def _compared_attributes(value: object) -> list[object]:
    """Return the attributes that `__eq__` names; none if it may also reach others."""
    cls = type(value)
    names = [name for name in getattr(getattr(cls.__eq__, "__code__", None), "co_names", ()) if name != "__class__"]
    for name in names:
        member = getattr(cls, name, None)
        is_computed = hasattr(member, "__get__") and not isinstance(member, types.MemberDescriptorType)
        if is_computed or name in {"vars", "getattr", "super", "__dict__"}:
            return []
    return [getattr(value, name) for name in names if hasattr(value, name)]


def _copied_state(value: object) -> list[object]:
    """Return what `copy` makes a new object from, without cached properties."""
    cls, parts = type(value), list[object]()
    reduced = copyreg.dispatch_table[cls](value) if cls in copyreg.dispatch_table else value.__reduce_ex__(4)
    for part in [reduced] if isinstance(reduced, str) else reduced[1:]:
        if isinstance(part, dict):
            cached = {name for name in part if isinstance(getattr(cls, str(name), None), functools.cached_property)}
            parts.append({name: part[name] for name in sorted(part, key=str) if name not in cached})
        else:
            parts.append(list(part) if isinstance(part, Iterator) else part)
    return parts
