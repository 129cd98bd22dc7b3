"""Finds the points of plain functions: statements, commits, calls of the client, mail, and calls of stand-ins.

The methods that do these things are wrapped, not the code that calls them, so every module of a project has points.
"""

import asyncio
import contextlib
import functools
import os
import pkgutil
import sys
import traceback
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, Final, Literal, Protocol, TypeVar

from quorate.api.blocking.bridge import Loop
from quorate.base.common.sql_errors import CommitUnknown
from quorate.client import RemoteExecutor
from quorate.kernel.errors import TimedOut, UsageError
from quorate.races.orders import Access
from quorate.races.simulated_node import has_embedded_tables, keys_of_command
from quorate.races.statement_texts import command_text, with_parameters
from quorate.races.statements import Reading, Tables
from quorate.sim.own_code import is_own_code
from quorate.sim.running import running_incarnation

T = TypeVar("T")

# Queues, locks, workflows and all other services count as one thing. A command without keys may use every key.
SERVICES: Final = "services"
ALL_KEYS: Final = "all keys"
# What these modules ask of the client is part of a statement, or is no business of the application.
_PLUMBING: Final = (
    "quorate.sql.databases",
    "quorate.sql.concurrent",
    "quorate.sql.typed",
    "quorate.django.locations",
    "quorate.django.tasks.runner",
)
# These packages only pass a statement or a call on, so the line that has made it is further out.
_CARRIERS: Final = tuple(
    f"{name}."
    for name in (
        *("quorate", "psycopg", "psycopg2", "psycopg_pool", "sqlalchemy", "sqlmodel", "asgiref"),
        *("redis", "valkey", "django_redis", "celery", "django_tasks", "django.tasks"),
        *("django.db", "django.core", "django.utils", "django.shortcuts", "django.dispatch", "django.template"),
        "django.test.utils",
    )
)
_LOCK_COMMANDS: Final = (b"QUORATE.TAKE", b"QUORATE.RENEW", b"QUORATE.RELEASE", b"QUORATE.ATEND")
_FOREIGN: Final = "uses a connection or an object of a client that another process has opened; open it in the request"


@dataclass
class Point:
    """One thing that a plain function does to shared state."""

    kind: Literal["statement", "call", "outside", "start", "end"]
    text: str
    access: Access = field(default_factory=Access)
    # The innermost line of the application, and the line that has made it, which may be in an installed package.
    place: str = ""
    line: str = ""
    # What it does, such as "select" or "update", and to which tables or keys.
    verb: str = ""
    subjects: set[str] = field(default_factory=set)
    # Its text with all its parameters or arguments, if those are known.
    bound_text: str = ""
    # For a statement: its access without the end of its transaction, and whether that is still open after it.
    own_access: Access = field(default_factory=Access)
    is_in_transaction: bool = False
    is_serializable: bool = False
    # For a write: whether it first reads rows that it does not lock, in a subquery, a function or a trigger.
    has_check: bool = False
    # For a write: whether it has found no row to change.
    is_void: bool = False
    # For a query to a real server: whether it has returned a row.
    has_rows: bool = False
    # For an end: whether the request or task has raised, and the status of its response.
    has_raised: bool = False
    status: int = 0
    # The tables, as (database, table), and the keys whose changes it has made visible.
    committed: set[tuple[str, str] | bytes] = field(default_factory=set)
    # Whether it writes in the transaction of a job or step.
    is_joined: bool = False
    # For a call of a mock: whether a `side_effect` gives the answer.
    is_scripted: bool = False
    # For a call of a mock that has no answer left: its subject.
    exhausted_mock: str = ""
    error: str = ""
    is_done: bool = False

    def lost_reply(self) -> Exception:
        """Return the error of a point that has happened, but whose reply is lost."""
        kinds: dict[str, type[Exception]] = {"statement": CommitUnknown, "call": TimedOut}
        return kinds.get(self.kind, TimeoutError)("the reply was lost")


class Watcher(Protocol):
    """The run that hears of the points."""

    def is_watching(self) -> bool:
        """Return whether the running process is one of the application."""

    def around(self, point: Point) -> contextlib.AbstractContextManager[None]:
        """Surround a point, in its thread. This may block, and raise the error of a fault."""

    def on_mail(self, message: Any) -> None:
        """Handle a message of Django that was sent."""

    def on_escape(self, what: str) -> None:
        """Handle that the code has done something that the proof cannot follow."""


@dataclass
class _Transaction:
    ending: Access = field(default_factory=Access)
    changed: set[tuple[str, str] | bytes] = field(default_factory=set)
    began_with_savepoint: bool = False


_current: Final[ContextVar[Point | None]] = ContextVar("point", default=None)


def current_point() -> Point | None:
    """Return the point within which the calling code runs, also on the loop of a client."""
    point = _current.get()
    return None if point is None or point.is_done else point


def without_points(function: Callable[..., T]) -> Callable[..., T]:
    """Return a function in whose calls no actor is chosen and no fault happens."""

    def call(*args: object, **options: object) -> T:
        with _within(Point("call", "")):
            return function(*args, **options)

    return call


def running_lines() -> Iterator[tuple[FrameType, int]]:
    """Yield the frames and their lines from the innermost on.

    SQLAlchemy runs each call of a coroutine in a greenlet, whose own stack ends before the application.
    """
    yield from traceback.walk_stack(sys._getframe(1))
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    if greenlet is not None and type(greenlet).__module__.startswith("sqlalchemy."):
        for frame, line in traceback.walk_stack(greenlet.parent.gr_frame):
            if frame.f_globals.get("__name__", "").startswith("asyncio."):  # the event loop has called the task
                break
            yield frame, line


def own_place() -> str:
    """Return the innermost line of the application that is running, or ""."""
    for frame, line in running_lines():
        if frame.f_globals.get("__name__") == "quorate.sim.scheduler":  # below it is the test that began the proof
            break
        if is_own_code(path := frame.f_code.co_filename):
            return _place(path, line)
    return ""


def _package_place() -> str:
    """Return the line of an installed package that makes a call, or "" if the application makes it."""
    for frame, line in running_lines():
        module = frame.f_globals.get("__name__", "")
        path = frame.f_code.co_filename
        if module == "quorate.sim.scheduler" or is_own_code(path):
            break
        if (
            module
            and not f"{module}.".startswith(_CARRIERS)
            and module.partition(".")[0] not in sys.stdlib_module_names
        ):
            folders = (frame.f_globals.get("__package__") or "").split(".")
            return f"{os.path.join(*folders, os.path.basename(path))}:{line}"
    return ""


def calling_line() -> str:
    """Return the line that makes the present call, in an installed package or in the application; or ""."""
    return _package_place() or own_place()


def _awaiting_place() -> str:
    """Return the line at which a coroutine waits, for the statement that a library runs for it in another thread."""
    place, process = "", running_incarnation()
    for task in [task for loop in (process.loops if process else ()) for task in asyncio.all_tasks(loop)]:
        waiting: Any = task.get_coro()
        while frame := getattr(waiting, "cr_frame", None):
            place = _place(path, frame.f_lineno) if is_own_code(path := frame.f_code.co_filename) else place
            waiting = waiting.cr_await
    return place


def _place(path: str, line: int) -> str:
    short = os.path.relpath(path)
    return f"{os.path.basename(path) if short.startswith('..') else short}:{line}"


def has_django() -> bool:
    """Return whether a Django project is loaded."""
    return "django.apps" in sys.modules and bool(sys.modules["django.apps"].apps.ready)


class Points(contextlib.ExitStack):
    """Reports points to `watcher` until it is closed."""

    def __init__(self) -> None:
        super().__init__()
        self.watcher: Watcher | None = None
        self.tables = Tables()
        self._transactions: dict[object, _Transaction] = {}
        if has_embedded_tables():
            self._follow_embedded_tables()
        for name in ("run", "run_direct"):
            self.wrap(Loop, name, self._call)
        for name in ("read", "write"):
            self.wrap(RemoteExecutor, name, functools.partial(self._command, name))
        for name in ("locmem", "smtp", "console", "dummy") if has_django() else ():
            self.wrap(
                pkgutil.resolve_name(f"django.core.mail.backends.{name}:EmailBackend"), "send_messages", self._mail
            )

    def _follow_embedded_tables(self) -> None:
        from quorate.sql import Database, dbapi

        self.wrap(dbapi.Cursor, "execute", self._execute)
        for name in ("executemany", "executescript"):
            self.wrap(dbapi.Cursor, name, lambda call, cursor, text, *_: self._execute(call, cursor, text, None))
        self.wrap(
            Database, "_run", lambda call, sql, text: call() if _is_joined(sql) else self._statement(call, sql, text)
        )
        self.wrap(Database, "close", self._close)
        self.wrap(Database, "_join", self._join)
        self.wrap(Database, "blobopen", self.escaping("opens a blob, whose reads and writes are not points"))

    def replace(self, owner: object, name: str, value: object) -> None:
        """Set an attribute until the end."""
        if name in vars(owner):
            self.callback(setattr, owner, name, vars(owner)[name])
        else:
            self.callback(delattr, owner, name)
        setattr(owner, name, value)

    def wrap(self, owner: object, name: str, hook: Callable[..., Any]) -> None:
        """In the processes of the application, pass each call of a function to a hook, with its arguments."""
        real = getattr(owner, name)

        @functools.wraps(real)
        def wrapper(*args: Any, **options: Any) -> Any:
            if self.watcher is None or not self.watcher.is_watching():
                return real(*args, **options)
            return hook(functools.partial(real, *args, **options), *args)

        self.replace(owner, name, wrapper)

    def escape(self, what: str) -> Exception:
        """Take the verdict from the proof, and return the error to raise."""
        what = f"{own_place() or 'the code'} {what}"
        if self.watcher is not None:
            self.watcher.on_escape(what)
        return UsageError(what)

    def escaping(self, what: str, is_safe: Callable[..., bool] = lambda *_: False) -> Callable[..., Any]:
        """Return a hook that refuses calls."""

        def hook(call: Callable[[], T], *args: object) -> T:
            if not is_safe(*args):
                raise self.escape(what)
            return call()

        return hook

    def visit(self, point: Point, call: Callable[[], T]) -> T:
        """Make a call as a point, unless it is part of another one."""
        if current_point() or self.watcher is None or not self.watcher.is_watching():
            return call()
        point.place = own_place() or _awaiting_place()
        point.line = _package_place() or point.place
        with _within(point), self.watcher.around(point):
            try:
                return call()
            except Exception as error:
                point.error = "" if isinstance(error, StopAsyncIteration) else type(error).__name__
                raise

    def account(self, point: Point, read: Reading, ending: Access, *, has_snapshot: bool, has_level: bool) -> None:
        """Add the accesses of a statement to its point and to the end of its transaction; see `Tables.accesses`."""
        now, later = self.tables.accesses(read, has_snapshot=has_snapshot, has_level=has_level)
        point.own_access = now
        point.access.add(now)
        ending.add(later)

    def end_work(self, tx: Any, point: Point) -> None:
        """Visit the end of a job or step, at which its transaction commits."""
        if tx is not None:
            point.access.writes |= {SERVICES, ALL_KEYS}
        for participant in tx.participants.values() if tx else ():
            if (sql := getattr(participant, "connection", None)) and (own := self._transactions.pop(sql._file, None)):
                point.access.add(own.ending)
                point.committed |= own.changed
        self.visit(point, bool)

    def _check_own(self, loop: Any) -> None:
        if getattr(loop._loop, "incarnation", None) is not running_incarnation():
            raise self.escape(_FOREIGN)

    def _execute(self, call: Callable[[], T], cursor: Any, text: str, values: object = (), *_: object) -> T:
        from quorate.sql import Database

        if not isinstance(cursor.connection, Database) or not isinstance(text, str):
            return call()
        if current_point():
            return call()
        rules = cursor.connection._lexical_rules
        reading = Reading.of(text, values, rules)

        def run() -> T:
            result = call()
            if reading.verb == "insert" and cursor.connection._driver and cursor._next_row is not None:
                rest = list(cursor._rows)
                cursor._rows = iter(rest)
                self.tables.learn_ids(reading, [cursor._next_row, *rest])
            return result

        bound_text = "" if values is None else with_parameters(text, values, rules)
        return self._statement(run, cursor.connection, text, reading, bound_text)

    def _close(self, call: Callable[[], T], sql: Any) -> T:
        if sql._refusal is None and sql._file in self._transactions and not _is_joined(sql):
            return self._statement(call, sql, "ROLLBACK")
        return call()

    def _join(self, call: Callable[[], T], sql: Any, _step: object) -> T:
        self._transactions.setdefault(sql._file, _Transaction()).ending.writes.add(SERVICES)
        reading = Reading("select", set()) if sql._driver else Reading("begin", {"immediate"})
        return self._statement(call, sql, "adds a job or a run to its transaction", reading)

    def _statement(
        self, call: Callable[[], T], sql: Any, text: str, reading: Reading | None = None, bound_text: str = ""
    ) -> T:
        if current_point() or sql._refusal is not None:
            return call()
        self._check_own(sql._file.session.runner)
        read = self.tables.with_functions(reading or Reading.of(text))
        driver, is_joined = sql._driver, _is_joined(sql)
        own = self._transactions.setdefault(sql._file, _Transaction())
        own.began_with_savepoint |= read.verb == "savepoint" and not sql.in_transaction
        level = driver and (driver.tx or driver).level
        may_begin = read.verb != "select" and (sql.isolation_level is not None or read.tree is None or not level)
        has_snapshot = level != "read committed" and (sql.in_transaction or is_joined or may_begin)
        subjects = {read.target} if read.target else self.tables.of(read)
        point = Point("statement", text, verb=read.verb, subjects=subjects, bound_text=bound_text)
        point.is_serializable = level == "serializable" and sql.in_transaction
        is_end = read.verb in ("commit", "rollback", "release")
        is_idle = is_end and not (own.ending.writes or own.ending.reads)
        if read.is_local or is_idle or (read.verb == "release" and not own.began_with_savepoint):
            with _within(point):
                return call()

        def run() -> T:
            self.account(point, read, own.ending, has_snapshot=has_snapshot, has_level=bool(level))
            has_failed = True
            try:
                result, has_failed = call(), False
                row_count = getattr(result, "_rowcount", 1)
                if read.target and (row_count or getattr(result, "_next_row", None)):
                    own.changed.add((sql.name, read.target))
                    point.is_joined = is_joined
                return result
            finally:
                has_ended = not is_joined and (sql._refusal is not None or not sql.in_transaction)
                point.is_in_transaction = not has_ended
                self.account(point, read, own.ending, has_snapshot=has_snapshot, has_level=bool(level))
                if has_ended or has_failed or is_end:
                    point.access.add(own.ending)
                if has_ended:
                    self._transactions.pop(sql._file, None)
                    point.committed = set() if has_failed or read.verb == "rollback" else own.changed

        return self.visit(point, run)

    def _call(self, call: Callable[[], T], loop: Loop, work: Any) -> T:
        self._check_own(loop)
        modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(sys._getframe()))
        caller = next((one for one in modules if not one.startswith((__name__, "quorate.api"))), "")
        name = getattr(work, "__qualname__", "the next item")
        if caller.startswith(_PLUMBING) or name == "SyncDatabase._enter" or loop.is_current:
            return call()
        point = Point("call", name)

        def run() -> T:
            try:
                return call()
            finally:
                if not point.verb:  # a background task may have sent its command
                    point.access.writes.add(SERVICES)

        return self.visit(point, run)

    def _command(self, verb: str, call: Callable[[], T], _executor: object, args: list[bytes], *_: object) -> T:
        point = current_point()
        if point is None or point.kind != "call":
            return call()
        named = keys_of_command(args)
        keys = [key for key in named if not key.startswith(b"quorate:") and not args[0].startswith(_LOCK_COMMANDS)]
        names = [key.decode(errors="backslashreplace") for key in keys]
        (point.access.reads if verb == "read" else point.access.writes).update(f"key {name}" for name in names)
        is_wide = not named or any(word in args[0].upper() for word in (b"SCAN", b"EXEC", b"EVAL", b"FCALL", b"SORT"))
        (point.access.writes if is_wide else point.access.reads).add(ALL_KEYS)
        if is_wide or len(keys) < len(named):
            point.access.writes.add(SERVICES)
        if keys:
            point.text = " ".join([args[0].decode().removeprefix("QUORATE."), *dict.fromkeys(names)])
        point.verb = "write" if point.verb == "write" else verb
        point.bound_text += f"{command_text(args)} "
        point.subjects.update(names)
        point.committed.update(keys if verb == "write" else ())
        return call()

    def _mail(self, _call: object, _backend: object, messages: list[Any]) -> int:
        assert self.watcher is not None, "it is watching"
        sent = [message for message in messages if message.recipients()]
        for message in sent:
            point = Point("outside", f"mail to {', '.join(message.recipients())}: {message.subject}", verb="mail")
            self.visit(point, functools.partial(self.watcher.on_mail, message))
        return len(sent)


@contextlib.contextmanager
def _within(point: Point) -> Iterator[None]:
    token = _current.set(point)
    try:
        yield
    finally:
        point.is_done = True
        _current.reset(token)


def _is_joined(sql: Any) -> bool:
    return hasattr(sql, "_owner") or hasattr(sql, "finish_rows")
