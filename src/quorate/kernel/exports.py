"""Lazy exports for packages of which a process needs only a part (PEP 562)."""

import ast
import importlib
import inspect
import sys
from typing import Any


def maybe_defer_imports(package: str) -> bool:
    """Make a package perform each `from … import` in its source on first use of the name.

    Returns:
        False if the source is not available, as in frozen programs. The package must then import the names itself.
    """
    module = sys.modules[package]
    try:
        nodes = ast.walk(ast.parse(inspect.getsource(module)))
    except (OSError, TypeError):
        return False
    origins = {alias.name: node.module for node in nodes if isinstance(node, ast.ImportFrom) for alias in node.names}

    def load(name: str) -> Any:
        origin = origins.get(name)
        if origin is None:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if origin == package:
            return importlib.import_module(f"{package}.{name}")
        return vars(module).setdefault(name, getattr(importlib.import_module(origin), name))

    vars(module).update(__getattr__=load, __dir__=lambda: sorted({*vars(module), *origins}))
    return True
