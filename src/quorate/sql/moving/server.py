"""The connection to PostgreSQL."""

import contextlib
import re
from collections.abc import Iterator
from typing import Any, Final

import psycopg

from quorate.base.common.sql_errors import DatabaseError
from quorate.kernel.errors import UsageError
from quorate.sqlbase.core import TYPED_SOURCE, Tokens

# These decide how values are printed, and keep the user's limits from ending or filtering a long copy.
_SETTINGS: Final = """SET TimeZone = UTC; SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
SET bytea_output = hex; SET standard_conforming_strings = on; SET row_security = off; SET synchronize_seqscans = off;
SET jit = off; SELECT set_config(name, '0', false) FROM pg_settings
WHERE name IN ('statement_timeout', 'idle_in_transaction_session_timeout', 'transaction_timeout')"""
# As SQLAlchemy spells a URL.
_DRIVER: Final = re.compile(r"\Apostgres(?:ql)?\+\w++")


def in_their_spelling(text: str) -> str:
    """Return a definition without the doubled question marks that an ORM gives us for the operators of JSON."""
    tokens = Tokens(text, TYPED_SOURCE)
    for place, word in enumerate(tokens.words):
        if word in ("??", "??|", "??&", "@??"):
            tokens.texts[place] = tokens.texts[place].replace("??", "?")
    return tokens.text()


class PostgresServer:
    """One transaction."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection = connection

    def run(self, text: str, parameters: Any = None) -> list[Any]:
        """Run one statement, and return its rows. In the binary protocol, a text cannot hold a second one."""
        cursor = self.connection.execute(text, parameters, binary=True)
        return cursor.fetchall() if cursor.description else []

    def attempt(self, text: str) -> str:
        """Run a statement of ours. If PostgreSQL refuses it, undo it and return the reason."""
        try:
            with self.connection.transaction():
                self.run(in_their_spelling(text))
        except (
            psycopg.ProgrammingError,
            psycopg.DataError,
            psycopg.NotSupportedError,
            psycopg.errors.ObjectNotInPrerequisiteState,
        ) as error:
            return str(error.diag.message_primary)
        return ""

    @contextlib.contextmanager
    def lines(self, query: str) -> Iterator[Iterator[bytes]]:
        """Lend the rows of a query in the text format of COPY. The caller reads all of them."""
        with self.connection.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
            yield map(bytes, copy)


@contextlib.contextmanager
def connected(url: str, mode: str) -> Iterator[PostgresServer]:
    """Begin a transaction, which is rolled back unless the caller commits it. No error shows the URL."""
    url = _DRIVER.sub("postgresql", url)
    try:
        # libpq ends a password at its first @, and would report the rest as a host.
        is_valid = "@" not in str(psycopg.conninfo.conninfo_to_dict(url).get("host"))[1:]
    except psycopg.Error:
        is_valid = False
    if not is_valid:
        raise UsageError("the URL of PostgreSQL is not valid; in a password, write @ as %40, / as %2F and % as %25")
    try:
        connection = psycopg.connect(url, autocommit=True, prepare_threshold=None, client_encoding="UTF8")
        with contextlib.closing(connection):
            connection.execute(f"{_SETTINGS}; COMMIT")
            connection.execute(f"BEGIN {mode}")
            yield PostgresServer(connection)
    except psycopg.Error as cause:
        raise DatabaseError(f"PostgreSQL: {cause}") from cause
