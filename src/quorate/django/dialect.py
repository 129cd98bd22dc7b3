"""Django's own classes that write SQL for PostgreSQL, with the values of a typed connection in place of psycopg's.

Their modules get all that they need of the driver from the module `psycopg_any`. Private copies of them are loaded
with a replacement for it. So psycopg is not needed, and a real PostgreSQL in the same project is not affected.
"""

import builtins
import importlib.util
import ipaddress
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, Final

from quorate.sql import _typed
from quorate.sqlvalues import form_of, library

_PACKAGE: Final = "django.db.backends.postgresql"
_NUMBERS: Final = ("int2", "int4", "int8", "numeric", "float8")


def _quote(value: Any, _connection: object = None) -> str:
    if value is None or isinstance(value, bool):
        return "NULL" if value is None else str(value).lower()
    kind = library.type_of(value).name
    text = form_of(kind).show(library.encode(value))
    if kind in _NUMBERS and text[-1].isdigit():
        text = float.__repr__(value) if isinstance(value, float) else text
        return f" {text}" if text[0] == "-" else text  # after a minus sign, it would begin a comment
    return _typed.literal(text) if kind == "unknown" else f"CAST({_typed.literal(text)} AS {kind})"


def with_values(sql: str, params: Any, _connection: object = None) -> str:
    """Return a statement with literals in place of Django's placeholders."""
    if isinstance(params, Mapping):
        return sql % {name: _quote(value) for name, value in params.items() if f"%({name})" in sql}
    return sql if params is None else sql % tuple(map(_quote, params))


class _Json(library.TypedValue):
    def __init__(self, value: Any, dumps: Callable[[Any], str]) -> None:
        super().__init__("jsonb", dumps(value))
        self.obj = value

    def __str__(self) -> str:
        return _typed.literal(self.text)


_DRIVER: Final = SimpleNamespace(
    Inet=ipaddress.ip_address,
    Jsonb=_Json,
    errors=None,
    is_psycopg3=False,
    mogrify=with_values,
    sql=SimpleNamespace(quote=_quote),
)


def _import(name: str, *args: Any) -> Any:
    return _DRIVER if name == f"{_PACKAGE}.psycopg_any" else builtins.__import__(name, *args)


def _copy_of(name: str) -> Any:
    spec: Any = importlib.util.find_spec(f"{_PACKAGE}.{name}")
    module = importlib.util.module_from_spec(spec)
    vars(module)["__builtins__"] = vars(builtins) | {"__import__": _import}
    spec.loader.exec_module(module)
    return module


PostgresFeatures: Any = _copy_of("features").DatabaseFeatures
PostgresOperations: Any = _copy_of("operations").DatabaseOperations
PostgresSchemaEditor: Any = _copy_of("schema").DatabaseSchemaEditor
