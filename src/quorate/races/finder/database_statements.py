"""Passes each statement that creates, alters or drops a database to a function that chooses that database.

A connection to any database of a server can drop all others. So it is not enough to redirect the connections.
"""

import functools
import re
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from quorate.races.finder.clients import wrap
from quorate.races.patching import when_imported
from quorate.sqlbase.core import quoted

# Gets "create", "alter", "drop" or "template", and a name. Returns a name.
Renamer: TypeAlias = Callable[[str, str], str]

_NAME: Final = r'(?:"([^"]++)"|([\w$]++))'
_STATEMENT: Final = re.compile(rf"\s*+(create|alter|drop)\s++database\s++(?:if\s++exists\s++)?{_NAME}", re.IGNORECASE)
_TEMPLATE: Final = re.compile(rf"\b(template)[\s=]++{_NAME}", re.IGNORECASE)


def watch_database_statements(rename: Renamer) -> None:
    """Hook into psycopg, psycopg2, asyncpg and SQLAlchemy. A statement may pass several of these."""
    change = functools.partial(_changed, rename)

    def execute_in_sqlalchemy(_connection: object, cursor: object, sql: str, parameters: object, *_: object) -> Any:
        return change(sql, cursor), parameters

    def execute(real: Any, owner: object, query: object, *args: object, **options: object) -> Any:
        return real(owner, change(query, owner), *args, **options)

    def watch_psycopg2(psycopg2: Any) -> None:
        def connect(real: Any, *args: object, **options: object) -> Any:
            connection = real(*args, **options)
            if connection.cursor_factory is None:
                connection.cursor_factory = cursor
            return connection

        cursor = type("cursor", (psycopg2.extensions.cursor,), {})  # a class of C cannot be changed
        wrap(cursor, "execute", execute)
        wrap(psycopg2, "_connect", connect)

    def watch_sqlalchemy(module: Any) -> None:
        module.event.listen(module.engine.Engine, "before_cursor_execute", execute_in_sqlalchemy, retval=True)

    when_imported("psycopg", lambda module: wrap(module.Cursor.__base__, "_convert_query", execute))
    when_imported("asyncpg", lambda module: wrap(module.Connection, "execute", execute))
    when_imported("psycopg2", watch_psycopg2)
    when_imported("sqlalchemy", watch_sqlalchemy)


def _changed(rename: Renamer, query: Any, cursor: object) -> Any:
    text = query.as_string(cursor) if hasattr(query, "as_string") else query
    if not isinstance(text, str) or (statement := _STATEMENT.match(text)) is None:
        return query
    verb, name = statement[1].lower(), statement[2] or statement[3].lower()
    if (other := rename(verb, name)) == name:
        return query
    if verb == "drop":
        return f"DROP DATABASE IF EXISTS {quoted(other)} WITH (FORCE)"

    def template(found: re.Match[str]) -> str:
        return f"TEMPLATE {quoted(rename('template', found[2] or found[3].lower()))}"

    return f"{statement[1]} DATABASE {quoted(other)}{_TEMPLATE.sub(template, text[statement.end() :])}"
