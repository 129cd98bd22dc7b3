"""What Lua itself decides, so that results stay those of Redis: syntax errors, the order of keys, and that of ties.

No script runs in this interpreter. Each function gets input of a bounded size, or calls back for every step.
"""

from collections.abc import Callable
from typing import Any, Final

from lupa import lua51

ORDERED_KEY_COUNT_MAX: Final = 1_024
"""Lua's hashes can collide, so its work can be quadratic in this number."""
_FIELD_COUNT_MAX: Final = 64
_SOURCE: Final = b"""
local function syntax_error(source)  -- the space keeps Lua from taking the source for bytecode
  return (select(2, loadstring(" " .. source, "@user_script")))
end

local constructors = {}
local function key_order(keys, field_count)
  if not constructors[field_count] then
    local fields = {}
    for i = 1, field_count do fields[i] = ("[k[%d]] = %d"):format(i, i - 1) end
    constructors[field_count] = loadstring("local k = ... return {" .. table.concat(fields, ",") .. "}")
  end
  local filled, order = constructors[field_count](keys), {}
  for i = field_count + 1, #keys do filled[keys[i]] = i - 1 end
  for _, position in pairs(filled) do order[#order + 1] = position end
  return nil, nil, unpack(order)
end

local function sort(count, is_less)
  local order = {}
  for i = 1, count do order[i] = i - 1 end
  return pcall(table.sort, order, function(a, b) return is_less(a, b) or false end), order
end

return syntax_error, key_order, sort, function(source) return string.dump(loadstring(" " .. source, "")) end
"""


class NativeLua:
    """A Lua 5.1 interpreter."""

    def __init__(self) -> None:
        self._lua = lua51.LuaRuntime(encoding=None, register_eval=False, register_builtins=False)
        self._syntax_error, self._key_order, self._sort, self._bytecode = self._lua.execute(_SOURCE)

    def syntax_error(self, source: bytes) -> bytes | None:
        """Return why a script is not valid Lua."""
        problem: bytes | None = self._syntax_error(source)
        if problem == b"not enough memory":
            raise MemoryError
        return problem

    def bytecode(self, source: bytes) -> bytes:
        """Return what Lua compiles a valid script to."""
        return bytes(self._bytecode(source))

    def key_order(self, keys: list[Any], field_count: int) -> tuple[int, ...]:
        """Return the positions of keys in the order of `pairs`. The first `field_count` were in a constructor."""
        field_count = min(field_count, len(keys), _FIELD_COUNT_MAX)
        return tuple(self._key_order(self._lua.table_from(keys), field_count)[2:])

    def sort(self, items: list[Any], is_less: Callable[[Any, Any], bool]) -> list[Any] | None:
        """Return items as `table.sort` orders them; None if it finds that `is_less` is not an order."""
        failures: list[BaseException] = []

        def compare(first: int | None, second: int | None) -> bool:
            try:
                return is_less(None if first is None else items[first], None if second is None else items[second])
            except BaseException as failure:
                failures.append(failure)
                raise

        is_sorted, order = self._sort(len(items), compare)
        if failures:
            raise failures.pop()
        return [items[order[position + 1]] for position in range(len(items))] if is_sorted else None
