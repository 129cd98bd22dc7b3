"""Copies SQLite files into databases and out of them. Pages move in steps, so memory does not grow with the file."""

import os
import re
import sqlite3
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

import apsw

from quorate.base.common.sql_errors import OperationalError
from quorate.kernel.errors import UsageError
from quorate.sql import dbapi
from quorate.sqlbase.core import formats

Progress = Callable[[int, int], object]
"""Gets the number of bytes that are copied, and their total."""

_MAGIC: Final = b"SQLite format 3\0"
_HEADER_BYTES: Final = 512
_STEP_PAGE_COUNT: Final = 1024
_LOCK_TIMEOUT_MS: Final = 5000
_MISSING_FUNCTION: Final = re.compile(r"(?:(?:unknown|no such) function:|arguments to function) ([^(]+)")
# What SQLite finds without computing or comparing a value.
_STRUCTURAL: Final = ("*** in database", "wrong # of entries")


def import_file(
    sql: dbapi.Connection, path: str | os.PathLike[str], *, replace: bool = False, progress: Progress | None = None
) -> None:
    """Make the database a copy of an SQLite file, in one transaction. The file is checked first.

    The copy has the positions of ids that the file has. `quorate sql --import --replace` continues the present ones.

    Raises:
        UsageError: the file is not a sound SQLite database, or the database has tables and `replace` is not set.
    """
    path = Path(path)
    _check_header(path)
    _check_no_transaction(sql)
    if not replace and not is_empty(sql):
        raise UsageError("the database is not empty; give --replace (replace=True) to overwrite it")
    with checked_file(path) as source:
        copy_database(source, sql, progress)


@contextmanager
def checked_file(path: Path) -> Iterator[dbapi.Connection]:
    """Yield the database that an import of a file copies. Raise UsageError unless it is sound."""
    _check_header(path)
    with ExitStack() as stack:
        with _reading(path):
            source = _opened(stack, path)
            _check_pages(source, path)
            if source.table_exists("main", "_quorate_pages"):
                raise UsageError(f"{path} is a mirror, which lacks the constraints of its database; import an export")
            if source.table_exists("main", "_quorate_schema"):
                source = _restored(stack, source, path)
        yield dbapi.Connection(source)


def export_file(
    sql: dbapi.Connection, path: str | os.PathLike[str], *, replace: bool = False, progress: Progress | None = None
) -> None:
    """Write one snapshot of the database to an SQLite file, which appears only when it is complete.

    A database of SQL format 2 gets a schema that any SQLite can read. `import_file` restores the original one.

    Raises:
        UsageError: the file exists and `replace` is not set, or it cannot be written.
    """
    path = Path(path)
    _check_no_transaction(sql)
    check_target(path, replace=replace)
    target = path.resolve()
    try:
        with tempfile.TemporaryDirectory(prefix=f".{target.name[:100]}.", dir=target.parent) as directory:
            partial = Path(directory, "partial")
            with closing(dbapi.Connection(apsw.Connection(str(partial)))) as copy:
                _write(sql, copy, progress)
            check_target(path, replace=replace)
            if target.exists():
                partial.chmod(target.stat().st_mode)
            partial.replace(target)
    except OSError as cause:
        raise UsageError(f"{path} cannot be written: {cause.strerror}") from cause


def _write(sql: dbapi.Connection, copy: dbapi.Connection, progress: Progress | None) -> None:
    with snapshot(sql), sql._using() as engine:
        is_typed = engine.pragma("application_id") in formats.MARKED_FORMATS
    if not is_typed:
        copy_database(sql, copy, progress)
        return
    from quorate.sql.plain.exports import write_plain

    with snapshot(sql):
        sql._before_reading_pages()
        with sql._using() as engine:
            write_plain(engine, copy.engine, progress or (lambda *_: None))


def _restored(stack: ExitStack, plain: apsw.Connection, path: Path) -> apsw.Connection:
    """Return a temporary database with the original schema of an exported file."""
    from quorate.sql.plain.exports import restore_typed

    typed = stack.enter_context(closing(apsw.Connection("")))
    try:
        restore_typed(plain, typed)
    except sqlite3.Error as cause:
        raise UsageError(f"{path} cannot be imported: {cause}. Nothing was changed") from cause
    return typed


def is_empty(sql: dbapi.Connection) -> bool:
    """Return whether the database has no table, view or trigger."""
    try:
        return not sql.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
    except sqlite3.DatabaseError as error:
        if _MISSING_FUNCTION.search(str(error)):  # a table needs it
            return False
        raise


def _check_no_transaction(sql: dbapi.Connection) -> None:
    if sql.in_transaction:
        raise UsageError("the connection has an open transaction; commit it or roll it back first")


def check_target(path: Path, *, replace: bool) -> None:
    """Raise UsageError unless a new SQLite file can take a name."""
    if path.exists() and not path.is_file():
        raise UsageError(f"{path} is not a regular file; give the name of a file")
    if path.exists() and not replace:
        raise UsageError(f"{path} exists; give --replace (replace=True) to overwrite it")
    for suffix in ("-wal", "-journal"):
        journal = Path(f"{path.resolve()}{suffix}")
        if journal.exists() and journal.stat().st_size:
            raise UsageError(f"{journal} exists, and SQLite would apply it to the new file; choose another name")


def _check_header(path: Path) -> None:
    try:
        if path.exists() and not path.is_file():
            raise UsageError(f"{path} is not a regular file; SQLite cannot read a directory or a pipe")
        with path.open("rb") as file:
            header, size = file.read(_HEADER_BYTES), os.fstat(file.fileno()).st_size
    except OSError as cause:
        raise UsageError(f"{path} cannot be read: {cause.strerror}") from cause
    if not header.startswith(_MAGIC):
        raise UsageError(
            f"{path} is not an SQLite database, and nothing was changed. Give the database itself, unpacked and "
            "without encryption. Run an SQL script with `quorate sql NAME < FILE`"
        )
    # SQLite would read the missing end of the last page as zeros. The value 1 stands for 65536.
    page_bytes = 65536 if header[16:18] == b"\0\1" else int.from_bytes(header[16:18]) or 1
    # It ignores bytes after the pages that the header counts.
    is_padded = header[24:28] == header[92:96] and 0 < int.from_bytes(header[28:32]) * page_bytes <= size
    if size < 512 or (size % page_bytes and not is_padded):
        raise UsageError(
            f"{path} is damaged: its {size} bytes are not a whole number of pages. "
            "It may be cut off, or have been copied as text. Nothing was changed"
        )


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except (apsw.CorruptError, apsw.NotADBError) as cause:
        raise UsageError(f"{path} is damaged: {cause}. Nothing was changed") from cause
    except apsw.Error as cause:
        reason = str(cause)
        if isinstance(cause, apsw.BusyError):
            reason = "it is locked by a program that is writing it"
        elif getattr(cause, "extendedresult", 0) == apsw.SQLITE_READONLY_ROLLBACK:
            reason = f"{path.name}-journal has an unfinished transaction; open the file once with SQLite to undo it"
        elif isinstance(cause, apsw.ReadOnlyError | apsw.CantOpenError) and Path(f"{path.resolve()}-wal").exists():
            reason = f"SQLite needs {path.name}-wal and -shm; copy the file and its -wal to a writable directory"
        raise UsageError(f"{path} cannot be imported: {reason}. Nothing was changed") from cause


def _opened(stack: ExitStack, path: Path) -> apsw.Connection:
    uri, flags = path.resolve().as_uri(), apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    source = stack.enter_context(closing(apsw.Connection(uri, flags=flags)))
    source.set_busy_timeout(_LOCK_TIMEOUT_MS)
    try:
        source.pragma("schema_version")
    except apsw.ReadOnlyError, apsw.CantOpenError:
        # In WAL mode, even a reader creates files beside the database. Without a log, no program has it open.
        if any(Path(f"{path.resolve()}{suffix}").exists() for suffix in ("-wal", "-journal")):
            raise
        return stack.enter_context(closing(apsw.Connection(f"{uri}?immutable=1", flags=flags)))
    return source


def _check_pages(source: apsw.Connection, path: Path) -> None:
    """Check the structure of all pages, and the rows unless they need the application's functions or collations."""
    missing: set[str] = set()

    def add_collation(_source: apsw.Connection, name: str) -> None:
        missing.add(f"collation {name}")
        source.create_collation(name, lambda left, right: 0)

    source.pragma("ignore_check_constraints", "on")
    source.collation_needed(add_collation)
    try:
        problem = _first_problem(source, missing)
    finally:
        source.collation_needed(None)
    if problem.startswith(_STRUCTURAL) or not (missing or problem.startswith(("ok", "unable to validate"))):
        raise UsageError(f"{path} is damaged: {problem.splitlines()[-1]}. Nothing was changed")


def _first_problem(source: apsw.Connection, missing: set[str]) -> str:
    """Run SQLite's check, which looks at the structure first. Each function that it misses gets a stand-in."""
    while True:
        try:
            with closing(source.execute("PRAGMA quick_check(1)")) as rows:
                return str(next(rows)[0])
        except (apsw.SQLError, apsw.CorruptError) as cause:
            if (found := _MISSING_FUNCTION.search(str(cause))) is not None and found[1] not in missing:
                missing.add(found[1])
                source.create_scalar_function(found[1], lambda *_: None, deterministic=True)
            elif isinstance(cause, apsw.SQLError) and "virtual tables" not in missing:
                # One may need a tokenizer of the application. Their data is in ordinary tables.
                missing.add("virtual tables")
                source.drop_modules(None)
                source.pragma("writable_schema", "reset")  # disconnects them
            else:
                raise


@contextmanager
def snapshot(sql: dbapi.Connection) -> Iterator[None]:
    """Hold one snapshot. Without it, each commit of another client would start the copy again."""
    sql.execute("BEGIN")
    try:
        sql.execute("PRAGMA schema_version").fetchall()
        yield
    finally:
        if sql.in_transaction:
            sql.execute("ROLLBACK")


def copy_database(source: dbapi.Connection, target: dbapi.Connection, progress: Progress | None) -> None:
    """Make the target a copy of one snapshot of the source, in one transaction."""

    def report(status: int, remaining_count: int, page_count: int) -> None:
        if status in (apsw.SQLITE_BUSY, apsw.SQLITE_LOCKED):
            raise dbapi.with_code(OperationalError("database is locked"), status)
        if progress is not None:
            progress((page_count - remaining_count) * page_bytes, page_count * page_bytes)

    with snapshot(source):
        page_bytes = source.engine.pragma("page_size")
        source.backup(target, pages=_STEP_PAGE_COUNT, progress=report)
