"""Lets a transaction write although others have committed since it began to read.

SQLite would refuse that. Here the transaction takes the turn, and runs its queries again on its old version and on the
current one. If all results are equal, it continues on the current version, as if it had begun there. It has written
nothing yet, so a rollback loses only its savepoints, and those are set again.
"""

import contextlib
import hashlib
import re
from collections.abc import Callable
from typing import Any, Final

import apsw

from quorate.kernel import marks
from quorate.sql.databases.changes import View
from quorate.sql.databases.errors import stale_snapshot
from quorate.sql.databases.file import UNREPEATABLE, DatabaseFile

_CONTROL: Final = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+(?:begin|commit|end|rollback|savepoint|release|pragma\s*\w+\s*=)",
    re.IGNORECASE | re.DOTALL,
)


def catch_up(engine: apsw.Connection, file: DatabaseFile, finish_cursors: Callable[[], None]) -> None:
    """Take the turn, and move to the current version if that changes nothing that was read. Otherwise stay."""
    old, new = file.view, file.session.reserve()
    if new is None or old.top.tag == new.top.tag:
        return
    file.keeps_turn = True
    try:
        finish_cursors()
        statements = list(file.reads)
        if UNREPEATABLE in statements or len(statements) == file.reads.maxlen:
            return
        queries = [statement for statement in statements if not _CONTROL.match(statement[0])]
        file.forced = old
        before = _digest(engine, queries)
        if before is None:
            return
        if _restart(engine, file, new, statements) == before:
            marks.hit("sql: a transaction moved to a newer version")
            file.session.adopt(new)
        elif _restart(engine, file, old, statements) is None:
            file.session.adopt(None)
            if engine.in_transaction:
                engine.execute("ROLLBACK")
            raise stale_snapshot()
    finally:
        file.keeps_turn, file.forced = False, None


def _restart(
    engine: apsw.Connection, file: DatabaseFile, view: View, statements: list[tuple[str, Any]]
) -> bytes | None:
    if engine.in_transaction:
        engine.execute("ROLLBACK")
    file.forced = view
    return _digest(engine, statements)


def _digest(engine: apsw.Connection, statements: list[tuple[str, Any]]) -> bytes | None:
    """Run statements, and return a hash of all results; None if one fails."""
    digest = hashlib.blake2b()
    try:
        for text, parameters in statements:
            with contextlib.closing(engine.cursor()) as cursor:
                for row in cursor.execute(text, parameters):
                    digest.update(repr(row).encode(errors="backslashreplace"))
            digest.update(b"" if _CONTROL.match(text) else b";")
    except (apsw.IOError, apsw.InterruptError):
        raise
    except Exception:  # noqa: BLE001  (also those of the user's functions)
        return None
    return digest.digest()
