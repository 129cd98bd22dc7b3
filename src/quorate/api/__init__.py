"""The Python API: open an embedded store, join a cluster as a member, or connect to one.

All three return the same `Client`. `quorate.sync` is the synchronous version for scripts.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.api.asynchronous import Member, connect, join, open_, open_member
    from quorate.api.blocking.bridge import BorrowedLoop
    from quorate.api.blocking.database import BorrowedDatabase, SyncDatabase
    from quorate.api.blocking.objects import ObjectFile, SyncBucket, SyncUpload, SyncWideRows
    from quorate.api.blocking.opening import connect_sync, join_sync, move_keys_sync, open_sync
    from quorate.api.blocking.queues import SyncJob
    from quorate.api.blocking.ranges import SyncRangeKeyspace, SyncRangeTransaction
    from quorate.api.blocking.sockets import Socket
    from quorate.api.blocking.store import SyncKeyspace, SyncTransaction
    from quorate.api.blocking.streams import SyncEvent
    from quorate.api.blocking.workflows import SyncRun, current_step
    from quorate.api.url_options import CONNECTION_OPTIONS, ISOLATION_LEVELS, connection_options, parse_isolation
    from quorate.api.urls import Location, parse_url, shared_client

__all__ = [
    "CONNECTION_OPTIONS",
    "ISOLATION_LEVELS",
    "BorrowedDatabase",
    "BorrowedLoop",
    "Location",
    "Member",
    "ObjectFile",
    "Socket",
    "SyncBucket",
    "SyncDatabase",
    "SyncEvent",
    "SyncJob",
    "SyncKeyspace",
    "SyncRangeKeyspace",
    "SyncRangeTransaction",
    "SyncRun",
    "SyncTransaction",
    "SyncUpload",
    "SyncWideRows",
    "connect",
    "connect_sync",
    "connection_options",
    "current_step",
    "join",
    "join_sync",
    "move_keys_sync",
    "open_",
    "open_member",
    "open_sync",
    "parse_isolation",
    "parse_url",
    "shared_client",
]
