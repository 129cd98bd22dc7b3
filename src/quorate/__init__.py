"""Quorate: one cluster for the PostgreSQL, keys, cache, locks, jobs and workflows of a Python application.

Example:
    >>> import quorate.sync
    >>> with quorate.sync.open(":memory:") as db:
    ...     version = db.put("greeting", "hello")
    ...     db.get("greeting")
    b'hello'
"""

import glob
import os
import shlex
import sys
from typing import TYPE_CHECKING, Any

from quorate.version import __version__

if TYPE_CHECKING:
    from quorate.api import connect, join
    from quorate.api import open_ as open  # noqa: A004  (quorate.open is named after the builtin)
    from quorate.client import ClosedError, SessionForgotten, WrongSettings, move_keys, transactional
    from quorate.kernel.errors import (
        BadPayload,
        ConfigError,
        Conflict,
        ConnectionLost,
        Corrupt,
        DefiniteError,
        Denied,
        DiskError,
        DiskFull,
        Fenced,
        ForeignData,
        HistoryCollected,
        IndefiniteError,
        LeaseLost,
        LockCycle,
        NotLeader,
        OperationError,
        Overloaded,
        QueueFull,
        QuorateError,
        Refused,
        SiblingsFound,
        Stale,
        Stopped,
        StorageError,
        SyncFailed,
        TimedOut,
        TooLarge,
        Unreachable,
        UsageError,
        WrongType,
    )
    from quorate.node.backups.online_backup import create_backup
    from quorate.node.backups.range_backup import restore_backup, save_backup
    from quorate.resilience import Rejected
    from quorate.services import (
        CallCycle,
        Drop,
        Failed,
        InDoubt,
        JobFailed,
        KeyReused,
        Paused,
        RemoteError,
        RetryAfter,
        StepCancelled,
        Undo,
    )
    from quorate.sim import simulate
    from quorate.workers.app import App

__all__ = [
    "App",
    "BadPayload",
    "CallCycle",
    "ClosedError",
    "ConfigError",
    "Conflict",
    "ConnectionLost",
    "Corrupt",
    "DefiniteError",
    "Denied",
    "DiskError",
    "DiskFull",
    "Drop",
    "Failed",
    "Fenced",
    "ForeignData",
    "HistoryCollected",
    "InDoubt",
    "IndefiniteError",
    "JobFailed",
    "KeyReused",
    "LeaseLost",
    "LockCycle",
    "NotLeader",
    "OperationError",
    "Overloaded",
    "Paused",
    "QueueFull",
    "QuorateError",
    "Refused",
    "Rejected",
    "RemoteError",
    "RetryAfter",
    "SessionForgotten",
    "SiblingsFound",
    "Stale",
    "StepCancelled",
    "Stopped",
    "StorageError",
    "SyncFailed",
    "TimedOut",
    "TooLarge",
    "Undo",
    "Unreachable",
    "UsageError",
    "WrongSettings",
    "WrongType",
    "__version__",
    "connect",
    "create_backup",
    "join",
    "move_keys",
    "open",
    "restore_backup",
    "save_backup",
    "simulate",
    "transactional",
]

# The other names of `__all__` are in `kernel.errors`.
_PACKAGES = {
    "api": ("connect", "join", "open"),
    "node.backups.online_backup": ("create_backup",),
    "node.backups.range_backup": ("restore_backup", "save_backup"),
    "client": ("ClosedError", "SessionForgotten", "WrongSettings", "move_keys", "transactional"),
    "resilience": ("Rejected",),
    "services": (
        "CallCycle",
        "Drop",
        "Failed",
        "InDoubt",
        "JobFailed",
        "KeyReused",
        "Paused",
        "RemoteError",
        "RetryAfter",
        "StepCancelled",
        "Undo",
    ),
    "sim": ("simulate",),
    "workers.app": ("App",),
}


def _refuse_shared_files() -> None:
    """Our distributions have the same files, so installing or removing one damages the other. pip does not notice."""
    folder = os.path.dirname(os.path.dirname(__file__))
    found = {name.partition("-")[0].replace("_", "-") for name in glob.glob("quorate_*.dist-info", root_dir=folder)}
    if len(names := sorted(found & {"quorate-client", "quorate-db", "quorate-sim"})) > 1:
        raise ImportError(
            f"{' and '.join(names)} are installed in {folder}, where they overwrite each other's files. "
            f"Run `{shlex.quote(sys.executable)} -m pip uninstall --yes {' '.join(names)}`, and install only one of "
            "them again; quorate-db has all that the others have"
        )


_refuse_shared_files()


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def __getattr__(name: str) -> Any:
    # Imported on first use, so that `from quorate.crdt import …` does not load a server.
    import importlib

    if name not in __all__:
        raise AttributeError(f"module 'quorate' has no attribute {name!r}")
    package = next((package for package, names in _PACKAGES.items() if name in names), "kernel.errors")
    return getattr(importlib.import_module(f"quorate.{package}"), "open_" if name == "open" else name)
