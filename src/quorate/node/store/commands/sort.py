"""SORT: returns or stores the sorted elements of a list, set or sorted set."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.base.common.limits import BYTES_PER_ELEMENT, ORDERED
from quorate.base.common.numbers import integer, real, syntax_error
from quorate.base.common.reply import CommandError, Reply
from quorate.base.datatypes.pages.lists import PagedList
from quorate.base.datatypes.pages.names import PagedHash, PagedSet
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.values import Hash, List, Set, SortedSet, value_bytes
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, store_collection
from quorate.node.store.state.space import Space, WrongTypeError
from quorate.node.store.state.undo import limited_loads

command = family("list set sortedset dangerous", Where.ORDERED)


@dataclass(slots=True)
class _Options:
    """The parsed arguments of a command."""

    by: bytes | None = None
    offset: int = 0
    # Negative: no limit.
    count: int = -1
    patterns: list[bytes] = field(default_factory=list)
    is_descending: bool = False
    is_alphabetic: bool = False
    target: bytes | None = None

    @property
    def has_no_order(self) -> bool:
        """Whether to keep the order of the collection, requested by a BY pattern without `*`."""
        return self.by is not None and b"*" not in self.by


def _parse(args: Sequence[bytes], *, takes_store: bool) -> _Options:
    options = _Options()
    position = 2
    while position < len(args):
        word, left = args[position].upper(), len(args) - position - 1
        if word in (b"ASC", b"DESC"):
            options.is_descending = word == b"DESC"
        elif word == b"ALPHA":
            options.is_alphabetic = True
        elif word == b"LIMIT" and left >= 2:
            options.offset, options.count = integer(args[position + 1]), integer(args[position + 2])
            position += 2
        elif word == b"STORE" and left >= 1 and takes_store:
            options.target = args[position + 1]
            position += 1
        elif word == b"BY" and left >= 1:
            options.by = args[position + 1]
            position += 1
        elif word == b"GET" and left >= 1:
            options.patterns.append(args[position + 1])
            position += 1
        else:
            raise syntax_error()
        position += 1
    return options


def _elements(space: Space, key: bytes) -> list[bytes]:
    entry = space.find(key)
    value = None if entry is None else entry.value
    if value is None:
        return []
    if not isinstance(value, List | Set | SortedSet | PagedList | PagedSet | PagedSortedSet):
        raise WrongTypeError
    space.store.spend(ORDERED * len(value))
    space.store.spend_since_2(ORDERED * value_bytes(value) // BYTES_PER_ELEMENT)
    return list(value)


def _look_up(space: Space, pattern: bytes, element: bytes) -> bytes | None:
    """Return the value that a BY or GET pattern refers to for an element, or None."""
    if pattern == b"#":
        return element
    space.store.spend_since_2((len(pattern) + len(element)) // BYTES_PER_ELEMENT)
    name, star, rest = pattern.partition(b"*")
    if not star:
        return None
    tail, arrow, hash_field = rest.partition(b"->")
    is_field = bool(arrow and hash_field)
    entry = space.find(name + element + (tail if is_field else rest))
    if entry is None:
        return None
    if is_field:
        found = entry.value.get(hash_field) if isinstance(entry.value, Hash | PagedHash) else None
    else:
        found = entry.value if isinstance(entry.value, bytes) else None
    space.store.spend_since_2(len(found or b"") // BYTES_PER_ELEMENT)
    return found


def _weight(space: Space, options: _Options, element: bytes) -> float:
    text = element if options.by is None else _look_up(space, options.by, element)
    return 0.0 if not text else real(text, "One or more scores can't be converted into double")


def _sorted(space: Space, options: _Options, elements: list[bytes]) -> list[bytes]:
    if options.has_no_order:
        return elements
    if options.is_alphabetic:
        by = options.by
        keys = {element: element if by is None else _look_up(space, by, element) for element in elements}
        order = {element: (key is not None, key or b"") for element, key in keys.items()}
        return sorted(elements, key=order.__getitem__, reverse=options.is_descending)
    weights = {element: _weight(space, options, element) for element in space.slices.paced(elements)}
    return sorted(elements, key=lambda element: (weights[element], element), reverse=options.is_descending)


def _stored_slice(space: Space, options: _Options, value: PagedList | PagedSortedSet) -> list[bytes]:
    """Return the elements within LIMIT in their stored order, and read no others."""
    length = len(value)
    first = min(max(options.offset, 0), length)
    stop = length if options.count < 0 else min(first + options.count, length)
    if options.is_descending:
        first, stop = length - stop, length - first
    space.store.spend(ORDERED * (stop - first))
    if isinstance(value, PagedList):
        elements = list(value.span(first, stop))
    else:
        elements = [member for _, member in value.order.islice(first, stop)]
    return elements[::-1] if options.is_descending else elements


def _chosen(space: Space, options: _Options, key: bytes) -> list[bytes]:
    """Return the elements within LIMIT, in the requested order."""
    entry = space.find(key)
    if options.has_no_order and entry is not None and isinstance(entry.value, PagedList | PagedSortedSet):
        return _stored_slice(space, options, entry.value)
    elements = _elements(space, key)
    is_set = entry is not None and isinstance(entry.value, Set | PagedSet)
    if options.has_no_order and is_set and options.target is not None:
        # Sets are unordered, so Redis sorts the stored result by element.
        options.by, options.is_alphabetic = None, True
    elif options.has_no_order and not is_set and options.is_descending:
        elements.reverse()
    ordered = _sorted(space, options, elements)
    first = max(options.offset, 0)
    return ordered[first:] if options.count < 0 else ordered[first : first + options.count]


def _target_key(args: Sequence[bytes]) -> list[bytes]:
    """Return the key after STORE, if any."""
    try:
        target = _parse(args, takes_store=True).target
    except CommandError:
        return []
    return [] if target is None else [target]


_USAGE: Final = "key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]"


@command(
    f"SORT {_USAGE} [STORE destination]", -2, "write denyoom movablekeys", ONE, more_keys=_target_key, takes_store=True
)
@command(f"SORT_RO {_USAGE}", -2, "readonly movablekeys", ONE, takes_store=False)
def _sort(space: Space, args: list[bytes], *, takes_store: bool) -> Reply:
    options = _parse(args, takes_store=takes_store)
    with limited_loads(space.store):
        chosen = _chosen(space, options, args[1])
        space.store.spend(ORDERED * len(chosen) * len(options.patterns))
        found: list[bytes | None] = [
            _look_up(space, pattern, element)
            for element in space.slices.paced(chosen)
            for pattern in options.patterns or [b"#"]
        ]
    if options.target is None:
        return list(found)
    return store_collection(space, options.target, List, [element or b"" for element in found])
