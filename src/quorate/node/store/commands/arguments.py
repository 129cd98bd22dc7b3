"""Shared by the commands: key positions, limits, counts, expiry options, ranges, random selection, and cursors."""

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import zip_longest
from typing import Any, Final, Protocol, TypeVar, cast
from zlib import crc32

from quorate.base.common.limits import (
    BYTES_PER_ELEMENT,
    LONG_VALUES_FORMAT,
    LOOKED_UP,
    OLD_VALUE_BYTES_MAX,
    ORDERED,
    Limits,
)
from quorate.base.common.numbers import INT_MAX, integer, syntax_error
from quorate.base.common.reply import CommandError
from quorate.base.datatypes.pages.names import CURSORS, Names
from quorate.base.datatypes.values import Hash, List, Set, SortedSet, value_bytes
from quorate.node.store.glob import PATTERN_BYTES_MAX, Glob, check_cost
from quorate.node.store.state.space import Space

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

# First key, last key, step.
ONE: Final = (1, 1, 1)
TWO: Final = (1, 2, 1)
ALL: Final = (1, -1, 1)
PAIRS: Final = (1, -1, 2)

# Maximum number of elements in one step of a scan, whatever COUNT says, and maximum number of steps of a scan of a
# whole collection, because each step costs O(size of the collection).
SCAN_COUNT_MAX: Final = 10_000
SCAN_STEP_COUNT_MAX: Final = 100
_SCAN_BYTES: Final = 4 * 1024 * 1024
# A collection of up to this size is scanned in a single step.
SCAN_WHOLE_COUNT: Final = 128
PATTERN_BYTE: Final = 40
"""What a byte of a pattern counts in `KeyValueStore.spend`: it takes up to 8 µs to translate."""
_DEFAULTS: Final = Limits()


def is_lifted(space: Space, name: str) -> bool:
    """Return whether a limit on whole collections does not apply: it has its default, and large ones are paged."""
    return space.store.is_paging and getattr(space.store.limits, name) == getattr(_DEFAULTS, name)


def check_size(space: Space, size_bytes: int) -> None:
    """Raise CommandError if a string or element is too large; add the cost of writing it."""
    space.store.spend(size_bytes // BYTES_PER_ELEMENT)
    size_max = space.store.limits.value_bytes_max
    if 0 < space.store.format < LONG_VALUES_FORMAT:  # the first release had a setting for it
        size_max = min(size_max, OLD_VALUE_BYTES_MAX)
    if size_bytes > size_max:
        raise CommandError("TOOLARGE", f"value is larger than {size_max} bytes")


def check_key(space: Space, key: bytes) -> None:
    """Raise CommandError if a key is too long. For commands that write several keys."""
    if len(key) > space.store.limits.key_bytes_max:
        raise CommandError("TOOLARGE", f"key is longer than {space.store.limits.key_bytes_max} bytes")


def check_elements(space: Space, elements: Iterable[bytes], count: int) -> None:
    """Raise CommandError if an element is too large or the collection would have too many elements.

    Args:
        space: provides the limits.
        elements: the elements to add.
        count: maximum size of the collection after adding them.
    """
    size_max = space.store.limits.value_bytes_max
    for element in elements:
        if len(element) > size_max or len(element) > OLD_VALUE_BYTES_MAX:
            check_size(space, len(element))
    if count > space.store.limits.element_count_max and not is_lifted(space, "element_count_max"):
        raise CommandError(
            "TOOLARGE", f"collection would have more than {space.store.limits.element_count_max} elements"
        )


def bytes_of(elements: Iterable[bytes]) -> int:
    """Return the total length of some elements."""
    return sum(map(len, elements))


def check_growth(space: Space, key: bytes, grown_bytes: int) -> int:
    """Return `grown_bytes`; raise CommandError if a collection from `Space.mutable` has no room for them."""
    entry, limit = space.table.get(key), space.store.limits.collection_bytes_max
    # A request is too short to exceed the limit with a new collection.
    if entry is not None and grown_bytes > 0 and space.store.format >= 2:
        if entry.size_bytes is None:
            entry.size_bytes = value_bytes(entry.value)
        if entry.size_bytes + grown_bytes > limit and not is_lifted(space, "collection_bytes_max"):
            raise CommandError("TOOLARGE", f"collection would have more than {limit} bytes; use several keys")
    return grown_bytes


def store_collection(
    space: Space, key: bytes, kind: type[List | Set | SortedSet], elements: Collection[Any], cost: int = 0
) -> int:
    """Store a new collection under a key, or delete the key if there are no elements; return their number.

    Args:
        space: the database.
        key: the key to replace.
        kind: the type of the collection.
        elements: its elements.
        cost: what it costs to build, for `KeyValueStore.spend`.
    """
    check_key(space, key)
    check_elements(space, (), len(elements))
    space.store.spend(cost)
    if elements:
        value = kind(elements)
        size_bytes = value_bytes(value)
        space.store.spend_created(size_bytes)
        space.put(key, space.store.pages.fitted(value, size_bytes))
    else:
        space.delete(key)
    return len(elements)


def remove_paged(space: Space, key: bytes, value: Hash | Set | SortedSet, names: list[bytes]) -> int:
    """Remove fields or members from a paged value from `Space.mutable`; return how many of them existed."""
    count = len(cast("Names", value).remove(names))
    if count:
        space.save(key, value)
    return count


def clamp(start: int, end: int, length: int) -> tuple[int, int]:
    """Convert Redis' inclusive bounds to [start, stop); negative bounds count from the end.

    Example:
        >>> clamp(-2, -1, 5), clamp(3, 1, 5)
        ((3, 5), (3, 3))
    """
    start = max(start + length, 0) if start < 0 else start
    end = end + length if end < 0 else end
    stop = min(end + 1, length)
    return start, max(stop, start)


def number_of_keys(args: list[bytes], position: int) -> list[bytes]:
    """Return the keys that follow the key count at a position; raise CommandError if there are fewer."""
    count = integer(args[position], "numkeys should be greater than 0", minimum=1)
    if count > len(args) - position - 1:
        raise syntax_error()
    return args[position + 1 : position + 1 + count]


def limit_of(options: list[bytes]) -> int:
    """Parse the option LIMIT of SINTERCARD and ZINTERCARD; return 0 if it is missing."""
    if not options:
        return 0
    if len(options) != 2 or options[0].upper() != b"LIMIT":
        raise syntax_error()
    return integer(options[1], "LIMIT can't be negative", minimum=0)


def pop_count(args: list[bytes]) -> int | None:
    """Parse the optional last argument of LPOP, SPOP, ZPOPMIN and others; return None if it is missing."""
    if len(args) > 3:
        raise syntax_error()
    return integer(args[2], "value is out of range, must be positive", minimum=0) if len(args) == 3 else None


def pop_options(args: list[bytes], *ends: bytes) -> tuple[list[bytes], bytes, int]:
    """Parse the arguments of LMPOP and ZMPOP; return the keys, one of the two ends in upper case, and the count."""
    keys = number_of_keys(args, 1)
    match args[2 + len(keys) :]:
        case [end] if end.upper() in ends:
            return keys, end.upper(), 1
        case [end, word, count] if end.upper() in ends and word.upper() == b"COUNT":
            return keys, end.upper(), integer(count, "count should be greater than 0", minimum=1)
        case _:
            raise syntax_error()


def due_ms(space: Space, word: bytes, text: bytes, name: str) -> int:
    """Parse an expiry option of SET or GETEX; raise CommandError if it is invalid.

    Args:
        space: provides the log time.
        word: EX, PX, EXAT or PXAT.
        text: the argument of the option.
        name: the command name for the error message.

    Returns:
        The expiry in log time, above 0; may be in the past.
    """
    number = given = integer(text)
    if word in (b"EX", b"EXAT"):
        number *= 1000
    if word in (b"EX", b"PX"):
        number += space.store.horizon_ms
    if given <= 0 or number > INT_MAX:
        raise CommandError("ERR", f"invalid expire time in '{name}' command")
    return number if word in (b"EX", b"PX") else space.store.log_time.to_expiry(number, space.store.time_ms)


def draw_count(args: list[bytes], option: bytes) -> int | None:
    """Parse `key [count [option]]` of HRANDFIELD and ZRANDMEMBER; return the count, None if it is missing."""
    count = integer(args[2]) if len(args) > 2 else None
    if len(args) > 4 or (len(args) == 4 and args[3].upper() != option):
        raise syntax_error()
    if count is not None and not -(1 << 62) <= count <= 1 << 62:
        raise CommandError("ERR", "value is out of range")
    return count


def draw(space: Space, count: int, bound: int) -> list[int]:
    """Return random positions below `bound`: up to `count` distinct ones, or -count with repetition if negative."""
    stream = space.store.stream()
    if count >= bound:
        space.store.spend(bound)
        return list(range(bound))
    if count >= 0:
        space.store.spend(ORDERED * count)
        return stream.sample(count, bound)
    space.store.spend(-ORDERED * count)
    return [stream.below(bound) for _ in space.slices.paced(range(-count))]


class _Indexed(Protocol[T_co]):
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[T_co]: ...
    def __getitem__(self, position: int, /) -> T_co: ...


def draw_from(space: Space, count: int, elements: _Indexed[T]) -> list[T]:
    """Return the elements at the positions of `draw`."""
    positions = draw(space, count, len(elements))
    return list(elements) if count >= len(elements) else [elements[position] for position in positions]


def glob_of(pattern: bytes) -> Glob:
    """Compile a pattern; raise CommandError if it is too long."""
    return Glob(_checked_pattern(pattern))


def _checked_pattern(pattern: bytes) -> bytes:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise CommandError("TOOLARGE", f"pattern is longer than {PATTERN_BYTES_MAX} bytes")
    return pattern


def _cursor(text: bytes) -> int:
    """Parse a cursor like `strtoul` in C: it may be empty, and a negative number wraps around."""
    digits = text[1:] if text[:1] in (b"+", b"-") else text or b"0"
    if not digits.isdigit() or len(digits) > 20 or int(digits) >= 1 << 64:
        raise CommandError("ERR", "invalid cursor")
    return int(digits) if text[:1] != b"-" else -int(digits) % (1 << 64)


class ScanOptions:
    """Cursor, MATCH, COUNT and TYPE of SCAN and its variants."""

    def __init__(self, args: list[bytes], position: int, *, takes_type: bool = False) -> None:
        """Parse the options.

        Args:
            args: all arguments.
            position: index of the cursor in `args`.
            takes_type: whether TYPE is allowed.
        """
        self.cursor = _cursor(args[position])
        self.count = 10
        pattern = None
        # What reading the options costs, for `KeyValueStore.spend`.
        self.element_count = 0
        self.type_name: str | None = None
        options = args[position + 1 :]
        for word, text in zip_longest(options[::2], options[1::2]):
            match word.upper():
                case b"COUNT" if text is not None:
                    self.count = min(integer(text), SCAN_COUNT_MAX)
                    if self.count < 1:
                        raise syntax_error()
                case b"MATCH" if text is not None:
                    pattern = _checked_pattern(text)
                    self.element_count = PATTERN_BYTE * len(text)
                case b"TYPE" if text is not None and takes_type:
                    self.type_name = text.decode("latin-1").lower()
                case _:
                    raise syntax_error()
        # Only the last MATCH counts, and only it is charged for.
        self.glob = None if pattern is None else Glob(pattern)

    def matching(self, names: list[bytes], spend: Callable[[int], None] = check_cost) -> list[bytes]:
        """Return the names that match MATCH; see `Glob.select`."""
        return names if self.glob is None else self.glob.select(names, spend)

    def select(
        self, names: Iterable[bytes], name_count: int, spend: Callable[[int], None] = check_cost
    ) -> tuple[bytes, list[bytes]]:
        """Return the next cursor and the names of this step, for a collection in memory.

        The cursor is a position in the range of 32-bit checksums, and each step covers a part of that range. So a full
        iteration returns every element that exists from start to end, regardless of other changes, on any replica.

        Complexity: O(name_count) per step.
        """
        if name_count <= SCAN_WHOLE_COUNT:
            return b"0", self.matching(list(names), spend)
        width = max((self.count << 32) // name_count, (1 << 32) // SCAN_STEP_COUNT_MAX)
        low = 0 if self.cursor in CURSORS else self.cursor  # a whole collection has replaced a paged one
        high = low + width
        found = self.matching([name for name in names if low <= crc32(name) < high], spend)
        return (b"0" if high >= 1 << 32 else b"%d" % high), found


def scan_collection(space: Space, args: list[bytes], kind: type[Hash | Set | SortedSet]) -> tuple[bytes, list[bytes]]:
    """Return the next cursor and the fields or members of this step of HSCAN, SSCAN or ZSCAN."""
    _cursor(args[2])  # Redis checks it before it accesses the key, and the options only if the key exists
    value: Hash | Set | SortedSet | Names = space.value(args[1], kind)
    if not value:
        return b"0", []
    options = ScanOptions(args, 2)
    if isinstance(value, Names):
        space.store.spend(options.element_count + 2 * LOOKED_UP * min(options.count, len(value)))
        cursor, names = value.scan(options.cursor, options.count, _SCAN_BYTES)
        return b"%d" % cursor, options.matching(names, space.store.spend)
    # The first release stored larger collections, and a scan is the way to read them.
    is_capped = space.store.is_querying or space.store.format >= 3
    length = min(len(value), space.store.limits.element_count_max) if is_capped else len(value)
    space.store.spend(options.element_count + length // 2)
    # For the checksums. One step must remain possible on a collection of any size.
    count_max = space.store.limits.command_element_count_max // 4
    space.store.spend_since_2(min(sum(map(len, value)) // BYTES_PER_ELEMENT, count_max))
    return options.select(value, len(value), space.store.spend_since_2)
