"""The one connection that an application has in a process, and its views for threads and for other event loops."""

import asyncio
import contextlib
import functools
import logging
import os
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final

from quorate.api.asynchronous import connect, open_, parse_url
from quorate.api.blocking.database import BorrowedDatabase, SyncDatabase, run_with_new_client
from quorate.client import Database, WrongSettings, abandon
from quorate.kernel.errors import UsageError
from quorate.kernel.processes import per_process
from quorate.services import OUTAGES, RETRY_S, Client, refuse_in_workflow, scopes
from quorate.workers.forwarding import ForwardingExecutor

log = logging.getLogger("quorate.worker")

_LOGIN: Final = ("user", "password", "certificate", "key", "authority")
_NAMED_URL: Final = re.compile(r"(quorate://.+)/([\w.-]+)/?")
_OPEN_OPTIONS: Final = ("keyspaces", "allow_hidden_keys")


async def wait_for_cluster(db: Database) -> None:
    """Return when a node answers. A worker may start before its cluster, but waiting cannot correct its settings."""
    has_warned = False
    while True:
        try:
            await db.executor.admin([b"STATUS"])
        except WrongSettings:
            raise
        except OUTAGES as error:
            if not has_warned:
                log.warning("waiting for the cluster: %s; start it with `quorate up`, or correct the URL", error)
            has_warned = True
            await asyncio.sleep(RETRY_S)
        else:
            return


def _split_name(url: str) -> tuple[str, str]:
    """Return the URL of the cluster, and the name of the project at its end, if any. Raise UsageError."""
    named = _NAMED_URL.fullmatch(url) if isinstance(url, str) else None
    cluster, name = (url, "") if named is None else (named[1], named[2])
    parse_url(cluster)
    return cluster, name


def _without(options: dict[str, Any], login: dict[str, str]) -> dict[str, Any]:
    """Return the options that the login in a URL does not replace."""
    return {name: value for name, value in options.items() if name not in login}


class Connection:
    """Connects at the first use, in a thread of its own, unless a client is bound."""

    def __init__(self, url: str | None, directory: str | Path | None, options: dict[str, Any]) -> None:
        if url is not None and directory is not None:
            raise UsageError("an app has either a URL or a directory")
        self._name = ""
        if url is not None:
            url, self._name = _split_name(url)
        known = (*_LOGIN, "timeout") if directory is None else _OPEN_OPTIONS
        if unknown := sorted(options.keys() - known):
            raise UsageError(f"the options of this app are {', '.join(known)}, got {unknown[0]!r}")
        self.url, self.directory, self.options = url, directory, options
        # Where the parts of the login come from that the options lack.
        self.environment: Mapping[str, str] = os.environ
        # Set for the app that runs the tasks of a Django project.
        self.given_project: scopes.Project | None = None
        self._projects: dict[str, scopes.Project] = {}
        self._lock = threading.Lock()
        self._own: SyncDatabase | None = None
        self._bound: SyncDatabase | None = None
        # By the loop of the user, and the loop of the connection. That changes after fork().
        self._views: dict[tuple[asyncio.AbstractEventLoop, asyncio.AbstractEventLoop], Client] = {}

    def use_url(self, url: str) -> None:
        """Connect to another cluster than the code says. Without a name in the URL, the app keeps its own."""
        url, name = _split_name(url)
        _addresses, login = parse_url(url)
        self._name, self._projects = name or self._name, {}
        self.close()
        options = _without(self.options, login) if self.directory is None else {}
        self.url, self.directory, self.options = url, None, options

    def context(self) -> AbstractAsyncContextManager[Client]:
        """Return what opens a new client."""
        if self.directory is not None:
            return open_(self.directory, **self.options)
        return connect(self.cluster_url, **self.options | self.login)

    @property
    def project(self) -> scopes.Project:
        """The project of its client, without connecting."""
        if (bound := self._bound) is not None:
            return scopes.project_of(bound._inner)
        if self.directory is not None:
            return scopes.NO_PROJECT
        if (url := self.cluster_url) not in self._projects:
            run_apart = functools.partial(run_with_new_client, self.context)
            self._projects.setdefault(url, scopes.Project(url, self._name, run_apart, is_name_new=True))
        return self.given_project or self._projects[url]

    @property
    def cluster_url(self) -> str:
        """The URL of the cluster, unless the store is embedded."""
        return self.url or "quorate://" + os.environ.get("QUORATE_AT", "127.0.0.1:6380")

    @property
    def login(self) -> dict[str, Any]:
        """The login for the cluster, from the options or the environment."""
        login = {name: value for name in _LOGIN if (value := self.environment.get(f"QUORATE_{name.upper()}"))}
        given = {name: value for name, value in self.options.items() if name in _LOGIN}
        return _without(login, parse_url(self.cluster_url)[1]) | given

    @property
    def is_bound(self) -> bool:
        """Whether the block of `bind` is running."""
        return self._bound is not None

    def blocking(self) -> SyncDatabase:
        """Return the synchronous client."""
        if (bound := self._bound) is not None:
            return bound
        with self._lock:
            if self._own is None or self._own._loop.is_closed:
                self._own = SyncDatabase(self.context())
                self._own._inner._project = self.project
            return self._own

    def client(self) -> Client:
        """Return a client for the running event loop."""
        if (loop := asyncio._get_running_loop()) is None:
            raise UsageError("app.db needs a running event loop; in a plain `def`, use app.sync")
        refuse_in_workflow()
        home = self.blocking()
        if home._loop.is_current:
            return home._inner
        if (view := self._views.get(loops := (loop, home._loop.event_loop))) is None:
            view = Client(ForwardingExecutor(home._inner, loops[1]))
            view.result_wait = home._inner.result_wait
            view._project = home._inner._project
            with self._lock:
                self._views = {key: one for key, one in self._views.items() if not key[0].is_closed()} | {loops: view}
        return view

    @contextlib.contextmanager
    def bind(self, client: Client) -> Iterator[None]:
        """Use a client of the running loop during a block."""
        previous, self._bound, self._views = self._bound, BorrowedDatabase(client, asyncio.get_running_loop()), {}
        try:
            yield
        finally:
            self._bound, self._views = previous, {}

    def leave_parent(self) -> None:
        """Connect again at the next use, in the child of a worker process."""
        if self.directory is None:
            abandon(self._bound, self._views)
            self._bound, self._views, self._lock = None, {}, threading.Lock()

    def close(self) -> None:
        """Close the client that the first use has opened, if there is one."""
        with self._lock:
            own, self._own, self._views = self._own, None, {}
        if own is not None:
            own.close()


per_process(
    Connection, _lock=lambda _: threading.Lock(), _own=lambda _: None, _bound=lambda _: None, _views=lambda _: {}
)
