"""The base of the standard libraries: checks of arguments."""

from collections.abc import Callable
from typing import Any, NoReturn

from quorate.node.store.lua.translated.runtime import Runtime, Values
from quorate.node.store.lua.translated.values import Table, type_name

_INT_LIMIT = 2.0**31


class Library:
    """A method `_lua_NAME` is the function NAME. It accepts any number of arguments, and returns a tuple."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime

    def functions(self) -> dict[bytes, Callable[..., Values]]:
        """Return the functions by name."""
        return {name[5:].encode(): getattr(self, name) for name in dir(self) if name.startswith("_lua_")}

    def refuse(self, position: int, name: str, problem: str) -> NoReturn:
        """Raise the error for an argument of a function."""
        self.runtime.fail(f"bad argument #{position} to '{name}' ({problem})")

    def table(self, value: Any, position: int, name: str) -> Table:
        """Check that an argument is a table."""
        if type(value) is not Table:
            self.refuse(position, name, f"table expected, got {type_name(value)}")
        return value

    def text(self, value: Any, position: int, name: str) -> bytes:
        """Convert an argument to a string."""
        text = value if type(value) is bytes else self.runtime.to_text(value)
        if text is None:
            self.refuse(position, name, f"string expected, got {type_name(value)}")
        return text

    def number(self, value: Any, position: int, name: str) -> float:
        """Convert an argument to a number."""
        number = value if type(value) is float else self.runtime.to_number(value)
        if number is None:
            self.refuse(position, name, f"number expected, got {type_name(value)}")
        return number

    def integer(self, value: Any, position: int, name: str, default: int | None = None) -> int:
        """Convert an argument to an integer, or return the default for nil."""
        if value is None and default is not None:
            return default
        number = self.number(value, position, name)
        if not -_INT_LIMIT <= number < _INT_LIMIT:
            self.refuse(position, name, "32-bit number expected")
        self.runtime.credit -= 4
        return int(number)
