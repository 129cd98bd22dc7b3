"""Modules that have moved. Their old paths import the same module objects, so old programs and pickles keep working."""

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Final


def _each(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}.{name}" for name in names.split()}


MOVED: Final = {
    "api.apps": "workers",
    "api.backups": "backups",
    "api.transfer": "transfer",
    "api.process": "process.running",
    **_each("api", "process", "config_file config_paths lifecycle local_configs maintenance migration otlp tracing"),
    **_each("api", "process", "backup_process damage later_members provisioning resources"),
    **_each("api", "backups", "backup joining moving online_backup range_backup"),
    "api.encryption": "runtime.encryption",
    "client.participants": "client.transaction",
    "client.ranges.indexes": "common.range_indexes",
    "deprecated.names": "kernel.old_names",
    **_each("django", "django.older", "cursor dialect features introspection operations options schema"),
    **_each("django.db", "django.postgresql", "client creation"),
    "django.validation": "django.postgresql.validation",
    **_each("doors.http", "server.console", "application display job_views routes run_views sql_views visitor"),
    "protocols.audit": "common.audit",
    "protocols.crypto": "crypto",
    "protocols.transactions.messages": "common.range_messages",
    "protocols.transactions.values": "common.range_values",
    "services.registry.instance": "common.instances",
    "services.registry.sigterm": "services.sigterm",
    "services.workflows.isolation": "services.isolation",
    **_each("sql", "sql.tables", "commits connection engine joined_tables migration plans schema work"),
    **_each(
        "sql.alchemy", "sql.alchemy.older", "asynchronous concurrent descriptions dialect reflection transactions urls"
    ),
    "sql._decimals": "sql.older.decimals",
    "sql.databases.btrees": "sqlcore.btrees",
    "sql.errors": "common.sql_errors",
    **_each("store", "common", "bodies caller limits reply slots subscriptions"),
    "store.commands.numbers": "common.numbers",
    "store.leaderless.options": "common.options",
    "store.queues.messages": "common.queue_messages",
    "store.pages": "datatypes.pages",
    **_each("store.state", "datatypes", "streams values"),
    **_each("store.range_pages", "datatypes", "plain rows snapshot"),
    "store.rdb.orders": "datatypes.orders",
    "store.untracked": "datatypes.untracked",
}
"""Old path → new path, both below `quorate`. A package takes its modules along."""


def _new_path(name: str) -> str | None:
    old = path = name.removeprefix("quorate.")
    while old and old not in MOVED:
        old = old.rpartition(".")[0]
    return f"quorate.{MOVED[old]}{path[len(old) :]}" if old else None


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
