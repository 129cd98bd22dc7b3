"""An entry of DATABASES as a source of tickets."""

import asyncio
import contextlib
import functools
import math
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.utils.module_loading import import_string

from quorate.client import Database
from quorate.django.handlers import JoiningWrapper, watch_blocks
from quorate.django.locations import Location, _is_testing, locate_project
from quorate.django.tickets.outbox import DjangoOutbox, run_on
from quorate.kernel.errors import UsageError
from quorate.services import TicketRelay, running_loop, tickets

_PROBE_S: Final = 1.0
_TEST_WAIT_S: Final = 10.0


class DjangoSource(tickets.TicketSource):
    """Its tickets go to the cluster of the project."""

    relay_class = TicketRelay

    def __init__(self, alias: str, *, is_postgresql: bool) -> None:
        super().__init__()
        self.alias = alias
        self.is_postgresql = is_postgresql
        self.title = f"DATABASES[{alias!r}]"
        self.adopt_command = f"manage.py quorate_tickets --database {alias} --adopt"
        # By NAME, which the test runner changes: whether it has tickets, and until when that is believed.
        self._probes: dict[str, tuple[bool, float]] = {}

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

    def wake(self, ticket_ids: Sequence[str], committed: Sequence[tickets.NewTicket] = ()) -> None:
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
        backends = import_string("quorate.django.tasks.framework.task_backends")
        if backend not in backends.settings or not hasattr(backends[backend], "location"):
            raise UsageError(f"TASKS[{backend!r}] is not a backend of Quorate")
        location: Location = backends[backend].location
        await location.count_groups(self.cluster()[0])
        return location.queue_name(name)

    def is_enabled(self, wrapper: BaseDatabaseWrapper) -> bool:
        """Return whether a connection can write tickets. A process that was started before `migrate` notices it."""
        if not self.is_postgresql:
            return False
        duty = tickets.current_duty()
        if duty is not None and duty.ticket_source is self:
            return True
        name = wrapper.settings_dict["NAME"]
        is_enabled, until = self._probes.get(name, (False, -math.inf))
        if time.monotonic() >= until:
            [[has_tables, is_writable]] = run_on(wrapper, tickets.statements.PROBE)
            is_enabled = has_tables and is_writable
            if is_enabled and not self.is_reached_by(wrapper):
                return False
            if is_enabled:
                self._probes[name] = (True, math.inf)
            elif is_writable:  # a replica is asked each time, because it may be promoted
                self._probes[name] = (False, time.monotonic() + _PROBE_S)
                tickets.warn_once(
                    f"{self.title} has no tables for tickets, so a crash can lose a task, or write the rows of an "
                    f"atomic one twice; run `manage.py migrate --database {self.alias}`"
                )
        return is_enabled

    def is_reached_by(self, wrapper: BaseDatabaseWrapper, *, for_writing: bool = False) -> bool:
        """See `reaches_tables`."""
        return tickets.reaches_tables(self, functools.partial(run_on, wrapper), for_writing=for_writing)

    def forget_probes(self, **_signal: object) -> None:
        """Look for the tables again, after `migrate` or `flush`."""
        self._probes.clear()
        if self._relay is not None:
            self._relay.forget_binding()

    def outbox_of(self, connection: object) -> DjangoOutbox | None:
        """See `TicketSource`. It accepts `django.db.connection`, which is a proxy."""
        if getattr(connection, "alias", None) != self.alias:
            return None
        wrapper = connection.cursor.__self__  # type: ignore[attr-defined]
        if not self.is_enabled(wrapper):
            return None
        outbox: DjangoOutbox | None = vars(wrapper).get("_ticket_outbox")
        if outbox is None:
            outbox = wrapper._ticket_outbox = DjangoOutbox(self, wrapper)
        return outbox


def _is_for_tests(database: dict[str, Any]) -> bool:
    return str(database["NAME"]).startswith(database["TEST"]["NAME"] or TEST_DATABASE_PREFIX)


class _OwnConnection:
    """A connection beside those that Django manages."""

    def __init__(self, source: DjangoSource) -> None:
        self._source = source
        self._wrapper: BaseDatabaseWrapper | None = None

    def run(self, statement: str, *parameters: object) -> tickets.Rows:
        if self._wrapper is None:
            self._wrapper = connections[self._source.alias].copy()
            self._wrapper.settings_dict["AUTOCOMMIT"] = True
            self._wrapper.settings_dict["OPTIONS"].pop("pool", None)  # it would keep a place in the pool
            for name in ("server_side_binding", "cursor_factory"):  # they may refuse several statements in one text
                self._wrapper.settings_dict["OPTIONS"].pop(name, None)
            self._wrapper.connect()
            self._run: tickets.RunStatement = functools.partial(run_on, self._wrapper)
            if self._source.is_postgresql:
                self._run = tickets.in_read_committed(self._run)
        if not _is_testing():
            return self._run(statement, *parameters)
        try:
            return self._run(statement, *parameters)
        finally:
            self.close()  # PostgreSQL neither drops nor clones a database that has connections

    def close(self) -> None:
        wrapper = self._wrapper
        self._wrapper = None
        if wrapper is not None:
            wrapper.close()


def declare_sources() -> list[DjangoSource]:
    """Register the databases that can have tickets, unless they are registered. This connects to nothing."""
    declared = []
    for alias in connections:
        if tickets.source_named(alias) or not router.allow_migrate(alias, "quorate", model_name="ticket"):
            continue
        with contextlib.suppress(ImproperlyConfigured):  # the driver of an unused database may be missing
            is_moved = isinstance(connections[alias], JoiningWrapper)
            if is_moved or connections[alias].vendor == "postgresql":
                declared.append(DjangoSource(alias, is_postgresql=not is_moved))
    tickets.registry.sources += declared
    return declared
