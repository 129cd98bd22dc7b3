"""BEGIN, COMMIT, savepoints and the modes of a transaction, as in a session of PostgreSQL.

A *strict* connection follows these rules (`Database._become_strict`). Other typed connections keep those of SQLite.
The modes are settings, as in PostgreSQL, so a rollback to a savepoint undoes them.
"""

import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from quorate.sql.concurrent.options import LEVELS
from quorate.sql.databases.errors import in_failed_transaction
from quorate.sql.typed.settings import SessionSettings
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.plain_statements import PlainStatement
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import sql_error

_SYNONYMS: Final = {"start transaction": "begin", "end": "commit", "abort": "rollback"}
_VERBS: Final = ("begin", "commit", "rollback", "savepoint", "release", "set transaction", *_SYNONYMS)
_MODES: Final = {
    **{f"isolation level {level}": ("transaction_isolation", level) for level in (*LEVELS, "read uncommitted")},
    "read only": ("transaction_read_only", "on"),
    "read write": ("transaction_read_only", "off"),
    "deferrable": ("transaction_deferrable", "on"),
    "not deferrable": ("transaction_deferrable", "off"),
}
_FIRST_WORDS: Final = frozenset(verb.split()[0] for verb in _VERBS)


class StrictConnection(Protocol):
    """What these commands need of the connection."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        ...

    @property
    def _is_aborted(self) -> bool: ...
    def _run(self, sql: str) -> None: ...


class TransactionCommand(NamedTuple):
    """One such statement."""

    verb: str
    savepoint: str = ""
    # Settings with their values.
    modes: tuple[tuple[str, str], ...] = ()
    is_chained: bool = False
    # BEGIN IMMEDIATE, which waits for the whole database.
    is_immediate: bool = False


def command_of(statement: PlainStatement) -> TransactionCommand | None:
    """Return None for a statement that is not about transactions."""
    return _parsed(statement.text) if statement.verb in _FIRST_WORDS else None


@lru_cache(256)
def _parsed(text: str) -> TransactionCommand | None:
    reader = Reader(text)
    if not (verb := reader.take(*_VERBS)):
        return None
    command = TransactionCommand(_SYNONYMS.get(verb, verb))
    if command.verb in ("savepoint", "release"):
        reader.take("savepoint")
        command = command._replace(savepoint=reader.name())
    elif command.verb in ("commit", "rollback"):
        if reader.take("prepared"):
            raise unsupported("two-phase commit")
        reader.take("transaction", "work")
        if verb == "rollback" and reader.take("to savepoint", "to"):
            command = TransactionCommand("rollback to", reader.name())
        elif reader.take("and chain", "and no chain") == "and chain":
            command = command._replace(is_chained=True)
    else:
        if verb == "begin":
            command = command._replace(is_immediate=bool(reader.take("immediate", "exclusive")))
            reader.take("transaction", "work")
        command = command._replace(modes=tuple(_modes(reader)))
    reader.expect_end()
    return command


def _modes(reader: Reader) -> Iterator[tuple[str, str]]:
    if reader.take("snapshot"):
        raise unsupported("SET TRANSACTION SNAPSHOT")
    while mode := reader.take(*_MODES):
        yield _MODES[mode]
        reader.take(",")


def refuse_if_aborted(connection: StrictConnection, statement: PlainStatement) -> None:
    """Raise an error if the transaction has failed, unless the statement ends that state."""
    if connection._is_aborted and statement.verb not in ("commit", "end", "rollback", "abort", ""):
        raise in_failed_transaction()


def run_command(connection: StrictConnection, settings: SessionSettings, command: TransactionCommand) -> None:
    """Run a command. Where PostgreSQL only warns that a transaction is open, or that none is, this does nothing."""
    if not connection.in_transaction:
        if command.savepoint or command.is_chained:
            raise sql_error("25P01", f"this form of {command.verb.upper()} can only be used in transaction blocks")
        if command.verb == "begin":
            _begin(connection, settings, command)
    elif command.savepoint:
        _run_savepoint(connection, command)
    elif command.verb in ("begin", "set transaction"):
        _set_modes(settings, command)
    else:
        kept = ("transaction_isolation", "transaction_read_only") if command.is_chained else ()
        following = TransactionCommand("begin", modes=tuple((name, settings.show(name)) for name in kept))
        connection._run(command.verb.upper())
        if command.is_chained:
            _begin(connection, settings, following)


def _begin(connection: StrictConnection, settings: SessionSettings, command: TransactionCommand) -> None:
    connection._run("BEGIN IMMEDIATE" if command.is_immediate else "BEGIN")
    _set_modes(settings, command)


def _run_savepoint(connection: StrictConnection, command: TransactionCommand) -> None:
    try:
        connection._run(f"{command.verb} {quoted(command.savepoint)}")
    except sqlite3.OperationalError as error:
        if str(error).startswith("no such savepoint"):
            raise sql_error("3B001", f'savepoint "{command.savepoint}" does not exist') from None
        raise


def _set_modes(settings: SessionSettings, command: TransactionCommand) -> None:
    for name, value in command.modes:
        settings.change(name, value, is_local=True)
