"""Finds the class of an object or an enum's member that no annotation describes. Nothing is imported."""

import enum
import sys
import weakref
from typing import Any, Final

from quorate.base.payloads.marks import name_of
from quorate.base.payloads.shapes import travels_by_name

_MAIN: Final = "__main__"
# A class that a function has defined is in no module.
_written: Final[weakref.WeakValueDictionary[str, type]] = weakref.WeakValueDictionary()


def may_be_built(cls: type) -> bool:
    """Return whether a payload may choose a class. The constructors of Python's library could do anything."""
    return issubclass(cls, enum.Enum) or cls.__module__.partition(".")[0] not in sys.stdlib_module_names


def note_written(cls: type) -> None:
    """Remember a class that no module has, for `find_class`."""
    if "<locals>" in cls.__qualname__:
        _written[name_of(cls)] = cls


def find_class(name: str) -> type | None:
    """Return the imported class with a full name. The script of one process may be a module of another."""
    if (found := _written.get(name)) is not None:
        return found
    parts = name.split(".")
    for count in range(len(parts) - 1, 0, -1):
        if (found := _class_in(".".join(parts[:count]), parts[count:])) is not None:
            return found
    modules = list(sys.modules) if parts[0] == _MAIN else [_MAIN]
    candidates = {cls for module in modules if (cls := _class_in(module, parts[-1:])) and cls.__module__ == module}
    return candidates.pop() if len(candidates) == 1 else None


def _class_in(module: str, path: list[str]) -> type | None:
    found: Any = sys.modules.get(module)
    for part in path:
        found = getattr(found, "__dict__", {}).get(part)  # the `__getattr__` of a module may import
    return found if isinstance(found, type) and travels_by_name(found) else None
