"""`CALL quorate.put(queue, payload, …)`. It is not a function, because a query may run more than once."""

import json
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from quorate.api import SyncDatabase
from quorate.sql.databases.connection import Database
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import sql_error

# The arguments of `put_in`, each with the SQL that gives it its type.
_ARGUMENTS: Final = {
    "queue": "CAST({} AS text)",
    "payload": "CAST({} AS json)",
    "delay": "date_part('epoch', CAST({} AS interval))",
    "key": "CAST({} AS text)",
    "turn": "CAST({} AS text)",
    "priority": "CAST({} AS int4)",
    "group": "CAST({} AS text)",
}


def query_of_arguments(reader: Reader) -> str:
    """Read the arguments, and return a query whose only row has all of `_ARGUMENTS`."""
    places = iter(_ARGUMENTS)

    def argument() -> tuple[str, str]:
        if reader.peek() == "=>" or (reader.peek(), reader.peek(2)) in (("=", ">"), (":", "=")):
            name = reader.name()
            reader.expect("=>", "= >", ": =")
            return name, reader.item()
        return next(places, ""), reader.item()

    arguments = reader.enclosed(argument)
    reader.expect_end()
    given = dict(arguments)
    if len(given) < len(arguments) or not {"queue", "payload"} <= given.keys() <= _ARGUMENTS.keys():
        raise sql_error("42883", f"quorate.put takes ({', '.join(_ARGUMENTS)}), and needs the first two")
    return "SELECT " + ", ".join(sql.format(f"({given.get(name, 'NULL')})") for name, sql in _ARGUMENTS.items())


def _inexact(text: str) -> Exception:
    return sql_error("22003", f"a payload cannot hold the number {text:.60} exactly; round it, or pass it as a string")


def _exact_float(text: str) -> float:
    with suppress(ArithmeticError):
        if Decimal(repr(float(text))) == Decimal(text):
            return float(text)
    raise _inexact(text)


def _exact_integer(text: str) -> int:
    if not -(2**63) <= Decimal(text) < 2**64:
        raise _inexact(text)
    return int(text)


def put_job(client: SyncDatabase, connection: Database, row: Sequence[Any]) -> None:
    """Add a job to the open transaction, or commit it."""
    connection._typed._settings.require_writable("quorate.put")
    options = {name: value for name, value in zip(_ARGUMENTS, row, strict=True) if value is not None}
    if "queue" not in options or "payload" not in options:
        raise sql_error("22004", "the queue and the payload of quorate.put must not be NULL")
    queue = client.queue(options.pop("queue"))
    payload = json.loads(options.pop("payload"), parse_float=_exact_float, parse_int=_exact_integer)
    queue.put_in(connection, payload, **options)
