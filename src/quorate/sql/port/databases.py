"""Opens the database of a session, and runs CREATE DATABASE and DROP DATABASE, all with the rights of its user."""

import sqlite3
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any, Final, NamedTuple

from quorate.api import SyncDatabase
from quorate.kernel.errors import Denied
from quorate.sql.databases.connection import Database
from quorate.sql.databases.opening import Source, drop, open_, open_empty
from quorate.sql.files import copy_database
from quorate.sql.port.confinement import confine
from quorate.sql.port.messages import SessionEnd
from quorate.sqlbase.core import formats
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import sql_error

_ALWAYS_THERE: Final = ("postgres", "template1")
"""Tools connect to them in order to create another one."""
_LEAVING_S: Final = 5
_ENGLISH: Final = ("en_us.utf8", "en_us", "enus")
# The values that describe every database, in lower case and without hyphens.
_OPTIONS: Final = {
    "encoding": ("utf8", "unicode"),
    "locale": _ENGLISH,
    "lc_collate": _ENGLISH,
    "lc_ctype": _ENGLISH,
    "icu_locale": _ENGLISH,
    "locale_provider": ("icu", "libc"),
    "tablespace": ("pg_default",),
    "strategy": ("wal_log", "file_copy"),
    "is_template": ("false",),
}


class SessionLogin(NamedTuple):
    """What a session has once the node has admitted it."""

    client: SyncDatabase
    database: str
    settings: dict[str, str]
    backend_pid: int
    ask_node: Callable[..., Any]
    user: str = "default"

    def place_of(self, database: str) -> tuple[Source, str]:
        """Return the source and the name for NAME or KEYSPACE/NAME."""
        keyspace, _, name = database.rpartition("/")
        return self.client.ranges(keyspace) if keyspace else self.client, name


def size_of(connection: Database) -> int:
    """Return the bytes of a database, or 0. This asks the cluster, and so fails if the user may not read it."""
    session = connection._file.session
    return session.runner.run(session.store.pages.read_head()).size_bytes


def _missing(name: str) -> Exception:
    return sql_error("3D000", f'database "{name}" does not exist')


def require_database(login: SessionLogin, connection: Database) -> None:
    """End a session whose database does not exist, because its first write would create it."""
    if not size_of(connection) and login.database not in _ALWAYS_THERE:
        raise SessionEnd("3D000", str(_missing(login.database)))


def _open_own(login: SessionLogin) -> Database:
    """Open the database of a session with the rights of its user."""
    with ExitStack() as undo:
        connection = open_(
            *login.place_of(login.database), dialect="postgresql", isolation_level=None, check_same_thread=False
        )
        undo.callback(connection.close)
        require_database(login, connection)
        undo.pop_all()
    return connection


def _may_enter_without_rights(login: SessionLogin, refusal: sqlite3.Error) -> bool:
    """In PostgreSQL every user may connect to `postgres`, which is how it creates or drops its own database."""
    is_denied = isinstance(refusal.__cause__, Denied)
    return is_denied and login.database in _ALWAYS_THERE and bool(login.ask_node("has a database", login.user))


def open_session(login: SessionLogin) -> Database:
    """Return the connection for the statements of a session."""
    has_rights = True
    try:
        connection = _open_own(login)
    except sqlite3.Error as refusal:
        if not _may_enter_without_rights(login, refusal):
            raise
        has_rights = False
        connection = open_empty(login.client, login.database)
    with ExitStack() as undo:
        undo.callback(connection.close)
        connection._become_strict()
        confine(connection.engine)
        functions = connection._typed.driver.companion
        functions.has_cluster_time = has_rights  # the coordinator of the database tells that time
        functions.backend_pid = login.backend_pid
        for name, value in login.settings.items():
            functions.settings.start_with(name, value)
        if not has_rights or login.database == "template1":  # new databases do not copy that, so it must stay empty
            connection.engine.pragma("query_only", 1)
        undo.pop_all()
    return connection


def _plain(login: SessionLogin, name: str) -> closing[Database]:
    return closing(open_(*login.place_of(name), isolation_level=None))


def _template(reader: Reader, user: str) -> str:
    """Read the options, and return the name of the template."""
    template = "template1"
    honoured = _OPTIONS | {"owner": (user.lower().replace("-", ""), "current_user")}
    reader.take("with")
    while reader.word:
        option = reader.take("connection limit") or reader.name()
        reader.take("=")
        if reader.take("default") or (option == "connection limit" and reader.take("- 1")):
            continue
        value = reader.option_value()
        if option == "template":
            template = value
        elif value.lower().replace("-", "") not in honoured.get(option, ()):
            raise unsupported(f"CREATE DATABASE with {option.upper()} {value}", "leave that option out")
    return template


def create_database(login: SessionLogin, reader: Reader, user: str) -> None:
    """Run the statement, from the name on."""
    name = reader.name()
    template = _template(reader, user)
    with _plain(login, name) as new:

        def require_new() -> None:
            if name in _ALWAYS_THERE or size_of(new):
                raise sql_error("42P04", f'database "{name}" already exists')

        # It is checked again with the turn of the database, so that only one of two creators succeeds.
        require_new()
        new.execute("BEGIN IMMEDIATE")
        require_new()
        new.execute(f"PRAGMA application_id = {formats.TYPED_MARK}")
        if template in ("template0", "template1"):
            new.commit()
            return
        with _plain(login, template) as source:
            if not size_of(source):
                raise _missing(template)
            new.commit()
            try:
                copy_database(source, new, None)
            except BaseException:
                drop(*login.place_of(name))
                raise


def drop_database(login: SessionLogin, reader: Reader) -> str:
    """Run the statement, after its first two words. Return a notice, or the empty text."""
    may_lack = reader.take("if exists")
    name = reader.name()
    is_forced = reader.take("with ( force )", "( force )")
    reader.expect_end()
    if name == login.database:
        raise sql_error("55006", "cannot drop the currently open database")
    with _plain(login, name) as old:
        if not size_of(old):
            if may_lack:
                return f"{_missing(name)}, skipping"
            raise _missing(name)
        if is_forced:
            old._file.session.require_right_to_write()
            login.ask_node("end sessions", name)
    deadline_s = time.monotonic() + _LEAVING_S
    while login.ask_node("count sessions", name):
        if time.monotonic() > deadline_s:
            raise sql_error("55006", f'database "{name}" is being accessed by other users')
        time.sleep(0.02)
    drop(*login.place_of(name))
    return ""
