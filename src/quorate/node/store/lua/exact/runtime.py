"""Tables with the layout of Lua, and a limit on the memory of a script.

`Table.array` is Lua's array part, with None in unused places. `Table.nodes` is its hash part. Most tables only get
string keys and are never traversed, so the nodes are built on first use, from the order of `Table.hash`.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
from typing import Any, Final

from quorate.base.common.reply import CommandError
from quorate.node.store.lua.exact.nodes import Nodes, array_size, hash_of, power_of_two
from quorate.node.store.lua.translated.runtime import CALLBACK_DEPTH, Runtime, Values
from quorate.node.store.lua.translated.values import Table, number_key, plain_key

ALLOCATED_BYTES_MAX: Final = 512 << 20
"""All that a script allocates. Freed memory counts too, because the time at which it is freed differs between nodes."""
_TABLE_BYTES, _ITEM_BYTES, _FIELD_BYTES, _STRING_BYTES = 240, 32, 96, 32
_ZERO: Final = number_key(0.0)
_VALUE_COUNT_MAX: Final = 32_000


def _size_hint(count: int) -> int:
    """Return the size of a constructor as Lua's compiler stores it: rounded up to four significant bits."""
    shift = max(count.bit_length() - 4, 0)
    return -(-count >> shift) << shift


class ExactRuntime(Runtime):
    """See the module docstring."""

    __slots__ = ("allocated_bytes",)

    def __init__(self, spend: Callable[[int], None]) -> None:
        super().__init__(spend)
        self.allocated_bytes = 0

    def reset(self, lines: Sequence[int]) -> None:
        """Begin a script."""
        super().reset(lines)
        self.allocated_bytes = 0

    def allocate(self, size_bytes: int) -> None:
        """Count memory; stop the script if it is too much."""
        self.allocated_bytes += size_bytes
        if self.allocated_bytes > ALLOCATED_BYTES_MAX:
            raise CommandError("TOOLARGE", f"it has allocated more than {ALLOCATED_BYTES_MAX >> 20} MiB")

    def join(self, pieces: list[bytes]) -> bytes:
        """Pay for a string, and then build it."""
        self.allocate(_STRING_BYTES + (size_bytes := sum(map(len, pieces))))
        self.charge(4 + size_bytes // 8)
        return b"".join(pieces)

    def spread(self, values: Values) -> Values:
        """Pay for copying any number of values."""
        if len(values) > _VALUE_COUNT_MAX:
            self.overflow()
        self.charge(2 + 2 * len(values))
        return values

    def calculate(self, symbol: str, left: Any, right: Any, left_label: str, right_label: str) -> Any:
        """Return the result of an arithmetic operator. A remainder is never -0."""
        result = Runtime.calculate(self, symbol, left, right, left_label, right_label)
        return result + 0.0 if symbol == "%" and type(result) is float else result

    def protected(self, function: Any, arguments: Values) -> Values:
        """Make the call of `pcall`, which counts as a level without a position."""
        return self.spread(self.call(function, *arguments))

    def where(self, level: int = 1) -> bytes:
        """Return the position of a running function for an error message; level 1 is the innermost."""
        self.charge(64 + CALLBACK_DEPTH * min(level, self.depth) + len(self.lines) // 2)
        frame: FrameType | None = sys._getframe()
        while frame is not None and 0 < level <= self.depth:
            is_script = frame.f_globals.get("R") is self
            if (is_script or frame.f_code is ExactRuntime.protected.__code__) and (level := level - 1) == 0:
                return b"user_script:%d: " % self.lines[frame.f_lineno - 1] if is_script else b""
            frame = frame.f_back
        return b""

    def construct(self, items: list[Any], written_count: int = 0, fields: Values = ()) -> Table:
        """Return the table of a constructor. `written_count` is the number of items before a final call or `...`."""
        self.allocate(_TABLE_BYTES + _ITEM_BYTES * len(items))
        if not fields and written_count <= 16:
            return Table(items)
        table = Table([None] * _size_hint(written_count))
        table.field_count = len(fields) // 2
        for at in range(0, len(fields), 2):
            self.raw_set(table, fields[at], fields[at + 1])
        if len(items) > len(table.array):
            self._resize(table, len(items), len(self.nodes_of(table).keys))
        table.array[: len(items)] = items
        return table

    def packed(self, values: Values) -> Table:
        """Return the table `arg` of a function with these further arguments."""
        table = self.construct([*self.spread(values)])
        table.field_count = 1
        self.raw_set(table, b"n", float(len(values)))
        return table

    def listed(self, items: list[Any]) -> Table:
        """Return the table that results from setting items one by one."""
        self.allocate(_TABLE_BYTES + 2 * _ITEM_BYTES * len(items))
        if None not in items:
            return Table(items + [None] * (power_of_two(len(items)) - len(items)))
        table = Table([])
        for index, item in enumerate(items, 1):
            self.raw_set(table, float(index), item)
        return table

    def length(self, value: Any, label: str = "") -> float:
        """Return `#value`: the first border that Lua's binary search finds."""
        if type(value) is not Table:
            return super().length(value, label)
        array = value.array
        if array and array[-1] is None:
            filled, empty = 0, len(array)
            self.credit -= 2 * empty.bit_length()
            while empty - filled > 1:
                middle = (filled + empty) // 2
                if array[middle - 1] is None:
                    empty = middle
                else:
                    filled = middle
            return float(filled)
        filled, empty = len(array), len(array) + 1
        while value.nodes is not None and self.raw_get(value, float(empty)) is not None:
            filled, empty = empty, 2 * empty
            if empty >= 1 << 31:  # Lua gives up, and counts from the start
                self.charge(4 * len(array))
                return next(at - 1.0 for at in range(1, empty) if self.raw_get(value, float(at)) is None)
        while empty - filled > 1:
            middle = (filled + empty) // 2
            filled, empty = (filled, middle) if self.raw_get(value, float(middle)) is None else (middle, empty)
        return float(filled)

    def raw_set(self, table: Table, key: Any, value: Any) -> None:
        """Write without metamethods, to a table that is not read-only. Even nil gives a new key a place."""
        array = table.array
        if value is not None:
            table.empty_count = 0
        if type(key) is float and 0.0 < key <= len(array) and key.is_integer():
            array[int(key) - 1] = value
            return
        if key is None or key != key:  # noqa: PLR0124
            self.fail("table index is " + ("nil" if key is None else "NaN"))
        name = self._hashed(key)
        if value is not None and name in table.hash:
            table.hash[name] = value
            return
        if table.nodes is None and type(key) is bytes and value is not None and not array:
            self.credit -= 6
            self.allocate(_FIELD_BYTES)
        elif self._is_doubling(table, key):
            self.allocate(_ITEM_BYTES * len(array))
            self.charge(len(array))
            array += [value] + [None] * (power_of_two(len(array) + 1) - len(array) - 1)
            return
        elif name not in self.nodes_of(table).places:
            if not self._add(table, name):
                self._rehash(table, name)
                self.raw_set(table, key, value)
                return
            if name == _ZERO:
                table.nodes.zero = key
        if value is None:
            table.hash.pop(name, None)
        else:
            table.hash[name] = value

    def _is_doubling(self, table: Table, key: Any) -> bool:
        """Return whether a key follows a full array, and the table has no hash part. `_rehash` would do the same."""
        is_next = type(key) is float and key == len(table.array) + 1
        return is_next and table.nodes is None and not (table.hash or table.field_count) and None not in table.array

    def nodes_of(self, table: Table) -> Nodes:
        """Return the hash part."""
        if table.nodes is None:
            self.allocate(2 * _TABLE_BYTES + _FIELD_BYTES * table.field_count)
            fields, table.hash, table.nodes = table.hash, {}, Nodes(power_of_two(table.field_count))
            for key, value in fields.items():
                self.raw_set(table, key, value)
        nodes: Nodes = table.nodes
        return nodes

    def _add(self, table: Table, name: Any, code: int | None = None) -> bool:
        if code is None:
            self.charge(8 + (3 * len(name) if type(name) is bytes else 16))
            code = hash_of(name, len(table.hash))
        visited_count: int = table.nodes.add(name, code, table.hash)
        self.charge(24 + 2 * visited_count)
        return visited_count > 0

    def _rehash(self, table: Table, new_name: Any) -> None:
        array = table.array
        self.charge(100 + len(array) + 2 * len(table.nodes.keys))
        size, held_count = array_size(array, [plain_key(name) for name in (*table.hash, new_name) if type(name) is str])
        self._resize(table, size, power_of_two(len(array) - array.count(None) + len(table.hash) + 1 - held_count))

    def _resize(self, table: Table, size: int, node_count: int) -> None:
        array, fields, old = table.array, table.hash, table.nodes
        self.allocate(_ITEM_BYTES * max(size - len(array), 0) + 2 * _FIELD_BYTES * max(node_count - len(old.keys), 0))
        table.hash, table.nodes, table.empty_count = {}, Nodes(node_count, old.zero), 0
        moved = [(number_key(at + 1.0), None, array[at]) for at in range(size, len(array)) if array[at] is not None]
        moved += [(name, old.hashes[old.places[name]], fields[name]) for name in reversed(old.keys) if name in fields]
        array[size:] = [None] * (size - len(array))
        for name, code, value in moved:
            if type(name) is str and 0.0 < (index := plain_key(name)) <= size and index.is_integer():
                array[int(index) - 1] = value
            else:
                self._add(table, name, code)
                table.hash[name] = value

    def set(self, table: Any, key: Any, value: Any, label: str = "") -> None:
        """Do `table[key] = value`."""
        if type(table) is Table and table.meta is None:
            self.raw_set(table, key, value)
            return
        if self.handler(table, b"__newindex") is not None and self.raw_get(table, key) is None:
            self.raw_set(table, key, None)  # Lua makes room for the key before it looks for the metamethod
        super().set(table, key, value, label)

    def next(self, table: Table, key: Any) -> Values:
        """Return the key after a given one with its value, or nil."""
        array, nodes = table.array, self.nodes_of(table) if table.hash else table.nodes
        if key is None:
            start = 0 if table.is_readonly else table.empty_count  # no script may leave a trace for the next one
        elif type(key) is float and 0.0 < key <= len(array) and key.is_integer():
            start = int(key)
        elif nodes is not None and (place := nodes.places.get(self._hashed(key))) is not None:
            start = len(array) + place + 1
        else:
            self.fail("invalid key to 'next'")
        for at in range(start, len(array)):
            if array[at] is not None:
                return self._found(table, key, start, at, (at + 1.0, array[at]))
        names = () if nodes is None else nodes.keys
        for at in range(max(start - len(array), 0), len(names)):
            if (value := table.hash.get(self._hashed(names[at]))) is not None:
                found = table.nodes.zero if names[at] == _ZERO else plain_key(names[at])
                return self._found(table, key, start, len(array) + at, (found, value))
        return self._found(table, key, start, len(array) + len(names), (None,))

    def pairs(self, table: Table) -> Iterator[Values]:
        """Yield the keys with their values."""
        pair: Values = (None,)
        while (pair := self.next(table, pair[0]))[0] is not None:
            yield pair
