"""Finds the classes that stored data names by a module which has since moved.

Pickles, typed values and the errors of tasks store a class as its module and name. So a module with classes that a user
can receive gets a row here when it moves.
"""

import pickle
from typing import Any, Final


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
    "sql.databases.btrees": "base.sqlcore.btrees",
    "sql.errors": "base.common.sql_errors",
    **_each("node.store", "base.common", "bodies caller limits reply slots subscriptions"),
    **_each("node.store.backend", "base.common.backend", "KeyspaceInfo PeerInfo"),
    "node.store.commands.transactions.Hold": "base.common.commands.Hold",
    "node.store.commands.numbers": "base.common.numbers",
    "node.store.leaderless.options": "base.common.options",
    "node.store.queues.messages": "base.common.queue_messages",
    "node.store.pages": "base.datatypes.pages",
    **_each("node.store.state", "base.datatypes", "streams values"),
    **_each("node.store.range_pages", "base.datatypes", "plain rows snapshot"),
    "node.store.rdb.orders": "base.datatypes.orders",
    "node.store.untracked": "base.datatypes.untracked",
    "base.sqlcore": "sqlbase.core",
    "base.sqlvalues": "sqlbase.values",
    "lab.simulated": "races.cluster",
}
"""Old path of a module or class → new path, both below `quorate`. A package takes its modules along.

A module that has left a package is listed below the present path of that package. So `store.reply` is found in two
steps, through `node.store.reply`.
"""


def current_path(stored: str) -> str:
    """Return today's path of a module, or of a name in a module. Paths of other packages stay as they are."""
    package, _, path = stored.partition(".")
    old = path if package == "quorate" else ""
    while old and old not in MOVED:
        old = old.rpartition(".")[0]
    return current_path(f"quorate.{MOVED[old]}{path[len(old) :]}") if old else stored


class Unpickler(pickle.Unpickler):
    """Also loads a pickle with classes of an earlier release."""

    def find_class(self, module: str, name: str) -> Any:
        """Return a class or function from the module that has it today."""
        return super().find_class(current_path(f"{module}.{name}").removesuffix(f".{name}"), name)
