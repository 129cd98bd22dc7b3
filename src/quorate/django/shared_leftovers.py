"""Removes the cache, the uploads and the queues of tests that have no database in the cluster.

All test processes of the project "shop" share the project "test_shop", so the last one that ends removes its data.
If the test database outlasts them, as with `--keepdb`, its rows may name uploads, so those stay with it.
Each process announces itself with a key before its first use of that project.

A real project may have the name "test_shop" too. So a process announces itself only if the project is empty, or has
the key of another test process. Otherwise it removes nothing.
"""

import asyncio
import contextlib
import functools
import logging
import multiprocessing.util
import os
import socket
import sys
from pathlib import Path
from typing import Any, Final

from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX
from django.db.utils import load_backend

from quorate.api import shared_client
from quorate.django import cache_keys, leftovers
from quorate.kernel.errors import Denied, QuorateError
from quorate.services import Client, running_loop

log: Final = logging.getLogger("quorate.django.tests")

_RUNNING: Final = b"running"
_ENDED: Final = b"ended"
# The key of a process that was killed on another machine delays the removal for this long.
_KEY_S: Final = 12 * 3600
# Tests that commit nothing pass without a cluster, and must not wait long for one.
_ANSWER_S: Final = 3.0
# The settings of each alias during the tests. The runner restores them before the process ends.
_test_databases: Final[dict[str, dict[str, Any]]] = {}


def remove_after_tests(url: str, name: str) -> None:
    """Call it before tests use the project `name`. It does nothing on an event loop, where it must not block."""
    if running_loop() is None:
        _enter(url, name, os.getpid())
    for alias, database in connections.settings.items():
        own_name = str(database["NAME"])
        if own_name == database["TEST"]["NAME"] or own_name.startswith(TEST_DATABASE_PREFIX):
            _test_databases[alias] = {**database, "OPTIONS": dict(database["OPTIONS"])}


def _is_kept(database: dict[str, Any]) -> bool:
    """Return whether a test database still exists, when the tests of this process have ended."""
    if multiprocessing.parent_process() is not None:  # with --parallel, the parent destroys it later
        return "--keepdb" in sys.argv
    database["OPTIONS"].pop("pool", None)
    wrapper = load_backend(database["ENGINE"]).DatabaseWrapper(database)
    if wrapper.vendor == "sqlite":  # a connection would make the file
        return Path(database["NAME"]).is_file()
    try:
        wrapper.get_new_connection(wrapper.get_connection_params()).close()
    except wrapper.Database.Error:
        return False
    return True


@functools.cache
def _enter(url: str, name: str, process_id: int) -> None:
    with contextlib.suppress(QuorateError, TimeoutError):
        db = shared_client(url)
        project = _SharedProject(Client(db._inner.executor), name, process_id)  # a new client uses stored names
        is_for_tests = db._loop.run(project.enter())

        def leave() -> None:
            with contextlib.suppress(QuorateError, TimeoutError):
                db._loop.run(project.leave(keeps_files=any(map(_is_kept, _test_databases.values()))))

        # The processes of --parallel skip `atexit`.
        multiprocessing.util.Finalize(None, leave if is_for_tests else project.warn, exitpriority=0)


class _SharedProject:
    def __init__(self, db: Client, name: str, process_id: int) -> None:
        self._db = db
        self._name = name
        self._processes = f"{name}:quorate-tests:".encode()
        self._local_processes = self._processes + f"{socket.gethostname()}:".encode()
        self._own_key = self._local_processes + b"%d" % process_id
        self._file_prefixes = [f"quorate:objects:{{{name}{end}".encode() for end in ("}:", "::")]
        self._key_prefixes = [
            cache_keys.prefix_of_project(name),
            f"quorate:queue:{{{name}:".encode(),  # Celery's results belong to no queue
        ]

    async def enter(self) -> bool:
        """Announce this process, unless the project has data that is not known to be of tests."""
        await asyncio.wait_for(self._db.get(self._own_key), _ANSWER_S)
        prefixes = [*self._key_prefixes, *self._file_prefixes, *leftovers.prefixes_of_work(self._name)]
        has_data = any([await self._has_keys(prefix) for prefix in prefixes])
        # In this order, because another process announces itself before it writes.
        if has_data and not await self._has_keys(self._processes):
            return False
        await self._db.put(self._own_key, _RUNNING, ttl=_KEY_S)
        return True

    async def leave(self, *, keeps_files: bool) -> None:
        """Remove the data unless another process still runs. Of two that end together, at least one does."""
        await asyncio.wait_for(self._db.put(self._own_key, _ENDED, ttl=_KEY_S), _ANSWER_S)
        processes = [item async for item in self._db.scan(self._processes)]
        if any(process.value != _ENDED and self._may_run(process.key) for process in processes):
            return
        await leftovers.remove_work_async(self._db, self._name)
        for prefix in self._key_prefixes if keeps_files else [*self._key_prefixes, *self._file_prefixes]:
            await leftovers.remove_keys(self._db, prefix)
        for process in processes:
            await self._db.delete(process.key)
        if keeps_files:  # so that the next run knows them as those of tests
            await self._db.put(self._processes + b"kept", _ENDED)

    def warn(self) -> None:
        log.warning(
            "the project %r had data before the tests began, so its cache, uploads and queues were not removed. If "
            "only tests use it, run `redis-cli SET %searlier ended`, and the next run of the tests removes them",
            self._name,
            self._processes.decode(),
        )

    async def _has_keys(self, prefix: bytes) -> bool:
        with contextlib.suppress(Denied):  # then it cannot remove them either
            return bool([item async for item in self._db.scan(prefix, limit=1)])
        return False

    def _may_run(self, key: bytes) -> bool:
        process_id = key.removeprefix(self._local_processes)
        if not process_id.isdigit():  # it is on another machine
            return True
        try:
            os.kill(int(process_id), 0)
        except OSError as error:
            return not isinstance(error, ProcessLookupError)
        return True
