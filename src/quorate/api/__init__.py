"""The Python API: open an embedded store, join a cluster as a member, or connect to one.

All three return the same `Client`. `quorate.sync` is the synchronous version for scripts.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.api.apps.app import App
    from quorate.api.apps.declared import AppQueue, AppStream
    from quorate.api.apps.skipping import SkippingDatabase, SyncSkippingDatabase, open_skipping, open_skipping_sync
    from quorate.api.apps.supervisor import WorkerOptions, run_workers
    from quorate.api.asynchronous import Member, connect, join, open_, open_member
    from quorate.api.backup import restore_snapshot, save_snapshot
    from quorate.api.blocking.bridge import BorrowedLoop
    from quorate.api.blocking.database import BorrowedDatabase, SyncDatabase, connect_sync, join_sync, open_sync
    from quorate.api.blocking.objects import ObjectFile, SyncBucket, SyncUpload, SyncWideRows
    from quorate.api.blocking.queues import SyncJob
    from quorate.api.blocking.ranges import (
        SyncRangeKeyspace,
        SyncRangeTransaction,
        create_backup_sync,
        move_keys_sync,
        restore_backup_sync,
        save_backup_sync,
    )
    from quorate.api.blocking.sockets import Socket
    from quorate.api.blocking.store import SyncKeyspace, SyncTransaction
    from quorate.api.blocking.streams import SyncEvent
    from quorate.api.blocking.workflows import SyncRun, current_step
    from quorate.api.config_file import load_config, parse_config
    from quorate.api.encryption import KeyRing, add_key, decrypt_file, decrypted, encrypting
    from quorate.api.joining import join_snapshots, member_addresses
    from quorate.api.local_configs import write_local_configs
    from quorate.api.maintenance import examine
    from quorate.api.moving import move_store, read_keyspaces
    from quorate.api.online_backup import create_backup
    from quorate.api.process import run_local_cluster, run_node, serve_real
    from quorate.api.provisioning import rewrite_for_restore, write_cluster, write_next_node
    from quorate.api.range_backup import restore_backup, save_backup
    from quorate.api.url_options import CONNECTION_OPTIONS, ISOLATION_LEVELS, connection_options, parse_isolation
    from quorate.api.urls import Location, parse_url, shared_client

__all__ = [
    "CONNECTION_OPTIONS",
    "ISOLATION_LEVELS",
    "App",
    "AppQueue",
    "AppStream",
    "BorrowedDatabase",
    "BorrowedLoop",
    "KeyRing",
    "Location",
    "Member",
    "ObjectFile",
    "SkippingDatabase",
    "Socket",
    "SyncBucket",
    "SyncDatabase",
    "SyncEvent",
    "SyncJob",
    "SyncKeyspace",
    "SyncRangeKeyspace",
    "SyncRangeTransaction",
    "SyncRun",
    "SyncSkippingDatabase",
    "SyncTransaction",
    "SyncUpload",
    "SyncWideRows",
    "WorkerOptions",
    "add_key",
    "connect",
    "connect_sync",
    "connection_options",
    "create_backup",
    "create_backup_sync",
    "current_step",
    "decrypt_file",
    "decrypted",
    "encrypting",
    "examine",
    "join",
    "join_snapshots",
    "join_sync",
    "load_config",
    "member_addresses",
    "move_keys_sync",
    "move_store",
    "open_",
    "open_member",
    "open_skipping",
    "open_skipping_sync",
    "open_sync",
    "parse_config",
    "parse_isolation",
    "parse_url",
    "read_keyspaces",
    "restore_backup",
    "restore_backup_sync",
    "restore_snapshot",
    "rewrite_for_restore",
    "run_local_cluster",
    "run_node",
    "run_workers",
    "save_backup",
    "save_backup_sync",
    "save_snapshot",
    "serve_real",
    "shared_client",
    "write_cluster",
    "write_local_configs",
    "write_next_node",
]
