"""Functions, DO blocks and triggers have PostgreSQL's results, errors and notices.

In `routines.sql`, a heading begins a script and an indented line continues a statement. `!` marks a statement that
fails in both systems, and `?` one that only Quorate refuses. `names.sql` continues it; there `_LONG` stands for 65 bytes.
"""

import re
import sqlite3
from pathlib import Path

import psycopg
import pytest

from tests.contract.postgresql.outcomes import empty_pair

pytestmark = [pytest.mark.real, pytest.mark.slow]

TEXT = "".join(Path(__file__).with_name(one).read_text() for one in ("routines.sql", "names.sql"))
COMMON, *PARTS = re.split(r"^-- (.*)\n", TEXT.replace("_LONG", "_long" * 13), flags=re.MULTILINE)
SCRIPTS = dict(zip(PARTS[::2], PARTS[1::2], strict=True))


def outcome(connection, text, messages):
    try:
        cursor = connection.execute(text)
        count = cursor.rowcount if text.startswith(("INSERT", "UPDATE", "DELETE")) else None
        return "done", repr(cursor.fetchall() if cursor.description else []), count
    except (sqlite3.Error, psycopg.Error) as error:
        messages.append(str(error))
        code = getattr(error, "sqlstate", None)
        if code == "P0001":
            return "error", error.diag.message_primary, error.diag.message_detail, error.diag.message_hint
        return "error", code


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_outcomes_of_postgresql(postgresql_url, name):
    found = []
    ours = []
    theirs = []
    with psycopg.connect(postgresql_url, autocommit=True, prepare_threshold=None) as real, empty_pair(real) as (sql, _):
        sql._become_strict()
        sql._driver.companion.routines.notice_handlers.append(lambda one: ours.append(one.message_primary))
        real.add_notice_handler(
            lambda one: one.source_function == "exec_stmt_raise" and theirs.append(one.message_primary)
        )
        for marked in re.split(r"\n+(?=\S)", (COMMON + SCRIPTS[name]).strip()):
            messages = []
            text = marked.lstrip("!?")
            ours.append(outcome(sql, text, messages))
            theirs.append(("error", "0A000") if marked[0] == "?" else outcome(real, text, messages))
            if ours != theirs or (theirs[-1][0] == "error") != (text != marked):
                found.append(f"{marked}\n  ours: {ours}\n  real: {theirs}\n  {messages}")
            ours.clear()
            theirs.clear()
    assert not found, "\n".join(found)
