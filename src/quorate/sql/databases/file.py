"""The database file as SQLite sees it.

A shared lock chooses a version, a reserved lock takes the turn, and the second phase of SQLite's commit sends the
changes. Until then they stay in this process, so there is never a journal to recover.

SQLite keeps pages and the parsed schema while two counters in the header are unchanged. After a restore the same values
can mean other content. So each connection shows SQLite counters of its own, which change whenever the content does.
"""

# The names of the methods are those of SQLite.
# ruff: noqa: N802

import sqlite3
import threading
import weakref
from collections.abc import Callable
from typing import Any, Final, NoReturn, Protocol

import apsw

from quorate.base.common.sql_errors import NotSupportedError
from quorate.kernel.errors import QuorateError
from quorate.sql.databases.engine_cache import EngineCache
from quorate.sql.databases.errors import stale_snapshot, to_sqlite
from quorate.sql.databases.keys import Step
from quorate.sql.databases.pragmas import Pragmas
from quorate.sql.databases.read_log import ReadLog
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import HEADER_BYTES, SCHEMA_COOKIE, Changes, Head, View, formats, read_blocks, write_blocks

_COUNTER: Final = slice(24, 28)
_COUNTER_COPY: Final = slice(92, 96)
_JOURNAL_VERSIONS: Final = slice(18, 20)
_ENCODING: Final = slice(56, 60)
_NO_WAL: Final = b"\1\1"
_NO_HEADER: Final = bytes(HEADER_BYTES)
_MASK: Final = 0xFFFFFFFF
NOT_ATOMIC: Final = "a transaction cannot commit to the database and to local files atomically"

retrying: Final = threading.local()
"""`is_set` while SQLite's busy handler need not sleep, because the thread has the turn already."""
committing: Final = threading.local()
"""`file` is a weak reference to the main file of the latest commit of the thread."""


class Plain:
    """The methods that files of this package have in common."""

    def xSync(self, _flags: int) -> None:
        """Do nothing."""

    def xSectorSize(self) -> int:
        """Return the smallest size, so that SQLite journals only the pages that it changes."""
        return 512

    def xDeviceCharacteristics(self) -> int:
        """Return the promises that save SQLite the most work."""
        return apsw.SQLITE_IOCAP_SAFE_APPEND | apsw.SQLITE_IOCAP_SEQUENTIAL | apsw.SQLITE_IOCAP_POWERSAFE_OVERWRITE


class CommitCheck(Protocol):
    """A constraint that SQLite does not enforce."""

    def check(self, file: "DatabaseFile", changes: Changes) -> None:
        """Raise an error if some changes of the file's view must not commit."""

    def clear(self) -> None:
        """Handle the end of a transaction."""


class DatabaseFile(Plain):
    """The main file of one connection."""

    def __init__(self, session: Session) -> None:
        self.session = session
        # Why the last call has failed. SQLite passes on only a code.
        self.failure: BaseException | None = None
        # Set before a statement that will write. Then the turn is taken at once, which saves a request.
        self.expects_write = False
        # A weak proxy, because the garbage collector cannot see that the engine refers to this file.
        self.engine: Any = None
        self.reads = ReadLog()
        self.pragmas = Pragmas(session)
        self.engine_cache = EngineCache(session.store.pages.cache.shared, self.pragmas)
        # The text encodings of the versions that SQLite has seen.
        self.encodings: set[bytes] = set()
        self.keeps_turn = self.has_library = False
        # Adds the functions that depend on the connection.
        self.on_library: Callable[[DatabaseFile], None] | None = None
        self.commit_check: CommitCheck | None = None
        self.forced: View | None = None
        # While it is a set, it gets the numbers of the blocks that are read, and each lock empties SQLite's cache.
        self.traced: set[int] | None = None
        # Commands of services that belong to the open transaction.
        self.steps: list[Step] = []
        self.level = apsw.SQLITE_LOCK_NONE
        self.view = View(Head())
        self._changes: Changes | None = None
        self._is_retrying = self._is_committing = False
        # The header that SQLite sees, and the tags of the content and the schema that it has in memory.
        self._header = _NO_HEADER
        self._tag: bytes | None = None
        self._schema: bytes | None = None
        self._counter = self._cookie_max = self._cookie_offset = 0

    @property
    def has_read(self) -> bool:
        """Whether SQLite has seen any version."""
        return self._counter > 0

    def install_library(self) -> None:
        """Give the engine the functions and collations of format 2, unless it has them."""
        if not self.has_library:
            from quorate.sqlbase.values import library

            library.install(self.engine)
            if self.on_library is not None:
                self.on_library(self)
            self.has_library = True

    def fail(self, cause: BaseException, code: type[Exception], *, is_commit: bool = False) -> NoReturn:
        """Report an error to SQLite. After IOError it rolls back the transaction, after SQLError only the statement."""
        self.failure = self.failure or to_sqlite(cause, is_commit=is_commit)
        raise code(str(cause)) from None

    def take_failure(self) -> BaseException | None:
        """Return the cause of the error that a statement has ended with, and forget what the statement intended."""
        failure, self.failure, self.expects_write = self.failure, None, False
        is_unlocked = self.level == apsw.SQLITE_LOCK_NONE
        if is_unlocked or (self.level == apsw.SQLITE_LOCK_SHARED and not self._is_in_transaction()):
            self._is_retrying = retrying.is_set = False
            self.session.stop_writing()
        return failure

    # -- locks --------

    def xLock(self, level: int) -> None:
        """Begin to read or to write."""
        try:
            if self.level == apsw.SQLITE_LOCK_NONE:
                self._show(self.forced or self._first_view())
            if level > apsw.SQLITE_LOCK_SHARED >= self.level:
                self._reserve()
        except BaseException as cause:
            if self._is_retrying:
                raise
            self.session.stop_writing()
            self.fail(cause, apsw.SQLError)
        self.level = level

    def _first_view(self) -> View:
        is_writer, self.expects_write, self._is_retrying = self.expects_write or self._is_retrying, False, False
        if is_writer or self.session.ticket:
            return self.session.write_view()
        return self.session.deferred_view() if self._is_in_transaction() else self.session.read_view()

    def _reserve(self) -> None:
        view = self.session.write_view()
        if view.top.tag == self._tag:
            self.view = view
        elif self.engine.txn_state("main") != apsw.SQLITE_TXN_NONE:
            if self.engine.in_transaction:
                self.session.note_conflict()
            raise stale_snapshot()
        else:
            # SQLite has read only the header. It unlocks the file and begins again, while the session keeps the turn.
            self._is_retrying = retrying.is_set = True
            raise apsw.BusyError

    def xUnlock(self, level: int) -> None:
        """End a transaction. What it has not committed is dropped."""
        if self.level > apsw.SQLITE_LOCK_SHARED:
            self.steps.clear()
            self.reads.clear()
            if self.commit_check is not None:
                self.commit_check.clear()
            self._is_committing = False
        if self._changes is not None:
            self._changes = None
            self._header = self._shown_header(self.view.top.header)
        if not self._is_retrying and not self.keeps_turn:
            self.session.stop_writing()
        if level == apsw.SQLITE_LOCK_NONE and not self.session.is_joined:
            self.session.stop_reading()
            self.view = View(self.view.head)
            # It also unlocks after it has only read the schema.
            if not self.keeps_turn and not self._is_in_transaction():
                self.reads.clear()
        self.level = min(level, self.level)

    def _is_in_transaction(self) -> bool:
        try:
            return bool(self.engine.in_transaction)
        except ReferenceError, apsw.ConnectionClosedError:
            return False

    def xCheckReservedLock(self) -> bool:
        """Return False. SQLite asks only when it has found a journal."""
        return False

    def xClose(self) -> None:
        """Release everything."""
        self.engine_cache.forget()
        self._is_retrying = False
        self.xUnlock(apsw.SQLITE_LOCK_NONE)

    # -- the header --------

    def _show(self, view: View) -> None:
        """Make a state the content of the file."""
        self.view, top = view, view.top
        self.session.keep(view.head)
        if view.head.format > 1:
            self.install_library()
        if top.tag == self._tag and self.traced is None:
            return
        self.engine_cache.forget()
        self._note_encoding()
        cookie = int.from_bytes(top.header[SCHEMA_COOKIE])
        if not top.size_bytes:
            self._cookie_offset = 0
        elif self._schema not in (None, view.head.schema) and cookie + self._cookie_offset <= self._cookie_max:
            self._cookie_offset = self._cookie_max + 1 - cookie
        self._cookie_max = max(self._cookie_max, cookie + self._cookie_offset) if top.size_bytes else 0
        self._tag, self._schema, self._counter = top.tag, view.head.schema, self._counter + 2
        self._header = self._shown_header(top.header)

    def keep_schema(self, head: Head) -> None:
        """Note that a version has the schema which SQLite has just committed, so that it need not parse it again."""
        self._schema = head.schema

    def keep_content(self, head: Head) -> None:
        """Note that a version is the file which SQLite has just committed, so that it keeps its cached pages."""
        if self._tag is not None:
            self._tag = head.tag

    def forget_content(self) -> None:
        """Make SQLite and its modules drop what they have cached, at the next lock."""
        if self.level == apsw.SQLITE_LOCK_NONE:
            self._tag = None

    def _note_encoding(self) -> None:
        if any(encoding := self.view.top.header[_ENCODING]):
            self.encodings.add(encoding)

    def _shown_header(self, stored: bytes) -> bytes:
        header = bytearray(stored or _NO_HEADER)
        header[_COUNTER] = header[_COUNTER_COPY] = (self._counter & _MASK).to_bytes(4)
        header[SCHEMA_COOKIE] = (int.from_bytes(header[SCHEMA_COOKIE]) + self._cookie_offset & _MASK).to_bytes(4)
        return bytes(header)

    def _stored_header(self, shown: bytes) -> bytes:
        header = bytearray(shown)
        header[_JOURNAL_VERSIONS] = _NO_WAL  # a copy of a file in WAL mode has 2 here
        header[SCHEMA_COOKIE] = (int.from_bytes(header[SCHEMA_COOKIE]) - self._cookie_offset & _MASK).to_bytes(4)
        return bytes(header)

    # -- content --------

    def xFileSize(self) -> int:
        """Return the size in bytes."""
        return (self._changes or self.view.top).size_bytes

    def _block(self, number: int) -> bytes:
        if self.traced is not None:
            self.traced.add(number)
        if self._changes is not None and (block := self._changes.get(number)) is not None:
            return block
        for layer in self.view.layers:
            if (block := layer.get(number)) is not None:
                return block
        if self.session.read_ahead.needs_all_reads:
            self.session.read_ahead.needs_all_reads = False
            self.engine_cache.release(self.engine)
        return self.session.block(self.view.head, number)

    def xRead(self, amount: int, offset: int) -> bytes:
        """Return bytes of the file; fewer at its end."""
        end = min(offset + amount, self.xFileSize())
        try:
            self.engine_cache.note_read(self.engine, amount)
            return read_blocks(self._block, self._header, offset, end)
        except BaseException as cause:  # noqa: BLE001  (raised by the connection)
            self.fail(cause, apsw.IOError)

    def _changed(self) -> Changes:
        if self._changes is None:
            self._changes = Changes(self.view.top.size_bytes, self.view.top.header)
        return self._changes

    def xWrite(self, data: bytes, offset: int) -> None:
        """Write one page of SQLite."""
        changes, data = self._changed(), bytes(data)
        if offset == 0:
            self._header, changes.header = data[:HEADER_BYTES], self._stored_header(data[:HEADER_BYTES])
        try:
            write_blocks(self._block, changes, data, offset)
        except BaseException as cause:  # noqa: BLE001  (raised by the connection)
            self.fail(cause, apsw.IOError)

    def xTruncate(self, size_bytes: int) -> None:
        """Cut the file."""
        self._changed().truncate(size_bytes)

    # -- commits and pragmas --------

    def xFileControl(self, operation: int, pointer: int) -> bool:
        """Handle a request of SQLite, and return whether it was understood."""
        if operation == apsw.SQLITE_FCNTL_COMMIT_PHASETWO:
            self._commit()
            return True
        if operation == apsw.SQLITE_FCNTL_PRAGMA:
            pragma = apsw.VFSFcntlPragma(pointer)
            if pragma.value is not None:
                try:
                    if pragma.name.lower() == "application_id":
                        self._check_mark(pragma.value)
                    result = self.pragmas.apply(self.engine, pragma.name.lower(), pragma.value.lower())
                except (sqlite3.Error, QuorateError) as cause:
                    self.fail(cause, apsw.SQLError)
                if result is not None:
                    pragma.result = result
                    return True
        return False

    def _check_mark(self, application_id: str) -> None:
        wanted = formats.MARKED_FORMATS.get(int(application_id), 1) if application_id.isdecimal() else 1
        present = (self.view if self.level else self.session.latest_view()).head.format
        if wanted < present:
            raise NotSupportedError(f"application_id cannot be changed, because it marks SQL format {present}")
        if wanted > 1:
            self.install_library()

    def begin_commit(self) -> bool:
        """Note that SQLite is about to write all files of a transaction, this one first. False lets it go on."""
        self._is_committing = self.level > apsw.SQLITE_LOCK_SHARED
        committing.file = weakref.ref(self)
        return False

    def before_local_write(self) -> None:
        """Refuse to write an attached file as a part of a commit that the cluster may still refuse.

        SQLite commits several files atomically only in some journal modes. In WAL mode, or without a journal, the
        first phase is final for the local file (sqlite.org/lang_attach.html).
        """
        if self._is_committing:
            self._is_committing = False
            if self._changes is not None or self.steps:
                self.fail(NotSupportedError(NOT_ATOMIC), apsw.IOError)
            self._commit()  # BEGIN IMMEDIATE has locked this file, so its reads are still to be confirmed

    def _commit(self) -> None:
        self._is_committing = False
        changes, steps = self._changes, self.steps[:]
        self.steps.clear()
        try:
            if self.commit_check is not None and changes is not None:
                self.commit_check.check(self, changes)
            self.view = self.session.commit(self.view, changes, steps)
        except BaseException as cause:  # noqa: BLE001  (raised by the connection)
            self._tag = None
            self.fail(cause, apsw.IOError, is_commit=True)
        self._changes, self._tag, self._schema = None, self.view.top.tag, self.view.head.schema
        self._note_encoding()
        if self._header[_JOURNAL_VERSIONS] != _NO_WAL:  # SQLite must read the header as it was stored
            self._tag = None
        self._counter = max(self._counter, int.from_bytes(self._header[_COUNTER]))
        self._cookie_max = max(self._cookie_max, int.from_bytes(self._header[SCHEMA_COOKIE]))
