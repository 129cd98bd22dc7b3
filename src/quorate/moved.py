"""Modules that have moved. Their old paths import the same module objects, so old programs and pickles keep working."""

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Final


def _each(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}.{name}" for name in names.split()}


_IN_NODE: Final = ("backups", "doors", "process", "replication", "server", "storage", "store", "transfer")
_IN_BASE: Final = ("common", "crypto", "datatypes", "env", "payloads", "runtime", "sqlcore", "sqlvalues")

MOVED: Final = {
    **{name: f"node.{name}" for name in _IN_NODE},
    **{name: f"base.{name}" for name in _IN_BASE},
    "lab.prove": "races",
    "lab.finder": "races.finder",
    **_each("lab.campaigns", "lab.simulated", "cluster fleet"),
    **_each("sql.alchemy", "sqlalchemy", "handlers internals sessions"),
    **_each("sql.alchemy", "sqlalchemy", "ticket_handlers ticket_outbox ticket_shares ticket_source"),
    "api.apps": "workers",
    "api.backups": "node.backups",
    "api.transfer": "node.transfer",
    "api.process": "node.process.running",
    **_each(
        "api", "node.process", "config_file config_paths lifecycle local_configs maintenance migration otlp tracing"
    ),
    **_each("api", "node.process", "backup_process damage later_members provisioning resources"),
    **_each("api", "node.backups", "backup joining moving online_backup range_backup"),
    "api.encryption": "base.runtime.encryption",
    "client.participants": "client.transaction",
    "client.ranges.indexes": "base.common.range_indexes",
    "deprecated.names": "kernel.old_names",
    **_each("django", "django.older", "cursor dialect features introspection operations options schema"),
    **_each("django.db", "django.postgresql", "client creation"),
    "django.validation": "django.postgresql.validation",
    **_each(
        "node.doors.http", "node.server.console", "application display job_views routes run_views sql_views visitor"
    ),
    "protocols.audit": "base.common.audit",
    "protocols.crypto": "base.crypto",
    "protocols.transactions.messages": "base.common.range_messages",
    "protocols.transactions.values": "base.common.range_values",
    "services.registry.instance": "base.common.instances",
    "services.registry.sigterm": "services.sigterm",
    "services.workflows.isolation": "services.isolation",
    **_each("sql", "sql.tables", "commits connection engine joined_tables migration plans schema work"),
    **_each(
        "sql.alchemy", "sql.alchemy.older", "asynchronous concurrent descriptions dialect reflection transactions urls"
    ),
    "sql._decimals": "sql.older.decimals",
    "sql.databases.btrees": "base.sqlcore.btrees",
    "sql.errors": "base.common.sql_errors",
    **_each("node.store", "base.common", "bodies caller limits reply slots subscriptions"),
    "node.store.commands.numbers": "base.common.numbers",
    "node.store.leaderless.options": "base.common.options",
    "node.store.queues.messages": "base.common.queue_messages",
    "node.store.pages": "base.datatypes.pages",
    **_each("node.store.state", "base.datatypes", "streams values"),
    **_each("node.store.range_pages", "base.datatypes", "plain rows snapshot"),
    "node.store.rdb.orders": "base.datatypes.orders",
    "node.store.untracked": "base.datatypes.untracked",
}
"""Old path → new path, both below `quorate`. A package takes its modules along.

A module that has left a package is listed below the present path of that package. So `store.reply` is found in two
steps, through `node.store.reply`, and `from quorate.store import reply` works too.
"""


def _new_path(name: str) -> str | None:
    old = path = name.removeprefix("quorate.")
    while old and old not in MOVED:
        old = old.rpartition(".")[0]
    return f"quorate.{MOVED[old]}{path[len(old) :]}" if old else None


def keep_stored_names(*classes: type) -> None:
    """Give classes of `base` the module names of 0.4.0, which mixed versions exchange.

    Pickles, typed values and the errors of Django's tasks store a class as its module and name. An earlier release
    could not find the new path, while this one finds both.
    """
    for moved_class in classes:
        moved_class.__module__ = moved_class.__module__.replace("quorate.base.", "quorate.", 1)


class OldPaths:
    """A finder and loader. It must be asked first, or a module of a moved package would be loaded a second time."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        """Return a specification for an old path, and None for all others."""
        return ModuleSpec(name, self) if name.startswith("quorate.") and _new_path(name) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Return None, so that the interpreter creates a placeholder."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder."""
        sys.modules[module.__name__] = importlib.import_module(str(_new_path(module.__name__)))

    def get_code(self, name: str) -> CodeType:
        """Return the program of `python -m`, with which a supervisor from before an upgrade starts its children."""
        return compile(f"import runpy; runpy.run_module({_new_path(name)!r}, None, '__main__', True)", name, "exec")
