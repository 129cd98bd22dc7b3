"""Numbers the requests of each test, and notes which tables they write."""

import contextlib
import sys
from collections import Counter
from collections.abc import Generator, Iterator
from typing import Any, Final

import msgspec
import pytest

from quorate.base.sqlcore import POSTGRESQL, Tokens
from quorate.races.finder.clients import ClientRequest, watch_clients, without_ids, wrap
from quorate.races.finder.databases import why_not_copied
from quorate.races.native_clients import watch_native_clients
from quorate.races.patching import when_imported
from quorate.races.points import has_django
from quorate.races.statements import first_change

# The attribute of a test's report that has its requests. xdist sends it to the controller.
REQUESTS: Final = "quorate_requests"
_READING_METHODS: Final = ("GET", "HEAD", "OPTIONS")
_EFFECT_EVENTS: Final = ("subprocess.Popen", "os.system", "http.client.send", "smtplib.send")


class Position(msgspec.Struct, frozen=True):
    """Finds a request again in another run of its test."""

    test: str
    # From 1. Each fixture counts by itself, because one with a wider scope runs only for some tests.
    number: int
    fixture: str = ""


class SeenRequest(msgspec.Struct):
    """A request that writes, or whose method says that it may."""

    position: Position
    method: str
    route: str
    writes: set[str] = set()
    # Whether Django empties the database after its test, and so deletes the rows of the migrations.
    is_flushed: bool = False
    # Why it must not run again, or "".
    outside_effect: str = ""
    # Why it cannot be searched, or "".
    obstacle: str = ""

    @property
    def name(self) -> str:
        """Such as "POST /coupons/<int:pk>"."""
        return f"{self.method} {self.route}"


class Numbering:
    """A plugin that gives each request its position."""

    def __init__(self) -> None:
        self._test = ""
        self._fixtures = [""]
        self._counts: Counter[str] = Counter()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Begin to count."""
        self._test = item.nodeid
        if getattr(item.config.option, "loadgroup", False) and item.get_closest_marker("xdist_group"):
            self._test = item.nodeid.rpartition("@")[0]
        self._counts.clear()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        """Count for a fixture."""
        self._fixtures.append(fixturedef.argname)
        try:
            return (yield)
        finally:
            self._fixtures.pop()

    def next_position(self) -> Position:
        """Count a request."""
        fixture = self._fixtures[-1]
        self._counts[fixture] += 1
        return Position(self._test, self._counts[fixture], fixture)


class Watch(Numbering):
    """The plugin of each process that runs the suite. It makes no query of its own."""

    def __init__(self) -> None:
        super().__init__()
        self._has_effect = False
        self._seen: list[SeenRequest] = []
        self._current: SeenRequest | None = None
        watch_clients(self)
        watch_native_clients(self._on_native_send)
        sys.addaudithook(self._on_audit)
        when_imported("django.db.backends.utils", self._watch_django)
        when_imported("httpx", self._watch_httpx)
        when_imported("sqlalchemy", self._watch_sqlalchemy)

    @contextlib.contextmanager
    def around(self, request: ClientRequest) -> Iterator[None]:
        """See `Listener`. A request that a view makes is part of the outer one."""
        if self._current is not None:
            yield
            return
        seen = SeenRequest(self.next_position(), request.method, without_ids(request.path))
        if self._has_effect:
            seen.outside_effect = "an earlier request of the test uses the network or a child process"
        if has_django():
            from quorate.django import internals

            wrappers = sys.modules["django.db"].connections.all(initialized_only=True)
            seen.is_flushed = not any(map(internals.is_in_test_case, wrappers))
        self._current = seen
        try:
            yield
        finally:
            self._current = None
            if seen.writes or seen.method not in _READING_METHODS:
                self._seen.append(seen)

    def on_route(self, pattern: str) -> None:
        """See `Listener`."""
        if self._current is not None:
            self._current.route = pattern

    def _on_audit(self, event: str, _args: object) -> None:
        """A plain socket does not count, because it may lead to Quorate or Redis."""
        if self._current is not None and event in _EFFECT_EVENTS:
            self._has_effect = True

    def _on_native_send(self, package: str) -> None:
        """Such a request is not even begun again, because the threads of its library may not survive a fork."""
        if self._current is not None:
            self._has_effect = True
            self._current.outside_effect = f"the request uses the network through {package}"

    def _watch_httpx(self, httpx: Any) -> None:
        def send(real: Any, *args: object, **options: object) -> Any:
            self._has_effect |= self._current is not None
            return real(*args, **options)

        wrap(httpx.HTTPTransport, "handle_request", send)

    def _watch_django(self, module: Any) -> None:
        def execute(real: Any, cursor: Any, sql: object, *args: object) -> Any:
            obstacle = ""
            if cursor.db.vendor != "postgresql" and not hasattr(cursor.db, "_join"):
                obstacle = f"the test uses {cursor.db.vendor}; run the suite on PostgreSQL or on Quorate"
            self._on_statement(sql, obstacle)
            return real(cursor, sql, *args)

        wrap(module.CursorWrapper, "_execute", execute)
        wrap(module.CursorWrapper, "_executemany", execute)

    def _watch_sqlalchemy(self, sqlalchemy: Any) -> None:
        def execute(connection: Any, _cursor: object, sql: str, *_: object) -> None:
            self._on_statement(sql, why_not_copied(connection.dialect, connection.engine.url.database))

        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "before_cursor_execute", execute)

    def _on_statement(self, sql: object, obstacle: str) -> None:
        if (seen := self._current) is not None:
            verb, table = first_change(Tokens(str(sql), POSTGRESQL))
            if verb:
                seen.writes.add(f"{verb} {table}")
            seen.obstacle = seen.obstacle or obstacle

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Attach the requests to the last report of a test."""
        report = yield
        if report.when == "teardown":
            setattr(report, REQUESTS, msgspec.to_builtins(self._seen))
            self._seen = []
            self._has_effect = False
        return report
