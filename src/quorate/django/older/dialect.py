"""Django's own classes that write SQL for PostgreSQL, with the values of a typed connection in place of psycopg's.

Their modules get all that they need of the driver from the module `psycopg_any`. Private copies of them are loaded
with a replacement for it. So psycopg is not needed, and a real PostgreSQL in the same project is not affected.
"""

import builtins
import importlib.util
import ipaddress
from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from quorate.base.sqlvalues import library
from quorate.django import internals
from quorate.django.older.hstores import with_hstores
from quorate.sql import _typed
from quorate.sql.pgapi.placeholders import as_literal, with_values

_PACKAGE: Final = "django.db.backends.postgresql"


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
    mogrify=lambda query, values, *_: with_values(query, with_hstores(values)),
    sql=SimpleNamespace(quote=lambda value, *_: as_literal(with_hstores(value))),
)


def _import(name: str, *args: Any) -> Any:
    return _DRIVER if name == f"{_PACKAGE}.psycopg_any" else builtins.__import__(name, *args)


def _copy_of(name: str) -> Any:
    spec: Any = importlib.util.find_spec(f"{_PACKAGE}.{name}")
    module = importlib.util.module_from_spec(spec)
    vars(module)["__builtins__"] = vars(builtins) | {"__import__": _import}
    spec.loader.exec_module(module)
    return module


if TYPE_CHECKING:
    from django.db.backends.postgresql import features, operations, schema
else:
    features = _copy_of("features")
    operations = _copy_of("operations")
    schema = _copy_of("schema")

PostgresFeatures = features.DatabaseFeatures
PostgresOperations = operations.DatabaseOperations
PostgresSchemaEditor = schema.DatabaseSchemaEditor
internals.require_hooks(PostgresOperations, PostgresSchemaEditor)
