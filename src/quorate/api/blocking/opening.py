"""The synchronous versions of `open`, `join` and `connect`."""

import functools
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import ParamSpec

from quorate.api.asynchronous import connect, join, open_
from quorate.api.blocking.database import SyncDatabase
from quorate.services import Client

P = ParamSpec("P")


def _open(context: Callable[P, AbstractAsyncContextManager[Client]]) -> Callable[P, SyncDatabase]:
    """Return the synchronous version of a function that opens a database, with the same arguments."""

    @functools.wraps(context)
    def enter(*args: P.args, **options: P.kwargs) -> SyncDatabase:
        return SyncDatabase(context(*args, **options))

    enter.__signature__ = inspect.signature(context).replace(return_annotation=SyncDatabase)  # type: ignore[attr-defined]
    return enter


open_sync = _open(open_)
connect_sync = _open(connect)
connect_sync.__module__ = "quorate.sync"  # pickle finds it there, for the workers of `map_reduce`
join_sync = _open(join)
