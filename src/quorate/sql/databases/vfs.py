"""Gives SQLite the files of a connection. Temporary and attached files are ordinary local ones."""

# The names of the methods are those of SQLite.
# ruff: noqa: N802

import contextlib
import itertools
import os
import re
import tempfile
import time
import weakref
from typing import Any, BinaryIO, Final

import apsw

from quorate.base.common.sql_errors import NotSupportedError
from quorate.sql.databases import old_decimals
from quorate.sql.databases.file import NOT_ATOMIC, DatabaseFile, Plain, committing, retrying
from quorate.sqlbase.core import DEFERS, temporary_failure

_NAME: Final = "quorate"
_ROOT: Final = "/quorate-database/"
_JOURNAL_MEMORY_BYTES: Final = 4 << 20
_NOT_A_PATH: Final = re.compile(r"[\w@+-]+|quorate:.*")

_files: Final[weakref.WeakValueDictionary[str, DatabaseFile]] = weakref.WeakValueDictionary()
_numbers: Final = itertools.count(1)


class _Journal(Plain):
    """The old pages of a transaction. SQLite needs them only for rollbacks, so they need not survive the process."""

    def __init__(self, main: DatabaseFile) -> None:
        self._main = main
        # Not a SpooledTemporaryFile, which makes each of the many small calls several times as expensive.
        self._content = bytearray()
        # It has the content instead once that is large.
        self._file: BinaryIO | None = None

    def xRead(self, amount: int, offset: int) -> bytes | bytearray:
        if self._file is None:
            return self._content[offset : offset + amount]
        self._file.seek(offset)
        return self._file.read(amount)

    def xWrite(self, data: bytes, offset: int) -> None:
        if self._file is not None or offset > _JOURNAL_MEMORY_BYTES:
            self._write_to_file(data, offset)
        elif offset == len(self._content):
            self._content += data
        else:
            self._content += bytes(max(offset - len(self._content), 0))
            self._content[offset : offset + len(data)] = data

    def _write_to_file(self, data: bytes, offset: int) -> None:
        try:
            if self._file is None:
                with contextlib.ExitStack() as failed:
                    spilled = failed.enter_context(tempfile.TemporaryFile(prefix="quorate-sql-"))
                    spilled.write(self._content)
                    spilled.flush()
                    self._file, _ = spilled, failed.pop_all()
                self._content.clear()
            self._file.seek(offset)
            self._file.write(data)
            self._file.flush()
        except OSError as cause:
            self._main.fail(temporary_failure(cause), apsw.IOError)

    def xTruncate(self, size_bytes: int) -> None:
        if self._file is None:
            del self._content[size_bytes:]
        else:
            self._file.truncate(size_bytes)

    def xFileSize(self) -> int:
        return len(self._content) if self._file is None else self._file.seek(0, 2)

    def xFileControl(self, _operation: int, _pointer: int) -> bool:
        return False

    def xClose(self) -> None:
        if self._file is not None:
            with contextlib.suppress(OSError):  # it repeats a write that has failed
                self._file.close()


class _AttachedFile(apsw.VFSFile):
    """A local database, or its write-ahead log."""

    def __init__(self, vfs: str, name: Any, flags: list[int]) -> None:
        super().__init__(vfs, name, flags)
        # With a rollback journal, SQLite takes the writes back if the cluster refuses the commit.
        self._has_journal = not flags[0] & apsw.SQLITE_OPEN_WAL

    def xFileControl(self, op: int, ptr: int) -> bool:
        if op == apsw.SQLITE_FCNTL_PRAGMA:
            pragma = apsw.VFSFcntlPragma(ptr)
            if pragma.name.lower() == "journal_mode" and pragma.value:
                self._has_journal = not "off".startswith(pragma.value.lower())
        return super().xFileControl(op, ptr)

    def xWrite(self, data: Any, offset: int) -> None:
        if not self._has_journal and hasattr(committing, "file") and (main := committing.file()) is not None:
            main.before_local_write()
        super().xWrite(data, offset)


class _TemporaryFile(apsw.VFSFile):
    """A file of SQLite for a sort, a temporary table or VACUUM."""

    def xWrite(self, data: Any, offset: int) -> None:
        try:
            super().xWrite(data, offset)
        except (apsw.FullError, apsw.IOError) as cause:
            # SQLite takes the first of these that it may write (sqlite.org/tempfiles.html).
            choices = (os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"), "/var/tmp", "/usr/tmp", "/tmp")
            directory = next((one for one in choices if one and os.access(one, os.W_OK | os.X_OK)), ".")
            cause.args = temporary_failure(cause, directory).args
            raise


class _Vfs(apsw.VFS):
    def __init__(self) -> None:
        super().__init__(_NAME, "")

    def xFullPathname(self, name: str) -> str:
        if _NOT_A_PATH.fullmatch(name):
            # A local file with the name of a database would look replicated, and would not be.
            raise NotSupportedError(
                f"ATTACH and VACUUM INTO take only local files, such as './{name}.db', got {name!r}; open another "
                "connection for another database of the cluster"
            )
        return name if name.startswith(_ROOT) else super().xFullPathname(name)

    def xOpen(self, name: Any, flags: list[int]) -> Any:
        path = name.filename() if isinstance(name, apsw.URIFilename) else name or ""
        if not path.startswith(_ROOT):
            is_attached = flags[0] & (apsw.SQLITE_OPEN_MAIN_DB | apsw.SQLITE_OPEN_WAL)
            return (_TemporaryFile if not path else _AttachedFile if is_attached else apsw.VFSFile)("", name, flags)
        flags[1] = flags[0]
        if flags[0] & apsw.SQLITE_OPEN_MAIN_JOURNAL:
            return _Journal(_files[path.removesuffix("-journal")])
        if flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            return _files[path]
        # With a super-journal, SQLite would ignore an error of the commit.
        raise NotSupportedError(NOT_ATOMIC)

    def xAccess(self, pathname: str, flags: int) -> bool:
        return not pathname.startswith(_ROOT) and super().xAccess(pathname, flags)

    def xDelete(self, filename: str, syncdir: bool) -> None:  # noqa: FBT001
        if not filename.startswith(_ROOT):
            super().xDelete(filename, syncdir)

    def xCurrentTimeInt64(self) -> int:
        """Return milliseconds of the Julian calendar by the clock of Python, which a simulation replaces."""
        return 210_866_760_000_000 + time.time_ns() // 1_000_000

    def xSleep(self, microseconds: int) -> int:
        if getattr(retrying, "is_set", False):
            retrying.is_set = False
            return 0
        return super().xSleep(microseconds)


_VFS: Final = _Vfs()


def open_engine(file: DatabaseFile, cached_statement_count: int) -> apsw.Connection:
    """Return a connection of SQLite whose main database is a file of this package."""
    path = f"{_ROOT}{next(_numbers)}/{file.session.store.name}"
    _files[path] = file
    flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI
    engine = apsw.Connection(path, flags, _NAME, cached_statement_count)
    file.engine = weakref.proxy(engine)
    # A connection with an isolation level replaces it.
    engine.create_scalar_function(DEFERS, lambda *_: False, 3, flags=apsw.SQLITE_INNOCUOUS)
    old_decimals.install(engine)
    engine.set_commit_hook(file.begin_commit, id=_Vfs)
    return engine
