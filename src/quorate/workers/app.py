"""An application declares its background work when it is imported. `quorate worker` or a test runs it."""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from operator import methodcaller
from pathlib import Path
from typing import Any, TypeVar

from quorate.api.blocking.database import SyncDatabase
from quorate.api.blocking.queues import SyncJob
from quorate.client import CLOSE_GRACE_S
from quorate.kernel.errors import UsageError
from quorate.services import Actor, AnyWorkflow, Client, Plan, Span, Workflow, to_seconds
from quorate.services import workflows as _workflows
from quorate.services.methods import factory
from quorate.workers.connection import Connection
from quorate.workers.declared import AppQueue, AppStream, asynchronous

F = TypeVar("F", bound=Callable[..., object])


class App:
    """The queues, schedules, workflows, consumers and actors of an application. Declaring them does not connect.

    Args:
        url: As for `quorate.connect`; by default the addresses in QUORATE_AT, or 127.0.0.1:6380. It may end with the
            name of a project, as in "quorate://db1/shop", which separates its services from those of other projects.
        directory: In place of a URL: the directory of an embedded store, which only one process can use.
        options: For `quorate.connect` or `quorate.open`. The login defaults to QUORATE_USER, QUORATE_PASSWORD,
            QUORATE_CERTIFICATE, QUORATE_KEY and QUORATE_AUTHORITY.
    """

    def __init__(self, url: str | None = None, *, directory: str | Path | None = None, **options: Any) -> None:
        self._connection = Connection(url, directory, options)
        # By kind and name: functions that start workers, and functions that return the block of an actor host.
        self._workers: dict[tuple[str, str], Callable[[Client], Any]] = {}
        self._hosts: dict[tuple[str, str], Callable[..., AbstractAsyncContextManager[object]]] = {}
        self._has_fixed_port = False

    @property
    def db(self) -> Client:
        """The client for `async def` code on any event loop. The first use connects."""
        return self._connection.client()

    @property
    def sync(self) -> SyncDatabase:
        """The client for plain functions in any thread. The first use connects."""
        return self._connection.blocking()

    queue = factory("App.queue", AppQueue)

    def stream(
        self, name: str, *, keep: Span | None = "handled", partitions: int = 8, keep_ids: Span = "1h"
    ) -> AppStream:
        """Return an event stream; see `Stream`."""
        app: Any = self
        return AppStream(app, name, keep=keep, partitions=partitions, keep_ids=keep_ids)

    def every(
        self, when: Span, *, name: str | None = None, timezone: str = "UTC", attempts: int = 5, lease: Span = 15
    ) -> Callable[[F], F]:
        """Return a decorator that declares a schedule, whose handler may be a plain function. See `Client.every`."""
        Plan.parse(when, timezone)

        def declare(function: F) -> F:
            handler = asynchronous(function, SyncJob)

            def start(db: Client) -> object:
                return db.every(when, name=name, timezone=timezone, attempts=attempts, lease=lease)(handler)

            self._declare("schedule", name or f"{handler.__module__}.{handler.__name__}", start)
            return function

        return declare

    def workflows(
        self, *workflows: AnyWorkflow | _workflows.Step[..., Any], concurrency: int = 100, lease: Span = 15
    ) -> None:
        """Declare workflows, including their children. See `Client.workflow_worker`."""

        def start(workflow: Any, db: Client) -> object:
            return db.workflow_worker(workflow, concurrency=concurrency, lease=lease)

        for workflow in workflows:
            if isinstance(workflow, _workflows.Step) and workflow._home and not workflow.workers:
                self._declare("step with limits", workflow.name, functools.partial(start, workflow))
            elif isinstance(workflow, Workflow):
                kind = "workflow" if workflow.version == 1 else f"workflow in version {workflow.version}"
                self._declare(kind, workflow.name, functools.partial(start, workflow))
            else:
                raise UsageError(f"expected a function with the decorator @workflow, got {workflow!r}")

    def steps(self, *steps: _workflows.Step[..., Any], concurrency: int = 1, lease: Span = 15) -> None:
        """Declare all steps that name some `workers`. A process runs `concurrency` of them for each such name."""
        by_workers: dict[str, list[_workflows.Step[..., Any]]] = {}
        for step in steps:
            if not isinstance(step, _workflows.Step) or step.workers is None:
                raise UsageError(f'expected a function with a decorator like @step(workers="gpu"), got {step!r}')
            by_workers.setdefault(step.workers, []).append(step)
        for name, own in by_workers.items():
            self._declare("steps", name, methodcaller("workflow_worker", *own, concurrency=concurrency, lease=lease))

    def actors(self, *kinds: type[Actor], **options: Any) -> None:
        """Declare classes of actors, with the options of `Client.host_actors`."""

        def host(kind: type[Actor], db: Client, **overrides: Any) -> AbstractAsyncContextManager[object]:
            return db.host_actors(kind, **{"sigterm": False, **options, **overrides})

        self._has_fixed_port |= bool(options.get("port"))
        for kind in kinds:
            if not isinstance(kind, type) or not issubclass(kind, Actor):
                raise UsageError(f"expected a subclass of Actor, got {kind!r}")
            self._hosts[self._new_key("actor", kind.__name__)] = functools.partial(host, kind)

    def _declare(self, kind: str, name: str, start: Callable[[Client], Any]) -> None:
        self._workers[self._new_key(kind, name)] = start

    def _new_key(self, kind: str, name: str) -> tuple[str, str]:
        if (kind, name) in self._workers or (kind, name) in self._hosts:
            raise UsageError(f"this app already has a handler for {name!r} ({kind}); give each its own name")
        return kind, name

    def _select(self, only: Sequence[str] = ()) -> list[tuple[str, str]]:
        """Return kind and name of the declarations with some names; of all, if there are no names."""
        keys = [*self._workers, *self._hosts]
        names = sorted({name for _, name in keys})
        if unknown := [name for name in only if name not in names]:
            raise UsageError(f"the app does not declare {unknown[0]!r}, but only {', '.join(names) or 'nothing'}")
        return [key for key in keys if not only or key[1] in only]

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[Client]:
        """Connect on the running loop during a block, which saves `db` the detour through another thread.

        Inside another such block, or in a test with the store of `quorate.testing`, it uses that connection.
        """
        if self._connection.is_bound:
            yield self.db
            return
        await asyncio.to_thread(self._connection.close)  # a directory can be opened only once
        with contextlib.ExitStack() as binding:  # ends last, because closing waits for workers that use the app
            async with self._connection.context() as db:
                db._project = self._connection.project
                binding.enter_context(self._connection.bind(db))
                yield db

    @contextlib.asynccontextmanager
    async def work(self, *, only: Sequence[str] = (), grace: Span = CLOSE_GRACE_S) -> AsyncIterator[Client]:
        """Run what is declared in this process, during a block.

        Args:
            only: The names of some queues, schedules, workflows, consumer groups or actor classes; by default all.
            grace: At the end, running work has this time before it is cancelled.
        """
        keys, grace_s = self._select(only), to_seconds(grace, "grace")
        async with self.open() as db, self._running(db, keys, grace_s):
            yield db

    @contextlib.asynccontextmanager
    async def _running(
        self, db: Client, keys: list[tuple[str, str]], grace_s: float, **host_options: Any
    ) -> AsyncIterator[None]:
        hosts, stops = list[AbstractAsyncContextManager[object]](), list[Any]()
        try:
            for key in filter(self._hosts.__contains__, keys):
                await (host := self._hosts[key](db, **host_options)).__aenter__()
                hosts.append(host)
            before = set(db.workers)
            try:
                for key in filter(self._workers.__contains__, keys):
                    self._workers[key](db)
            finally:
                stops = [stop for stop in db.workers if stop not in before]
            yield
        finally:
            try:
                await asyncio.gather(*(stop(grace_s) for stop in stops))  # first, because jobs may call actors
            finally:
                await asyncio.gather(*(host.__aexit__(None, None, None) for host in hosts))

    def close(self) -> None:
        """Close the connection that the first use of `db` or `sync` has opened. The next use opens another one."""
        self._connection.close()
