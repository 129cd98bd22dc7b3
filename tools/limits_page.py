"""Write docs/reference/limits.md from limits_page.txt and the code: python tools/limits_page.py [TARGET].

To add a limit, add its row to limits_page.txt. The text contains no values, only these references:

    {common.limits:SCRIPT_BYTES_MAX}        a constant of a module below `quorate`; its name gives the unit
    {common.limits:Limits.key_bytes_max}    the default of a field or parameter
"""

import importlib
import inspect
import re
import sys
from pathlib import Path
from typing import Any

from django.conf import settings

TEMPLATE = Path(__file__).with_suffix(".txt")
PAGE = Path(__file__).parents[1] / "docs" / "reference/limits.md"
REFERENCE = re.compile(r"\{([\w.]+):([\w.]+)\}")


def find(module: str, path: str) -> Any:
    """Return an attribute of a module, or the default of a parameter."""
    value: Any = importlib.import_module(f"quorate.{module}")
    for name in path.split("."):
        parameters = inspect.signature(value).parameters if callable(value) else {}
        value = parameters[name].default if name in parameters else getattr(value, name)
    return value


def in_units(value: float, units: dict[str, int]) -> str:
    """Return a value in the largest unit of which it is a multiple of a half."""
    unit, size = next(
        (unit, size) for unit, size in units.items() if size == 1 or (value >= size and 2 * value % size == 0)
    )
    return f"{value / size:,.12g} {unit}"


def shown(name: str, value: float) -> str:
    """Return a number with the unit that its name gives."""
    words = re.split(r"[_.]", name.lower())
    if "bytes" in words:
        return in_units(value, {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1})
    for word, per_second in (("s", 1), ("ms", 10**3), ("timeout", 10**9)):  # a timeout without a unit is a Duration
        if word in words:
            return in_units(value / per_second, {"d": 86_400, "h": 3_600, "min": 60, "s": 1})
    return f"{value:,}"


def replaced(reference: re.Match[str]) -> str:
    module, path = reference.groups()
    return shown(path, find(module, path))


def page() -> str:
    """Return the page."""
    return REFERENCE.sub(replaced, TEMPLATE.read_text(encoding="utf-8"))


if __name__ == "__main__":
    settings.configure()  # the backends cannot be imported without settings
    Path(sys.argv[1] if sys.argv[1:] else PAGE).write_text(page(), encoding="utf-8")
