"""Notes what each action of a test reads and writes, while the suite runs as usual."""

import contextlib
import functools
import inspect
import itertools
import sys
import time
import traceback
from collections import Counter, deque
from collections.abc import Collection, Iterator, Sequence
from types import CodeType
from typing import Any, Final, NamedTuple

from quorate.races.finder.actions import COOKIE, TASK, Action, Listener, Position
from quorate.races.finder.cached_rows import reads_in
from quorate.races.finder.clients import watch_clients, without_ids, wrap
from quorate.races.finder.database_statements import watch_database_statements
from quorate.races.finder.databases import why_not_copied, why_not_postgresql
from quorate.races.finder.lazy_imports import keep_imports_lazy
from quorate.races.finder.ninja_client import watch_ninja
from quorate.races.finder.prediction import predict
from quorate.races.finder.schema import UserTable, read_tables, rows_of, user_tables
from quorate.races.finder.steps import ANY_TABLE, Rows, Shape, Step, comparable, shape_of
from quorate.races.finder.surroundings import schema_digests, setting_digests
from quorate.races.finder.targets import CACHE, RecordedTest, Recording
from quorate.races.finder.tasks import watch_tasks
from quorate.races.finder.users import read_of, user_table
from quorate.races.finder.views import DirectViews
from quorate.races.native_clients import watch_native_clients
from quorate.races.patching import when_imported
from quorate.races.points import calling_line, has_django, own_place, running_lines
from quorate.races.shared_sessions import sessions
from quorate.sim.own_code import is_own_code

_EFFECT_EVENTS: Final = ("subprocess.Popen", "os.system", "http.client.send", "smtplib.send")
# This many rows of a query tell its witnesses apart, and this many functions name an operation.
_ROW_COUNT_MAX: Final = 10
_FUNCTION_COUNT_MAX: Final = 2
_CACHE_READS: Final = ("get", "has", "has_key")
_CACHE_WRITES: Final = ("set", "delete", "touch")
_CACHE_UPDATES: Final = ("add", "incr", "inc", "dec")
# The beginnings of the names of the client's coroutines that may give a worker something to do.
_STARTS_OF_WORK: Final = tuple(
    f"quorate.services.{name}"
    for name in ("queues", "workflows", "streams", "methods.ServiceMethods.start", "methods.ServiceMethods.signal")
)
# The same for an application that awaits the client, and so does not pass through its loop.
_AWAITED_STARTS: Final = (
    ("quorate.services.queues.queue", "Queue", ("put", "put_many")),
    ("quorate.workers.declared", "AppQueue", ("put", "put_many")),
    ("quorate.services.streams.stream", "Stream", ("append", "append_many")),
    ("quorate.workers.declared", "AppStream", ("append", "append_many")),
    ("quorate.services.workflows.runs", "Run", ("signal",)),
    ("quorate.services.methods", "ServiceMethods", ("start", "signal_with_start")),
)
# The compiled functions of extensions compute values.
_HIDDEN_CODE: Final = """
SELECT 'trigger', relname::text FROM pg_class c WHERE relkind != 'v' AND c.oid >= 16384
    AND (relhasrules OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal))
UNION SELECT 'view', relname::text FROM pg_class WHERE relkind = 'v' AND oid >= 16384
UNION SELECT 'function', proname::text FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    WHERE p.oid >= 16384 AND provolatile != 'i' AND lanname NOT IN ('c', 'internal')"""


class _HiddenCode(NamedTuple):
    """The names behind which a database does more than a statement shows."""

    triggered_tables: set[str]
    views: set[str]
    functions: set[str]

    @classmethod
    def of(cls, connection: Any) -> "_HiddenCode":
        """Ask the driver's own connection, so that a test which counts queries does not notice."""
        rows = rows_of(connection, _HIDDEN_CODE)
        kinds = ("trigger", "view", "function")
        return cls(*({name.lower() for own, name in rows if own == kind} for kind in kinds))

    def add_to(self, step: Step, shape: Shape) -> None:
        """Widen a step by what these names may do."""
        if any(rows.table in self.views for rows in step.reads):
            step.reads.append(Rows(ANY_TABLE))
        if step.write and step.write.table in self.triggered_tables | self.views:
            step.is_opaque = True
        if not self.functions.isdisjoint(shape.calls):
            step.is_opaque = True
            step.reads.append(Rows(ANY_TABLE))
            step.write = step.write or Rows(ANY_TABLE)


class Recorder(Listener):
    """See the module. Creating it installs the hooks. `databases` are those of `Options`."""

    def __init__(self, databases: Collection[str] = ()) -> None:
        super().__init__()
        self._databases = list(databases)
        self._recordings: list[Recording] = []
        self._current: Recording | None = None
        self._has_outside_effect = False
        self._imported: list[str] = []
        self._is_in_step = False
        # The functions that were running when the present action began, and the number of modules then.
        self._outer_code: set[CodeType] = set()
        self._module_count = 0
        # By the name of a database. Each is read at its first use after a change of a schema.
        self._hidden_code: dict[object, _HiddenCode] = {}
        self._schema_digests: dict[object, dict[str, str]] = {}
        self._user_tables: dict[object, list[UserTable]] = {}
        # For each connection: how many transactions the actions have ended, and how many blocks of `atomic` are open.
        self._ended_counts: Counter[object] = Counter()
        self._depths: Counter[object] = Counter()
        self._session_end_count = 0
        # By the key of each session that the present action has not used yet: what it had at the start of that action.
        self._cached_reads: dict[int, list[Step]] = {}
        self._views = DirectViews(self)
        watch_clients(self)
        watch_ninja(self)
        watch_tasks(self)
        keep_imports_lazy()
        watch_database_statements(self._note_database)
        watch_native_clients(lambda package: self._on_outside_effect(f"uses the network through {package}"))
        sys.addaudithook(self._on_audit)
        installers = {
            "httpx": self._watch_httpx,
            "unittest.mock": lambda module: self._watch_sending(module.CallableMixin, "__call__"),
            "django.core.mail.message": lambda module: self._watch_sending(module.EmailMessage, "send"),
            "django.db.backends.utils": self._watch_django,
            "django.db.transaction": self._watch_atomic,
            "sqlalchemy": self._watch_sqlalchemy,
            "sqlalchemy.orm": self._watch_sessions,
            "django.core.cache.backends.locmem": lambda module: self._watch_cache(module.LocMemCache),
            "cachelib": lambda module: self._watch_cache(module.SimpleCache),
            "redis.client": self._watch_redis,
            "valkey.client": self._watch_redis,
            "quorate.api.blocking.bridge": lambda module: self._watch_calls(module.Loop, "run", "run_direct"),
            "quorate.services.tickets.sources": lambda module: self._watch_starts(module.Outbox, "add"),
            "quorate.sql.databases.connection": lambda module: self._watch_starts(module.Database, "_join"),
        }
        for name, install in installers.items():
            when_imported(name, install)
        for name, kind, methods in _AWAITED_STARTS:
            when_imported(name, functools.partial(self._watch_awaited_starts, kind, methods))

    def end_test(self, test: str, file: str) -> RecordedTest:
        """Return what a test and its fixtures have done, and begin again."""
        self._views.end_test()
        self.restart_numbers()
        recorded = predict(test, self._recordings)
        recorded.modules = self._imported
        recorded.file = file
        self._recordings = []
        self._imported = []
        self._has_outside_effect = False
        return recorded

    @contextlib.contextmanager
    def watch(self, position: Position, action: Action) -> Iterator[None]:
        """See `Listener`."""
        recording = Recording(position, action.method, without_ids(action.path))
        recording.message = action.message
        recording.has_cookies = any(name.startswith(COOKIE) for name in action.credentials)
        has_header = not all(name.startswith(COOKIE) for name in action.credentials)
        recording.has_token = has_header or bool(action.handed_rows)
        recording.login = "".join([*action.credentials.values(), *(str(row.pk) for row in action.handed_rows)])
        if self._has_outside_effect:
            recording.obstacle = "an earlier request of the test uses the network or a child process; mock that call"
        if has_django():
            from quorate.django import internals

            wrappers = sys.modules["django.db"].connections.all(initialized_only=True)
            recording.is_flushed = not any(map(internals.is_in_test_case, wrappers))
            recording.settings = setting_digests()
            recording.users = user_table()
        self._recordings.append(recording)
        self._current = recording
        self._depths.clear()
        for row in action.handed_rows:
            self._add(read_of(row))
        self._cached_reads = {session.hash_key: reads_in(session) for session in sessions()}
        self._outer_code = {frame.f_code for frame, _ in traceback.walk_stack(sys._getframe())}
        self._module_count = len(sys.modules)
        try:
            yield
        finally:
            self._current = None
            if len(sys.modules) > self._module_count:
                self._imported += list(sys.modules)[self._module_count :]

    def on_route(self, pattern: str) -> None:
        """See `Listener`."""
        if self._current is not None:
            self._current.route = pattern

    def on_view(self, view: object) -> None:
        """See `Listener`."""
        if self._current is not None:
            owner = getattr(view, "view_class", None) or getattr(view, "cls", view)
            self._current.view = f"{getattr(owner, '__module__', '')}.{getattr(owner, '__qualname__', '')}"

    def on_status(self, status: int) -> None:
        """See `Listener`."""
        if self._current is not None:
            self._current.status = status

    def on_no_view(self) -> None:
        """See `Listener`."""
        if self._current is not None:
            self._recordings.pop()

    def on_inner(self, action: Action) -> None:
        """See `Listener`. In the search, a task runs beside its request, whatever the suite does with it."""
        if action.method == TASK:
            self._add(Step(calling_line(), f"enqueue {action.path}", is_opaque=True, is_deferred=True))

    def _add(self, step: Step) -> None:
        if self._current is not None:
            # In a task of a library, or in another thread, the code that has caused a statement is not on the stack.
            step.line = step.line or self._current.name
            step.time_s = time.time()
            if step.write or step.is_opaque:
                step.functions = self._own_functions()
            self._current.steps.append(step)

    def _own_functions(self) -> str:
        """Return `Operation.functions`. Middleware, decorators and `save` are the same for many operations."""
        stack = [frame.f_code for frame, _ in running_lines()]
        own = [code for code in stack if code not in self._outer_code and is_own_code(code.co_filename)]
        telling = [code for code in own if code.co_name not in ("__call__", "save") and "<" not in code.co_qualname]
        names = dict.fromkeys(code.co_qualname.rpartition("<locals>.")[2] for code in telling or own[:1])
        return " > ".join(reversed(list(names)[:_FUNCTION_COUNT_MAX]))

    # -- outside effects --------

    def _on_outside_effect(self, what: str) -> None:
        """Such a request is not even begun again, because the threads of its library may not survive a fork."""
        if self._current is not None and not self._is_importing():
            self._has_outside_effect = True
            self._current.obstacle = f"the request {what}; mock that call{(place := own_place()) and f' at {place}'}"

    def _is_importing(self) -> bool:
        """The first request imports the views. The search does that once, ahead of its runs."""
        specs = [getattr(module, "__spec__", None) for module in list(sys.modules.values())[self._module_count :]]
        return any(getattr(spec, "_initializing", False) for spec in specs)

    def _on_audit(self, event: str, _args: object) -> None:
        """A plain socket does not count, because it may lead to Quorate or Redis."""
        if event in _EFFECT_EVENTS:
            self._on_outside_effect("uses the network or a child process")

    def _watch_httpx(self, httpx: Any) -> None:
        def send(real: Any, *args: object, **options: object) -> Any:
            self._has_outside_effect |= self._current is not None  # unless a mock answers, which the search tells
            return real(*args, **options)

        wrap(httpx.HTTPTransport, "handle_request", send)
        wrap(httpx.AsyncHTTPTransport, "handle_async_request", send)

    def _watch_sending(self, kind: type, name: str) -> None:
        def send(real: Any, /, *args: object, **options: object) -> Any:
            if self._current is not None:
                self._current.has_sent = True
            return real(*args, **options)

        wrap(kind, name, send)

    # -- statements --------

    def _watch_django(self, module: Any) -> None:
        def execute(real: Any, cursor: Any, sql: object, parameters: Any, *args: object, is_many: bool = False) -> Any:
            with self._within_step():
                result = real(cursor, sql, parameters, *args)
            wrapper = cursor.db
            if step := self._statement(cursor.cursor, wrapper.alias, sql, parameters, is_many=is_many):
                self._set_obstacle("" if hasattr(wrapper, "_join") else why_not_postgresql(wrapper.vendor))
                if wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join"):
                    self._note_schema(step, wrapper.alias, wrapper.connection)
                if self._current is not None and hasattr(wrapper, "_join"):  # the embedded tables
                    self._current.can_be_undone = False
                if self._depths[wrapper.alias]:
                    step.transaction = (wrapper.alias, self._ended_counts[wrapper.alias])
            return result

        wrap(module.CursorWrapper, "_execute", execute)
        wrap(module.CursorWrapper, "_executemany", functools.partial(execute, is_many=True))

    def _watch_atomic(self, module: Any) -> None:
        """A test case has a transaction of its own, so only the blocks that an action opens count."""

        def enter(real: Any, block: Any) -> None:
            with self._within_step():
                real(block)
            self._depths[block.using or "default"] += 1

        def leave(real: Any, block: Any, *error: object) -> Any:
            alias = block.using or "default"
            self._depths[alias] -= 1
            if self._depths[alias] == 0:
                self._ended_counts[alias] += 1
            with self._within_step():
                return real(block, *error)

        def on_commit(real: Any, *args: object, **options: object) -> None:
            if self._current is not None:  # a test case never calls the function
                self._add(Step(calling_line(), "on_commit", is_opaque=True, is_deferred=True))
            real(*args, **options)

        wrap(module.Atomic, "__enter__", enter)
        wrap(module.Atomic, "__exit__", leave)
        when_imported(
            "django.db.backends.base.base", lambda base: wrap(base.BaseDatabaseWrapper, "on_commit", on_commit)
        )

    def _watch_sqlalchemy(self, sqlalchemy: Any) -> None:
        def executed(connection: Any, cursor: Any, sql: str, parameters: Any, _context: object, is_many: bool) -> None:  # noqa: FBT001
            url = connection.engine.url
            if step := self._statement(cursor, url, sql, parameters, is_many=is_many):
                self._set_obstacle(obstacle := why_not_copied(connection.dialect, url.database, self._databases))
                if not obstacle:
                    self._note_schema(step, url, connection.connection.dbapi_connection)
                if not getattr(connection.connection.dbapi_connection, "autocommit", False):
                    step.transaction = (id(connection), self._ended_counts[url], self._session_end_count)

        def end(connection: Any) -> None:
            self._ended_counts[connection.engine.url] += 1

        listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
        listen("after_cursor_execute", executed)
        listen("commit", end)
        listen("rollback", end)

    def _watch_sessions(self, orm: Any) -> None:
        """The session of a test hides reads in its identity map, and commits in the transaction of the test."""

        def use(session: Any, *_: object) -> None:
            if self._current is not None:
                self._current.steps[:0] = self._cached_reads.pop(session.hash_key, [])

        def end(_session: object) -> None:
            self._session_end_count += 1

        listen = functools.partial(sys.modules["sqlalchemy"].event.listen, orm.Session)
        listen("before_flush", use)
        listen("do_orm_execute", lambda execution: use(execution.session))
        listen("after_commit", end)
        listen("after_rollback", end)

    def _note_schema(self, step: Step, database: object, connection: Any) -> None:
        if database not in self._schema_digests:
            self._schema_digests[database] = schema_digests(functools.partial(rows_of, connection))
        if self._current is not None:
            digests = self._schema_digests[database]
            hides_tables = step.is_opaque or ANY_TABLE in step.tables
            self._current.schemas.update(digests[table] for table in step.tables & digests.keys())
            self._current.surroundings.update(digests.values() if hides_tables else [digests[""]])
            if self._current.login and self._current.users is None:
                if database not in self._user_tables:
                    self._user_tables[database] = user_tables(read_tables(functools.partial(rows_of, connection)))
                self._current.users = next(iter(self._user_tables[database]), None)

    def _note_database(self, verb: str, name: str) -> str:
        """A database that the suite creates is one for tests, whatever its name."""
        if verb == "create":
            self._databases.append(name)
        return name

    def _set_obstacle(self, obstacle: str) -> None:
        if self._current is not None and obstacle:
            self._current.obstacle = obstacle

    def _statement(self, cursor: Any, database: object, sql: object, parameters: Any, *, is_many: bool) -> Step | None:
        """Add a statement that has succeeded to the present action, and return its step if it has one."""
        text = sql if isinstance(sql, str) else str(sql)
        if text.lstrip()[:6].lower().startswith(("create", "alter", "drop")):
            self._hidden_code.clear()
            self._schema_digests.clear()
            self._user_tables.clear()
        if self._current is None:
            return None
        shape = shape_of(text, has_parameters=parameters is not None)
        if shape.is_local:
            return None
        step = shape.step(calling_line(), None if is_many else parameters)
        if step.verb == "update":
            step.saved_by = _caller_of_save()
        if _is_of_psycopg(cursor):
            _look_at_result(step, cursor)
            if database not in self._hidden_code:
                self._hidden_code[database] = _HiddenCode.of(cursor.connection)
            self._hidden_code[database].add_to(step, shape)
            step.is_read_committed = step.verb in ("update", "delete") and _is_read_committed(cursor.connection)
        else:
            # SQLAlchemy's adapters of asynchronous drivers have fetched the whole result.
            if isinstance(fetched := getattr(cursor, "_rows", None), list | deque):
                _note_result(step, cursor, list(itertools.islice(fetched, _ROW_COUNT_MAX)))
            if step.write or (shape.calls and not step.reads):  # it may run a trigger or a stored function
                step.is_opaque = True
        self._add(step)
        return step

    # -- other shared state --------

    @contextlib.contextmanager
    def _within_step(self) -> Iterator[None]:
        """Ignore the calls of a client that are part of a statement or of another call."""
        was_in_step, self._is_in_step = self._is_in_step, True
        try:
            yield
        finally:
            self._is_in_step = was_in_step

    def _watch_cache(self, kind: type) -> None:
        def use(name: str, real: Any, cache: object, *args: object, **options: object) -> Any:
            if self._current is not None:
                key = comparable(args[0] if args else options.get("key"))
                rows = Rows(CACHE, {"key": frozenset([key])} if key else {})
                reads = [] if name in _CACHE_WRITES else [rows]
                self._add(Step(calling_line(), f"cache.{name}", reads, None if name in _CACHE_READS else rows))
            return real(cache, *args, **options)

        for name in (*_CACHE_READS, *_CACHE_WRITES, *_CACHE_UPDATES):
            if hasattr(kind, name):
                wrap(kind, name, functools.partial(use, name))

    def _watch_redis(self, module: Any) -> None:
        self._watch_calls(getattr(module, "Valkey", None) or module.Redis, "execute_command")
        self._watch_calls(module.Pipeline, "execute")

    def _watch_calls(self, kind: type, *names: str) -> None:
        def call(real: Any, *args: object, **options: object) -> Any:
            if self._current is not None and not self._is_in_step:
                self._add(Step(calling_line(), "call", is_opaque=True, is_deferred=any(map(_may_start_work, args))))
            return real(*args, **options)

        for name in names:
            wrap(kind, name, call)

    def _watch_starts(self, kind: type, name: str) -> None:
        """A job, a run or an event that commits with a transaction has no statement that the frameworks report."""

        def start(real: Any, *args: object, **options: object) -> Any:
            if self._current is not None:
                self._add(Step(calling_line(), "start", is_opaque=True, is_deferred=True))
            return real(*args, **options)

        wrap(kind, name, start)

    def _watch_awaited_starts(self, kind: str, methods: tuple[str, ...], module: Any) -> None:
        def start(real: Any, /, *args: object, **options: object) -> Any:
            if self._current is not None and (line := calling_line()):  # the client's own thread has no such line
                self._add(Step(line, "start", is_opaque=True, is_deferred=True))
            return real(*args, **options)

        for name in methods:
            wrap(getattr(module, kind), name, start)


def _may_start_work(argument: object) -> bool:
    if not inspect.iscoroutine(argument) or argument.cr_frame is None:
        return False
    return f"{argument.cr_frame.f_globals.get('__name__')}.{argument.__qualname__}".startswith(_STARTS_OF_WORK)


def _caller_of_save() -> str:
    """Return the line that calls the innermost method `save`, or "".

    If a model overrides that method, as Django's user does, all views update it through one line and with all its
    columns. If they also load it through one line, only their calls of `save` tell them apart.
    """
    has_save = False
    for frame, line in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == "save":
            has_save = True
        elif has_save and frame.f_globals.get("__name__") != "contextlib":  # `atomic` may decorate the method
            return f"{frame.f_code.co_filename}:{line}"
    return ""


def _is_of_psycopg(cursor: Any) -> bool:
    """Return whether a cursor is a plain one of psycopg 2 or 3, which has its whole result."""
    packages = {kind.__module__.partition(".")[0] for kind in type(cursor).__mro__}
    return not packages.isdisjoint(("psycopg", "psycopg2")) and not getattr(cursor, "name", None)


def _is_read_committed(connection: Any) -> bool:
    with connection.cursor() as cursor:
        cursor.execute("SELECT WHERE current_setting('transaction_isolation') = 'read committed'")
        return bool(cursor.rowcount)


def _look_at_result(step: Step, cursor: Any) -> None:
    """Read the first rows, and leave them for the application."""
    rows = []
    if cursor.description and cursor.rowcount > 0:
        rows = cursor.fetchmany(_ROW_COUNT_MAX)
        cursor.scroll(0, mode="absolute")
    _note_result(step, cursor, rows)


def _note_result(step: Step, cursor: Any, rows: Sequence[Any]) -> None:
    names = [column[0] for column in cursor.description or ()]
    named = [row if isinstance(row, dict) else dict(zip(names, row, strict=True)) for row in rows if _is_row(row)]
    first = named[0] if named else {}
    if step.verb == "insert":
        step.new_id = comparable(first.get("id"))
    elif step.write is None:
        step.rows = named
        integers = [value for name, value in first.items() if type(value) is int and not name.endswith("id")]
        step.numbers = (cursor.rowcount, *integers)


def _is_row(row: object) -> bool:
    """A factory of rows may make any object. The records of asyncpg are like tuples."""
    return isinstance(row, tuple | dict) or type(row).__name__ == "Record"
