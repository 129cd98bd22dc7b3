"""Errors that are both psycopg's and ours, so that the handlers of the application and those of workers match."""

import contextlib
import functools
import sqlite3
from typing import Any, cast

import psycopg
from psycopg.pq import DiagnosticField


def _class_of_psycopg(own: type[Exception], sqlstate: str) -> type[psycopg.Error]:
    with contextlib.suppress(KeyError):
        return psycopg.errors.lookup(sqlstate)
    if sqlstate:  # RAISE can have any code
        return psycopg.errors.get_base_exception(sqlstate)
    standard = next(base for base in own.__mro__ if base.__module__ == "sqlite3")
    return cast("type[psycopg.Error]", getattr(psycopg, standard.__name__))


@functools.lru_cache(512)
def _joint_class(own: type[Exception], sqlstate: str) -> type[psycopg.Error]:
    def reduce(error: psycopg.Error) -> tuple[Any, ...]:
        return _unpickled, (own, sqlstate, error.args), vars(error)

    theirs = _class_of_psycopg(own, sqlstate)
    names = {"__module__": theirs.__module__, "__reduce__": reduce, "sqlstate": sqlstate or None}
    return type(theirs.__name__, (theirs, own), names | {"pgcode": sqlstate or None})


def _unpickled(own: Any, sqlstate: str, args: tuple[Any, ...]) -> psycopg.Error:
    return _joint_class(own, sqlstate)(*args)


def _diagnostics(error: Exception, sqlstate: str) -> dict[int, bytes | None]:
    text, _, hint = str(error).partition("\nHINT:  ")
    primary, _, detail = text.partition("\nDETAIL:  ")
    fields = {"severity": "ERROR", "severity_nonlocalized": "ERROR", "sqlstate": sqlstate}
    fields |= {"message_primary": primary, "message_detail": detail, "message_hint": hint}
    own = getattr(error, "diag", None)
    for name in ("schema_name", "table_name", "column_name", "constraint_name", "datatype_name"):
        fields[name] = getattr(own, name, "")
    if fields["table_name"] and not hasattr(own, "schema_name"):
        fields["schema_name"] = "public"
    return {DiagnosticField[name.upper()]: value.encode(errors="replace") for name, value in fields.items() if value}


def as_psycopg_error(error: BaseException) -> BaseException:
    """Return an SQL error with the class and the `diag` that psycopg would give it, and any other as it is."""
    if not isinstance(error, sqlite3.Error) or isinstance(error, psycopg.Error):
        return error
    sqlstate = getattr(error, "sqlstate", "")
    own: Any = type(error)
    result = _joint_class(own, sqlstate)(*error.args, info=_diagnostics(error, sqlstate))
    vars(result).update({name: value for name, value in vars(error).items() if name != "diag"})
    result.__cause__ = error.__cause__
    return result
