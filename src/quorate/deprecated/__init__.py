"""Names of earlier releases that today's code no longer uses. They keep working, with a warning (docs/deprecated.md).

Any layer may import this file, which needs only the standard library and the tables in `names.py`. The other modules
implement old names on top of any layer, and are imported when a program first uses one.
"""

import importlib
import sys
import warnings
from typing import Any

__all__ = ["old_code", "warn_deprecated"]


def old_code(module: str) -> Any:
    """Import a module of this package and return it."""
    return importlib.import_module(f"{__name__}.{module}")


def warn_deprecated(old: str, new: str) -> None:
    """Issue a DeprecationWarning at the line of the program that called Quorate."""
    frame, level = sys._getframe(), 1
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).partition(".")[0] == "quorate":
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=level)
