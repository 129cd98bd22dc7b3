"""An entry of DATABASES as a source of tickets."""

import asyncio
import contextlib
import enum
import functools
import math
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Any, Final

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.db.models.signals import post_migrate
from django.utils.module_loading import import_string

from quorate.client import Database, Transaction
from quorate.django.handlers import JoiningWrapper, watch_blocks
from quorate.django.host_order import parameters_of
from quorate.django.locations import Location, _is_testing, broker_urls, locate_project, project_url
from quorate.django.reports import ENGINE
from quorate.django.tickets.declarations import DECLARATION, are_required
from quorate.django.tickets.outages import connection_failure
from quorate.django.tickets.outbox import DjangoOutbox, run_on
from quorate.django.tickets.watchers import watcher_of
from quorate.kernel.errors import UsageError
from quorate.postgresql.host_order import detour_s
from quorate.services import TicketRelay, running_loop, tickets

_declaring: Final = threading.Lock()
_PROBE_S: Final = 1.0
_TEST_WAIT_S: Final = 10.0

routers: Final[list[Callable[[bytes], list[tickets.NewTicket]]]] = []
"""Has the function that makes the messages for an unrouted ticket, once Celery is loaded."""


class TableState(enum.Enum):
    """Whether a connection can write tickets."""

    READY = enum.auto()
    MISSING = enum.auto()
    # No session of this process has had the grants so far.
    DENIED = enum.auto()
    # The server is a replica.
    READ_ONLY = enum.auto()


class DjangoSource(tickets.TicketSource):
    """Its tickets go to the cluster of the project."""

    relay_class = TicketRelay

    def __init__(self, alias: str, *, is_postgresql: bool) -> None:
        super().__init__()
        self.alias = alias
        self.is_postgresql = is_postgresql
        self.title = f"DATABASES[{alias!r}]"
        self.adopt_command = f"manage.py quorate_tickets --database {alias} --adopt"
        self.tables_remedy = (
            f"run `manage.py migrate --database {alias}`; with django-tenants, list quorate.django in SHARED_APPS"
        )
        self.is_mirror = bool(connections.settings[alias].get("TEST", {}).get("MIRROR"))
        if is_postgresql:
            parameters = parameters_of(connections.settings[alias])
            self.detour_s = detour_s(parameters)
            self.address = tickets.address_in(parameters)
        self.declared_name = connections.settings[alias]["NAME"]
        # The NAME for which the rest holds. The test runner changes it.
        self._probed_name = self.declared_name
        self._is_ready = False
        self._missing_until = -math.inf

    @property
    def name(self) -> str:
        """See `TicketSource`."""
        return locate_project().name

    def cluster(self) -> tuple[Database, asyncio.AbstractEventLoop]:
        """See `TicketSource`."""
        db = locate_project().client
        return db._inner, db._loop.event_loop

    def new_link(self) -> tickets.SourceLink:
        """See `TicketSource`."""
        own = _OwnConnection(self)
        return tickets.ThreadLink(own.run, own.close)

    def run_on_new_connection(self, statement: str, *parameters: object) -> tickets.Rows:
        """See `TicketSource`."""
        with contextlib.closing(_OwnConnection(self)) as own:
            return own.run(statement, *parameters)

    def wake(self, ticket_ids: Collection[str], committed: Sequence[tickets.NewTicket] = ()) -> None:
        """See `TicketSource`. A test expects its jobs right after the commit, and may then empty the tables."""
        super().wake(ticket_ids, committed)
        if ticket_ids and self._relay is not None and _is_testing() and running_loop() is None:
            self._relay.finish(_TEST_WAIT_S)

    def may_adopt(self, former_name: str) -> bool:
        """Accept a test database that was kept or cloned."""
        return _is_testing() and former_name.startswith(TEST_DATABASE_PREFIX)

    def watch_blocks(self, blocks: Iterable[Any]) -> None:
        """See `TicketSource`."""
        if self.is_postgresql:
            watch_blocks(blocks)

    @property
    def is_off_limits(self) -> bool:
        """See `TicketSource`."""
        return _is_testing() and not (self.is_postgresql and _is_for_tests(connections.settings[self.alias]))

    async def queue_name(self, backend: str, name: str) -> str:
        """See `TicketSource`."""
        location: Location = _backend_named(backend).location
        await location.count_groups(self.cluster()[0])
        return location.queue_name(name)

    async def route(self, payload: bytes) -> list[tickets.NewTicket]:
        """See `TicketSource`. The router of the application may block, and may use a database."""

        def run() -> list[tickets.NewTicket]:
            try:
                return [ticket for route in routers for ticket in route(payload)]
            except Exception as error:
                raise UsageError(f"its task is not routed: {error!r}") from error
            finally:
                connections.close_all()

        if not routers:
            raise UsageError("only a process with Celery can route its task")
        return await asyncio.to_thread(run)

    async def claim_key(
        self, backend: str, tx: Transaction, queue: Any, payload: bytes, lacks_receipt: Callable[[int], Awaitable[bool]]
    ) -> tickets.KeyClaim:
        """See `TicketSource`."""
        claim: tickets.KeyClaim = await _backend_named(backend)._claim_key(tx, queue, payload, lacks_receipt)
        return claim

    def state_of(self, wrapper: BaseDatabaseWrapper) -> TableState:
        """Ask a connection to PostgreSQL, until it is ready. A process that was started before `migrate` notices it."""
        if wrapper.settings_dict["NAME"] != self._probed_name:
            self._probed_name = wrapper.settings_dict["NAME"]
            self.forget_probes()
        if self._is_ready and self.schema is not None:
            return TableState.READY
        if time.monotonic() < self._missing_until:
            return TableState.MISSING
        run = functools.partial(run_on, wrapper)
        [[is_writable]] = run(tickets.statements.READ_PRIMARY)
        if not is_writable:  # a replica is asked each time, because it may be promoted
            return TableState.READ_ONLY
        if self.find_schema(run) is None:
            self._missing_until = time.monotonic() + _PROBE_S
            return TableState.MISSING
        access, _ = self.access_of(wrapper)
        if access == tickets.Access.MISSING:
            return TableState.MISSING
        self._is_ready = access != tickets.Access.DENIED
        return TableState.READY if self._is_ready else TableState.DENIED

    def can_have_receipts(self, wrapper: BaseDatabaseWrapper, duty: tickets.Duty, *, is_required: bool) -> bool:
        """Return whether a handler's transaction can begin on a connection. An outage interrupts the attempt."""
        try:
            state = self.state_of(wrapper)
        except Error as error:
            if failure := connection_failure(error):
                duty.interrupt(failure.interruption, self)
            raise
        if state == TableState.READ_ONLY and is_required:
            duty.interrupt(tickets.Interruption.UNREACHABLE, self)
            raise tickets.SourceError(f"exactly_once cannot commit, because {self.title} is read-only")
        if state == TableState.MISSING and not is_required:
            _refuse_atomic(f"{self.title} has no tables for tickets; {self.tables_remedy}")
        return state in (TableState.READY, TableState.DENIED)

    def require_grants_of_atomic(self, wrapper: BaseDatabaseWrapper) -> None:
        """Raise UsageError before a handler with `atomic` begins, if no session of this process has had the grants."""
        with contextlib.suppress(Error):  # the handler meets that outage too
            if not self._is_ready and self.state_of(wrapper) == TableState.DENIED:
                schema = self.schema or ""
                access, role = tickets.probe_session(functools.partial(run_on, wrapper), schema, "quorate_receipts")
                if access == tickets.Access.DENIED:
                    grant = tickets.grant_for(role, schema)
                    _refuse_atomic(f"the role {role!r} cannot write receipts in {self.title}; run: {grant}")

    def access_of(self, wrapper: BaseDatabaseWrapper) -> tuple[tickets.Access, str]:
        """Return what a session can do with the tickets now, and its role."""
        run = functools.partial(run_on, wrapper)
        if (schema := self.find_schema(run)) is None:
            return tickets.Access.MISSING, ""
        access, role = tickets.probe_session(run, schema, "quorate_tickets")
        if access == tickets.Access.MISSING:
            self.forget_probes()
        return access, role

    def forget_probes(self, **_signal: object) -> None:
        """Look for the tables again, after `migrate` or `flush`."""
        self.schema = None
        self._is_ready = False
        self._missing_until = -math.inf
        if self._relay is not None:
            self._relay.forget_binding()

    def outbox_of(self, connection: object) -> DjangoOutbox | None:
        """See `TicketSource`. It accepts `django.db.connection`, which is a proxy."""
        if getattr(connection, "alias", None) != self.alias:
            return None
        wrapper = connection.cursor.__self__  # type: ignore[attr-defined]
        if not self.is_postgresql:
            return None
        state = self.state_of(wrapper)
        if state == TableState.DENIED:
            _, role = self.access_of(wrapper)
            grant = tickets.grant_for(role, self.schema or "")
            raise UsageError(f"the role {role!r} cannot write tickets in {self.title}; run: {grant}")
        if state == TableState.MISSING:
            raise UsageError(f"{self.title} has no tables for tickets; {self.tables_remedy}")
        return self.outbox_on(wrapper) if state == TableState.READY else None

    def outbox_on(self, wrapper: BaseDatabaseWrapper) -> DjangoOutbox:
        """Return the outbox of a connection that is ready."""
        watcher = watcher_of(wrapper)
        if watcher.outbox is None:
            watcher.outbox = DjangoOutbox(self, wrapper)
        return watcher.outbox


def _refuse_atomic(cause: str) -> None:
    text = f"the rows of an atomic handler may be written twice, because {cause}"
    if are_required() and not _is_testing():
        raise UsageError(f"{text}. {DECLARATION}")
    tickets.warn_once(text)


def _backend_named(alias: str) -> Any:
    backends = import_string("quorate.django.tasks.framework.task_backends")
    if alias not in backends.settings or not hasattr(backends[alias], "location"):
        raise UsageError(f"TASKS[{alias!r}] is not a backend of Quorate")
    return backends[alias]


def _is_for_tests(database: dict[str, Any]) -> bool:
    return str(database["NAME"]).startswith(database.get("TEST", {}).get("NAME") or TEST_DATABASE_PREFIX)


class _OwnConnection:
    """A connection beside those that Django manages."""

    def __init__(self, source: DjangoSource) -> None:
        self._source = source
        self._wrapper: BaseDatabaseWrapper | None = None

    def run(self, statement: str, *parameters: object, schema: str = "") -> tickets.Rows:
        wrapper = self._wrapper or self._connect()
        try:
            if not self._source.is_postgresql:
                return run_on(wrapper, statement, *parameters)
            if statement == tickets.statements.LOCATE:
                return _locate_as_the_engine_does(wrapper)
            return self._run(statement, *parameters, schema=schema)
        finally:
            if _is_testing():
                self.close()  # PostgreSQL neither drops nor clones a database that has connections

    def _connect(self) -> BaseDatabaseWrapper:
        wrapper = self._wrapper = connections[self._source.alias].copy()
        wrapper.settings_dict |= {"AUTOCOMMIT": True, "CONN_MAX_AGE": None}
        wrapper.settings_dict["OPTIONS"].pop("pool", None)  # it would keep a place in the pool
        for name in ("server_side_binding", "cursor_factory"):  # they may refuse several statements in one text
            wrapper.settings_dict["OPTIONS"].pop(name, None)
        wrapper.connect()
        if wrapper.close_at is not None:  # it has taken a detour; see `host_order.py`
            wrapper.close()
            wrapper.connect()
        if self._source.is_postgresql:
            self._run = tickets.in_read_committed(functools.partial(run_on, wrapper))
        return wrapper

    def close(self) -> None:
        wrapper = self._wrapper
        self._wrapper = None
        if wrapper is not None:
            wrapper.close()


def _locate_as_the_engine_does(wrapper: BaseDatabaseWrapper) -> tickets.Rows:
    """An engine for tenants sets its search path when it makes a cursor. A pooler keeps that only in a transaction."""
    run_on(wrapper, "BEGIN")
    wrapper.cursor().close()
    rows = run_on(wrapper, tickets.statements.LOCATE)
    run_on(wrapper, "ROLLBACK")
    return rows


def is_routed_away(alias: str) -> bool:
    """Return whether a router keeps the tables of tickets out of a database."""
    return not router.allow_migrate(alias, "quorate", model_name="ticket")


def declare_sources() -> None:
    """Register the databases that can have tickets, unless they are registered. This connects to nothing."""
    for alias in connections:
        if tickets.source_named(alias) or is_routed_away(alias) or connections.settings[alias]["ENGINE"] == ENGINE:
            continue
        with contextlib.suppress(ImproperlyConfigured):  # the driver of an unused database may be missing
            is_moved = isinstance(connections[alias], JoiningWrapper)
            if is_moved or connections[alias].vendor == "postgresql":
                _declare(alias, is_postgresql=not is_moved)


def declare_broker(url: str) -> None:
    """Register the databases for a broker of Celery. Its app may have the URL from elsewhere than the settings."""
    if url not in broker_urls:
        broker_urls.append(url)
        if apps.is_installed("quorate.django"):
            declare_sources()


def declare_source(alias: str) -> None:
    """See `quorate.django.use_tickets`."""
    if alias not in connections.settings or connections[alias].vendor != "postgresql":
        raise UsageError(f"use_tickets needs the alias of a PostgreSQL in django.db.connections, got {alias!r}")
    if not apps.is_installed("quorate.django") or project_url() is None:
        raise UsageError('use_tickets needs "quorate.django" in INSTALLED_APPS, and a LOCATION in TASKS')
    with _declaring:
        source = tickets.source_named(alias)
        if isinstance(source, DjangoSource) and source.declared_name != connections.settings[alias]["NAME"]:
            raise UsageError(f"{source.title} has the tickets of {source.declared_name!r}; use another alias")
        if source is None:
            _declare(alias, is_postgresql=not isinstance(connections[alias], JoiningWrapper))


def _declare(alias: str, *, is_postgresql: bool) -> None:
    source = DjangoSource(alias, is_postgresql=is_postgresql)
    post_migrate.connect(source.forget_probes, sender=apps.get_app_config("quorate"))
    tickets.registry.sources = [*tickets.registry.sources, source]  # another thread may be iterating
