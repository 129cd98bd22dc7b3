"""SQLite databases below the mount.

SQLite does its own I/O, so the simulated file is an empty placeholder for a temporary one. The model is what SQLite
promises with `synchronous=FULL`: a commit takes one sync and survives everything but the loss of the disk, and a crash
rolls open transactions back. A connection waits for the locks of others in simulated time.
"""

import contextlib
import os
import shutil
import sqlite3
import tempfile
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.sim.failures import Unsimulated
from quorate.sim.foreign.files import Place, translated
from quorate.sim.foreign.hosted import Replacements, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.running import outside, refusal, running_incarnation
from quorate.sim.threads import never

BUSY_PAUSE_S: Final = 0.01
STALE: Final = (
    "this SQLite connection belongs to a process that has ended, but a global has kept it: "
    "create the connection, pool or engine when the program starts, not at import"
)

# The real directory of each simulated file; it is removed when that file is freed.
_directories: Final[weakref.WeakKeyDictionary[object, str]] = weakref.WeakKeyDictionary()


class _Cursor(sqlite3.Cursor):
    connection: "_Connection"

    def execute(self, *args: Any) -> Any:
        return self.connection.perform(partial(super().execute, *args))

    def executemany(self, sql: str, rows: Any, /) -> Any:
        return self.connection.perform(partial(super().executemany, sql, list(rows)))


class _Connection(sqlite3.Connection):
    incarnation: HostProcess
    cursors: weakref.WeakSet[sqlite3.Cursor]
    timeout_s: float
    synced_change_count = 0

    def perform(self, statement: Callable[[], Any]) -> Any:
        """Run a statement; repeat it while the database is locked, and sync if it has committed changes."""
        incarnation, host = self.incarnation, self.incarnation.host
        deadline = incarnation.loop.time() + self.timeout_s
        while True:
            try:
                result = statement()
                break
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY or incarnation.loop.time() >= deadline:
                    raise
            incarnation.threads.block(never, BUSY_PAUSE_S)
        if not self.in_transaction and self.total_changes != self.synced_change_count:
            self.synced_change_count = self.total_changes
            incarnation.stall(host.disk.sync_delay(host.world.now))
        return result

    def cursor(self, factory: Any = _Cursor) -> Any:
        if not self.incarnation.is_alive and (caller := running_incarnation()) is not None and caller.is_alive:
            raise refusal(Unsimulated(STALE))
        cursor = super().cursor(factory)
        self.cursors.add(cursor)
        return cursor

    def execute(self, *args: Any) -> Any:
        return self.cursor().execute(*args)

    def executemany(self, *args: Any) -> Any:
        return self.cursor().executemany(*args)

    def commit(self) -> None:
        self.perform(super().commit)

    def __exit__(self, *error: object) -> Any:
        try:
            if error[0] is None:
                self.commit()
        finally:
            self.rollback()


def _close(reference: "weakref.ref[_Connection]") -> None:
    """Release the locks of a dead process. An open cursor would keep them."""
    if (connection := reference()) is not None:
        with contextlib.suppress(sqlite3.ProgrammingError):
            for cursor in list(connection.cursors):
                cursor.close()
            connection.close()


def _real_path(place: Place) -> str:
    if place.inode not in _directories:
        place.open(os.O_RDWR | os.O_CREAT).close()
        translated(place.host.disk.sync_names)
        with outside():
            directory = _directories[place.inode] = tempfile.mkdtemp(prefix="quorate-sqlite-")
            weakref.finalize(place.inode, shutil.rmtree, directory, ignore_errors=True)
    return os.path.join(_directories[place.inode], "database")


_OPTIONS = ("detect_types", "isolation_level", "check_same_thread", "factory", "cached_statements", "uri")


def _connect_of(real: Any) -> Callable[..., Any]:
    def connect(incarnation: HostProcess, database: Any, timeout: float = 5.0, *args: Any, **options: Any) -> Any:
        name, place = os.fsdecode(database), Place.of(database)
        is_private = not name or any(word in name for word in (":memory:", "mode=memory", "mode=ro"))
        # Python 3.13 deprecates positional arguments here, and 3.15 refuses them.
        options |= dict(zip(_OPTIONS, args, strict=False))
        if place is None and (is_private or incarnation.host.number == 0):
            return real(database, timeout=timeout, **options)
        if place is None or "factory" in options or (place.inode is not None and place.inode.cache):
            mount = incarnation.host.world.mount
            rule = f"use :memory:, or a path below {mount} that only SQLite writes, without a connection factory"
            raise refusal(Unsimulated(f"the SQLite database {name!r} cannot be simulated: {rule}"))
        # A crash closes the connection from the scheduler's thread.
        options |= {"factory": _Connection, "check_same_thread": False}
        connection = real(_real_path(place), timeout=0, **options)
        connection.incarnation, connection.timeout_s, connection.cursors = incarnation, timeout, weakref.WeakSet()
        incarnation.on_end.append(partial(_close, weakref.ref(connection)))
        connection.execute("PRAGMA synchronous = OFF")
        return connection

    return on_host(connect)(real)


def replacements() -> Replacements:
    """Yield `sqlite3.connect`."""
    yield sqlite3, "connect", _connect_of
