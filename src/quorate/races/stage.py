"""The state from which every run of plain functions begins: a simulated world with the fixtures of the test.

The world has one node of Quorate if the code uses one. It is built in a child of the test's process, and nothing here
is undone. Each run is a child of that child.
"""

import contextlib
import copy
import functools
import gc
import importlib
import io
import logging
import pkgutil
import sys
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

import apsw

from quorate.api import SyncDatabase, shared_client
from quorate.client import RemoteExecutor
from quorate.kernel import MICROSECOND, SECOND, Duration, seconds
from quorate.kernel.errors import UsageError
from quorate.kernel.processes import hooks, per_process
from quorate.races.celery_tasks import CeleryTasks
from quorate.races.deliveries import Delivery
from quorate.races.django_tasks import DjangoTasks
from quorate.races.django_templates import compile_templates
from quorate.races.escapes import (
    keep_caches_in_memory,
    refuse_escapes,
    refuse_files,
    refuse_native_clients,
    refuse_shared_objects,
)
from quorate.races.fixtures import Fixtures, instances
from quorate.races.forks import Missing, NoVerdict
from quorate.races.outcomes import Record, Stored, shift_sequences
from quorate.races.patching import when_imported
from quorate.races.points import Points, has_django
from quorate.races.real.access import RealAccess
from quorate.races.real.servers import RealServers
from quorate.races.simulated_node import sequences_table, start_node
from quorate.races.source import Scenario, describe, run_setup
from quorate.races.statements import Tables
from quorate.races.templates import ID_SHIFT
from quorate.sim import DiskPolicy, Host, LinkPolicy, SimulationError, TCPPolicy, World, patched
from quorate.sim.running import running_incarnation
from quorate.workers.app import App
from quorate.workers.connection import Connection

T = TypeVar("T")

URL: Final = "quorate://node-1:6379"
NODE: Final = "the simulated node"
_BRIEF: Final = Duration(10 * MICROSECOND)
# For the election, and for the leases of a process that has loaded the fixtures.
_REST_S: Final = 4
_SHIFT: Final = seconds(7.123457)
_WORK_S_MAX: Final = 3_600


class Stage:
    """See the module."""

    def __init__(self, fixtures: Fixtures, access: RealAccess) -> None:
        self._fixtures = fixtures
        self._is_node_used = False
        self.stored = Stored()
        self._first_records: list[Record] = []
        self._missing: int | str = 0
        self.shift_ns = 0
        # The connections of the apps that the code has used, and the aliases of Django's TASKS.
        self.workloads: dict[Connection | str, None] = {}
        self._apps: dict[Connection, App] = {}
        # The class that runs a task of Django, if the project has such tasks.
        self.task_runner: type | None = None
        self.task_import: object = None
        gc.disable()  # until `warm_up`; after a fork, a full collection would copy every page of the heap
        logging.disable()
        warnings.simplefilter("ignore")
        sys.stdout = io.StringIO()
        keep_caches_in_memory()
        self.points = Points()
        self._take_over_clients()
        # The tasks of other queues that have no process yet.
        self.deliveries: list[Delivery] = []
        self.servers = RealServers(self.points, access, self.deliveries)
        when_imported("celery", functools.partial(CeleryTasks, self.points, self.deliveries.append))
        for name in ("django.tasks", "django_tasks"):
            when_imported(name, functools.partial(DjangoTasks, self.points, self.deliveries.append))
        if has_django():
            self._prepare_django()
        # The clocks begin now, because fixtures have real times; but not just before a minute ends.
        now_s = int(time.time())
        self.wall_ns = (now_s + (61 - now_s % 60 if now_s % 60 > 40 else 1) - 2 * _REST_S) * SECOND
        self.points.enter_context(patched())
        self.world = World(
            1,
            patch=True,
            link=LinkPolicy(latency=_BRIEF, jitter=Duration(0)),
            tcp=TCPPolicy(fragment=0),
            disk=DiskPolicy(sync_min=_BRIEF, sync_max=_BRIEF),
        )
        self.host("node-1")
        if fixtures.needs_node:
            start_node(self.world)
        else:
            self.points.replace(RemoteExecutor, "__init__", self._ask_for_node)

    def _ask_for_node(self, *_: object, **__: object) -> None:
        """End the run, also if the code catches the error."""
        self._missing = NODE
        raise self.points.escape("uses Quorate")

    def _take_over_clients(self) -> None:
        def redirect(place: str) -> str:
            if running_incarnation() is None:
                raise UsageError("a proof cannot connect outside of its processes")
            self._need(self._fixtures.clients_at(place))
            return URL

        def is_shared(db: SyncDatabase) -> bool:
            self._need([db])
            return id(db) in self._fixtures.clients

        def blocking(connection: Connection) -> SyncDatabase:
            self._need([vars(connection)["_bound"] or vars(connection)["_own"]])
            self.workloads[connection] = None
            return real(connection)

        hooks.redirect, real = redirect, Connection.blocking
        self.points.replace(Connection, "blocking", blocking)
        per_process(
            SyncDatabase,
            is_shared,
            _loop=lambda _: shared_client(URL)._loop,
            _inner=lambda _: shared_client(URL)._inner,
        )

    def _need(self, clients: Iterable[object]) -> None:
        for key in set(map(id, clients)) & self._fixtures.clients.keys() - self._fixtures.copied:
            self._missing = key

    def _prepare_django(self) -> None:
        from django.conf import settings
        from django.test import Client
        from django.urls import get_resolver

        def call_of(backend: Any, *args: object) -> object:
            self.workloads[backend.alias] = None
            return real(backend, *args)

        per_process(Client, exc_info=lambda _: None, cookies=copy.deepcopy)
        if any("quorate" in one.get("BACKEND", "") for one in getattr(settings, "TASKS", {}).values()):
            backend = pkgutil.resolve_name("quorate.django.tasks:QuorateBackend")
            real, backend._call_of = backend._call_of, call_of
            self.task_runner = pkgutil.resolve_name("quorate.django.tasks.runner:_Attempt")
            self.task_import = pkgutil.resolve_name("quorate.django.tasks.runner:_postpone_if_unknown")
        with contextlib.suppress(Exception):  # otherwise each run would compile the patterns
            _ = get_resolver().reverse_dict

    def prepare(self, scenario: Scenario) -> None:
        """Load the fixtures, and run the setup of the proof."""

        def load() -> None:
            if has_node:
                self._fixtures.write_keys(shared_client(URL))
            run_setup(scenario, lambda: shared_client(URL))
            if has_node:
                self.stored.learn(db := shared_client(URL))
                self._first_records = list(self.stored.records(db))
            time.sleep(0.2)  # it releases the database lock

        has_node = self._fixtures.needs_node
        self.world.run_for(seconds(_REST_S))
        if has_node:
            self.call("fixtures", lambda: self._fixtures.write_rows(shared_client(URL)))
        self.world.run_for(seconds(_REST_S))
        self.call("setup", load)
        self.before = Counter(self._first_records)
        self.before.update(self.servers.begin_runs())
        refuse_escapes(self.points, drivers=("psycopg", "psycopg2"))  # now the project is imported
        for refuse in (refuse_files, refuse_native_clients, refuse_shared_objects):
            refuse(self.points)
        entries = list(self.stored.entries)
        rows = dict(self.stored.rows)
        for keeper, schema in self.servers.links.schemas.items():
            entries += schema.entries
            rows |= keeper.first_rows()
        self.points.tables = Tables(entries, rows)
        if has_node:
            opened = {id(one): one for one in instances(SyncDatabase) if id(one) not in self._fixtures.clients}
            self._fixtures.clients |= opened
            self._fixtures.copied |= opened.keys()
            self.points.wrap(RemoteExecutor, "__init__", self._connect)
        self.warm_up(())

    def _connect(self, call: Callable[[], None], *_: object) -> None:
        self._is_node_used = True
        call()

    def records(self) -> Iterable[Record]:
        """Return the content of the node after a run. A project on its own servers never connects to it."""
        if self._is_node_used:
            return self.stored.records(shared_client(URL))
        return self._first_records

    def warm_up(self, modules: Iterable[str], templates: Iterable[tuple[int, str]] = ()) -> None:
        """Import and compile what a run has, so that the others need not."""
        for name in modules:
            with contextlib.suppress(Exception):
                importlib.import_module(name)
        compile_templates(templates)
        self._apps |= {app._connection: app for app in instances(App)}
        gc.freeze()
        gc.enable()

    def app_of(self, workload: Connection | str) -> App | None:
        """Return the app that runs the jobs of one of `workloads`."""
        if isinstance(workload, str):
            app: App = pkgutil.resolve_name("quorate.django.tasks.runner:create_app")(workload)
            return app
        return self._apps.get(workload)

    def has_work(self, workload: Connection | str) -> bool:
        """Return whether one of `workloads` needs a worker."""
        return isinstance(workload, str) or (workload in self._apps and bool(self._apps[workload]._select()))

    def shift(self) -> None:
        """Change the clocks, the ids of new rows, and the random numbers of SQLite."""
        self.shift_ns = _SHIFT
        if any(table == sequences_table() for _, table, _ in self.stored.entries):
            self.call("sequences", lambda: shift_sequences(shared_client(URL)))
        apsw.randomness(ID_SHIFT)
        if not self._fixtures.needs_node:
            return
        coordinator = pkgutil.resolve_name("quorate.node.server.sql.coordinator:Coordinator")
        new_ids = coordinator._new_ids
        first_ids: dict[str, int] = {}
        first_rank = 100 if self.servers.links.schemas else 1  # the sequences of PostgreSQL have the low ones

        def shifted_ids(owner: object, transaction: object, table: str, id_count: int, lowest: int) -> Any:
            first = first_ids.setdefault(table, lowest + ID_SHIFT * (first_rank + len(first_ids)))
            return new_ids(owner, transaction, table, id_count, max(first, lowest))

        coordinator._new_ids = shifted_ids

    def host(self, name: str) -> Host:
        """Return a new host."""
        host = self.world.host(name)
        host.time.wall_offset_ns = self.wall_ns + self.shift_ns - host.time.local(0)
        return host

    def run(self, work: Any) -> Any:
        """Run a coroutine of the proof."""
        try:
            return self.world.run(work, timeout=seconds(_WORK_S_MAX))
        except SimulationError as error:
            raise NoVerdict(f"a run did not end normally: {describe(error)}") from None
        finally:
            if self._missing:
                raise Missing(self._missing)
            if self.servers.obstacle:
                raise self.servers.obstacle

    def call(self, name: str, function: Callable[[], T]) -> T:
        """Call a function in a process of its own, without points."""
        host = self.host(name)
        result: T = self.run(self.world.result(host.launch_sync(function)))
        host.crash()
        return result
