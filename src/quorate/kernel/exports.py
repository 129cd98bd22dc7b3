"""Loads names and methods on their first use, so that a process imports only the parts that it runs.

Programs import from packages such as `quorate.services`, and call all services as methods of one client.
Without this module, `connect` and one `get` would load over 800 of our modules instead of under 120, and take four
times as long. A package's own source is read because type checkers need those statements anyway, and a second
table of the same names could differ from them. That takes 3 ms in all.
"""

import ast
import importlib
import importlib.util
import pkgutil
import sys
from typing import Any


def _source_of(spec: Any) -> Any:
    """The loader of pytest, which takes over each installed package that has a plugin, lacks `get_source`."""
    return spec.loader.get_data(spec.origin) if spec.origin.endswith(".py") else None


def maybe_defer_imports(package: str) -> bool:
    """Make a module perform each `from … import` in its source on first use of the name (PEP 562).

    Returns:
        False if the source is not available, as in frozen programs. The package must then import the names itself.
    """
    module: Any = sys.modules[package]
    try:
        nodes = ast.parse(_source_of(module.__spec__)).body
    except AttributeError, ImportError, OSError, TypeError:
        return False
    origins = {}
    for node in nodes:
        if isinstance(node, ast.ImportFrom):
            origins.update({alias.asname or alias.name: (str(node.module), alias.name) for alias in node.names})
        nodes += [inner for block in ("body", "orelse", "handlers") for inner in getattr(node, block, ())]

    def load(name: str) -> Any:
        origin, original = origins.get(name, (package, name))
        if origin != package:
            return vars(module).setdefault(name, getattr(importlib.import_module(origin), original))
        if "__path__" in vars(module) and name[:1].islower() and importlib.util.find_spec(f"{package}.{original}"):
            return importlib.import_module(f"{package}.{original}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    vars(module).update(__getattr__=load, __dir__=lambda: sorted({*vars(module), *origins}))
    return True


def deferred_methods(path: str, base: type, names: str) -> type:
    """Return a stand-in for the class "module:name", whose methods it takes over when the first one is used."""

    class Method:
        def __init__(self, name: str) -> None:
            self._name = name

        def _load(self) -> Any:
            for name in names.split():
                if type(vars(stand_in)[name]) is Method:
                    setattr(stand_in, name, getattr(pkgutil.resolve_name(path), name))
            return vars(stand_in)[self._name]

        def __get__(self, instance: object, owner: type | None = None) -> Any:
            return self._load().__get__(instance, owner)

        # Tools that read the dictionary of a class, such as `mock.patch(autospec=True)`, see the function too.
        def __getattribute__(self, name: str) -> Any:
            return object.__getattribute__(self, name) if name in ("_name", "_load") else getattr(self._load(), name)

        def __call__(self, *args: Any, **keywords: Any) -> Any:
            return self._load()(*args, **keywords)

    module, _, title = path.partition(":")
    stand_in = type(title, (base,), {"__module__": module, **{name: Method(name) for name in names.split()}})
    return stand_in
