"""Runs SQLite on the node's own copy of a database, to turn row logs into pages.

Clients have written these pages and logs, and the node serves nothing else meanwhile. So counts limit the work, and
whatever fails or is too expensive is returned to its client.
"""

# The names of the methods are those of SQLite.
# ruff: noqa: N802

import contextlib
import itertools
from typing import Any, Final

import apsw

from quorate.kernel.errors import HistoryCollected, StorageError
from quorate.node.server.sql.site import Site
from quorate.node.store import Command
from quorate.sqlbase.core import (
    BLOCK_BYTES,
    EMPTY_NODE,
    HEADER_BYTES,
    NO_TAG,
    ROW_LOGS,
    BlockIndex,
    Changes,
    Head,
    Layout,
    Schema,
    broken_reference,
    conflicts_of,
    find_block,
    messages,
    page_name,
    read_blocks,
    replay,
    write_blocks,
)

_VFS_NAME: Final = "quorate-node"
# Work is counted in units of about ten microseconds: a row, a page, or this many instructions of SQLite.
_STEP_COUNT: Final = 200
_TRANSACTION_WORK_MAX: Final = 4_000
BATCH_WORK_MAX: Final = 1_000
_VALUE_BYTES_MAX: Final = 1 << 20
_COUNTERS: Final = (slice(24, 28), slice(92, 96))


class LocalPages(BlockIndex):
    """The pages in the applied state."""

    def __init__(self, site: Site) -> None:
        self.layout = Layout(site.name)
        self._site = site

    def wall_ms(self) -> int:
        """See `BlockIndex`."""
        return self._site.clock.wall_ns() // 1_000_000

    def value(self, key: bytes) -> bytes | None:
        """Return the value of a key."""
        found = self._site.replica.query(Command(0, [b"GET", key]))
        return found if isinstance(found, bytes) else None

    def page(self, name: bytes) -> bytes | None:
        """Return a page."""
        return self.value(self.layout.page(name))

    def cached(self, head: Head, number: int) -> bytes | None:
        """See `BlockIndex`."""
        return find_block(head, number, self.page)

    async def load(self, level: int, tags: dict[int, bytes]) -> dict[int, bytes]:
        """See `BlockIndex`. Only pages of the index are asked for."""
        return {
            number: EMPTY_NODE if tag == NO_TAG else _present(self.page(page_name(level, number, tag)))
            for number, tag in tags.items()
        }


def _present(page: bytes | None) -> bytes:
    if page is None:
        raise HistoryCollected("a page of the database is missing")
    return page


class _File:
    """A version and the changes to it. Only one engine uses it, so it needs no locks."""

    def __init__(self, pages: LocalPages) -> None:
        self.head, self.changes = Head(), Changes(0, b"")
        self.work = self.work_max = 0.0
        self._pages = pages

    def spend(self, work: float = 1) -> bool:
        self.work += work
        return self.work > self.work_max

    def _block(self, number: int) -> bytes:
        return self.changes.get(number) or _present(self._pages.cached(self.head, number))

    def xRead(self, amount: int, offset: int) -> bytes:
        if offset + amount > HEADER_BYTES and self.spend(-(-amount // BLOCK_BYTES)):
            raise apsw.InterruptError
        return read_blocks(self._block, self.changes.header, offset, min(offset + amount, self.changes.size_bytes))

    def xWrite(self, data: bytes, offset: int) -> None:
        if offset == 0:
            self.changes.header = bytes(data[:HEADER_BYTES])
        write_blocks(self._block, self.changes, bytes(data), offset)

    def xTruncate(self, size_bytes: int) -> None:
        self.changes.truncate(size_bytes)

    def xFileSize(self) -> int:
        return self.changes.size_bytes

    def xSectorSize(self) -> int:
        return 512

    def xDeviceCharacteristics(self) -> int:
        return apsw.SQLITE_IOCAP_POWERSAFE_OVERWRITE

    def _ignore(self, *_args: object) -> bool:
        return False

    xLock = xUnlock = xSync = xClose = xFileControl = xCheckReservedLock = _ignore  # noqa: N815


class _Vfs(apsw.VFS):
    """Opens nothing but the file that is handed to it."""

    def __init__(self) -> None:
        super().__init__(_VFS_NAME, "")
        self.handed: dict[str, _File] = {}
        self.numbers = itertools.count()

    def xFullPathname(self, name: str) -> str:
        return name

    def xOpen(self, name: Any, flags: list[int]) -> Any:
        flags[1] = flags[0]
        return self.handed.pop(name.filename() if isinstance(name, apsw.URIFilename) else name)

    def xAccess(self, pathname: str, flags: int) -> bool:
        return False


_VFS: Final = _Vfs()


class Replayer:
    """Builds one batch after another: `begin`, `maybe_add` for each transaction, and `finish`.

    After any error the batch is void, and the caller calls `close`.
    """

    def __init__(self, pages: LocalPages) -> None:
        self._file = _File(pages)
        self._opened: tuple[apsw.Connection, Schema] | None = None

    @property
    def is_full(self) -> bool:
        """Whether the batch has taken enough of the node's time."""
        return self._file.work > BATCH_WORK_MAX

    def begin(self, head: Head) -> None:
        """Begin a batch on a version."""
        file, header = self._file, bytearray(head.header)
        if head.schema != file.head.schema or head.format != file.head.format:
            self.close()
        if head.tag != file.changes.tag:  # SQLite keeps its cached pages until this counter changes
            counter = int.from_bytes(file.changes.header[_COUNTERS[0]]) + 1 & 0xFFFFFFFF
            header[_COUNTERS[0]] = header[_COUNTERS[1]] = counter.to_bytes(4)
        file.head, file.changes = head, Changes(head.size_bytes, bytes(header))
        file.work, file.work_max = 0, _TRANSACTION_WORK_MAX
        self._opened = self._opened or self._open()
        self._opened[0].execute("BEGIN")

    def _open(self) -> tuple[apsw.Connection, Schema]:
        _VFS.handed[name := f"/quorate-node/{next(_VFS.numbers)}"] = self._file
        engine = apsw.Connection(name, apsw.SQLITE_OPEN_READWRITE, _VFS_NAME)
        for switch in (
            apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER,
            apsw.SQLITE_DBCONFIG_ENABLE_FKEY,
            apsw.SQLITE_DBCONFIG_TRUSTED_SCHEMA,
        ):
            engine.config(switch, 0)
        engine.limit(apsw.SQLITE_LIMIT_LENGTH, _VALUE_BYTES_MAX)
        engine.drop_modules(None)
        if self._file.head.format > 1:
            from quorate.node.server.sql import functions

            functions.install(engine, self._file.spend)
        engine.set_progress_handler(self._file.spend, _STEP_COUNT)
        engine.execute(
            "PRAGMA cell_size_check = ON; PRAGMA journal_mode = MEMORY; PRAGMA temp_store = MEMORY;"
            "PRAGMA synchronous = OFF; PRAGMA ignore_check_constraints = ON"
        ).fetchall()
        return engine, Schema(engine)

    def maybe_add(self, written: messages.Written) -> bool:
        """Replay a transaction. If that fails, leave the batch as it was."""
        assert self._opened is not None, "the batch has begun"
        (engine, schema), file, is_added = self._opened, self._file, False
        file.work_max = file.work + _TRANSACTION_WORK_MAX
        engine.execute("SAVEPOINT one")
        try:
            rows = ROW_LOGS.decode(written.rows)
            if (not rows or written.schema == file.head.schema) and not file.spend(len(rows)):
                replay(engine, schema, rows)
                is_added = not written.checks_references or broken_reference(engine, schema, rows) is None
                is_added &= not any(conflicts_of(engine, schema, rows))
        except StorageError:
            raise
        except Exception:  # noqa: BLE001  (the client gets the same error, or has what the node lacks)
            is_added = False
        file.work_max = file.work + _TRANSACTION_WORK_MAX
        engine.execute("RELEASE one" if is_added else "ROLLBACK TO one; RELEASE one")
        return is_added

    def finish(self, tag: bytes) -> Changes:
        """Return the changes of the batch."""
        assert self._opened is not None, "the batch has begun"
        self._opened[0].execute("COMMIT")
        self._file.changes.tag = tag
        return self._file.changes

    def close(self) -> None:
        """Free the engine. The next batch opens another one."""
        opened, self._opened = self._opened, None
        if opened is not None:
            with contextlib.suppress(apsw.Error):
                opened[0].close(force=True)
