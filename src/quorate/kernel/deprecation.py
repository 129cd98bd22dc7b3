"""Keeps the names in `old_names.py` working. Their code is in `quorate.deprecated`, and loads on first use."""

import importlib
import opcode
import sys
import warnings
from operator import attrgetter
from types import FrameType
from typing import Any

from quorate.kernel.old_names import MOVED_NAMES, OLD_MEMBERS, OLD_NAMES


def old_code(module: str) -> Any:
    """Import a module of `quorate.deprecated` and return it."""
    return importlib.import_module(f"quorate.deprecated.{module}")


def warn_deprecated(old: str, new: str) -> None:
    """Issue a DeprecationWarning at the line of the program that called Quorate."""
    frame, level = sys._getframe(), 1
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).partition(".")[0] == "quorate":
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=level)


def keep_old_names(package: str) -> None:
    """Give a package its old names, and its classes their old members. Call it at the end of the `__init__`."""
    for inner in MOVED_NAMES:
        if inner.startswith(f"{package}."):  # the package has imported it
            keep_old_names(inner)
    module = sys.modules[package]
    found = vars(module)
    for path, (kind, target, replacement) in OLD_MEMBERS.get(package, {}).items():
        owner, _, member = path.rpartition(".")
        name = f"{owner.rpartition('.')[2]}.{member}"
        setattr(attrgetter(owner)(module), member, _member(name, kind, _Target(target), replacement))
    deprecated, otherwise = OLD_NAMES.get(package, {}), found.get("__getattr__")
    if not (names := deprecated | MOVED_NAMES.get(package, {})):
        return

    def load(name: str) -> Any:
        if name not in names:
            if otherwise is None:
                raise AttributeError(f"module {package!r} has no attribute {name!r}")
            return otherwise(name)
        target, replacement = names[name]
        if name in deprecated and not _is_import_machinery(sys._getframe(1)):
            warn_deprecated(f"{package}.{name}", replacement or "quorate." + target.replace(":", ".").rstrip("."))
        return _Target(target).__wrapped__

    found["__getattr__"] = load
    found.get("__all__", []).extend(names)  # programs that import * get the old names as they did


def _is_import_machinery(frame: FrameType) -> bool:
    """Return whether a frame only probes for a name before the import takes it, or imports all names."""
    operation = opcode.opname[frame.f_code.co_code[frame.f_lasti]]
    return frame.f_code.co_name == "_handle_fromlist" or operation in ("IMPORT_STAR", "CALL_INTRINSIC_1")


class _Target:
    """The value of "module:name" below `quorate`. `inspect.signature` follows `__wrapped__`, which imports it."""

    def __init__(self, path: str) -> None:
        self._module, _, self._name = path.partition(":")

    @property
    def __wrapped__(self) -> Any:
        module = importlib.import_module(f"quorate.{self._module}")
        return getattr(module, self._name) if self._name else module


def _member(path: str, kind: str, target: _Target, replacement: str) -> Any:
    """Return a method or property that warns, and then calls the target with the same arguments."""

    def call(*args: Any, **keywords: Any) -> Any:
        if replacement:
            warn_deprecated(path, replacement)
        return target.__wrapped__(*args, **keywords)

    async def call_async(*args: Any, **keywords: Any) -> Any:
        return await call(*args, **keywords)

    function: Any = call_async if kind == "async" else call
    function.__wrapped__, function.__qualname__, function.__name__ = target, path, path.partition(".")[2]
    function.__doc__ = "Deprecated; see docs/older/deprecated-names.md."
    return property(function) if kind == "property" else classmethod(function) if kind == "class" else function
