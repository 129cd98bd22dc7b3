"""The synchronous versions of `open`, `join`, `connect` and `move_keys`."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import ParamSpec

from quorate.api.asynchronous import connect, join, open_
from quorate.api.blocking.bridge import blocking_function, exported
from quorate.api.blocking.database import SyncDatabase
from quorate.client import move_keys
from quorate.services import Client

P = ParamSpec("P")


def _open(context: Callable[P, AbstractAsyncContextManager[Client]]) -> Callable[P, SyncDatabase]:
    """Return the synchronous version of a function that opens a database, with the same arguments."""

    def enter(*args: P.args, **options: P.kwargs) -> SyncDatabase:
        return SyncDatabase(context(*args, **options))

    return exported(enter, context, returns=SyncDatabase)


open_sync = _open(open_)
connect_sync = _open(connect)
join_sync = _open(join)
move_keys_sync = blocking_function(move_keys, SyncDatabase)
