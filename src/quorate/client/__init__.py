"""The Python API of the store, and the executors that carry its commands."""

from typing import TYPE_CHECKING

from quorate.base.common.key_positions import operation_name
from quorate.base.common.range_indexes import Catalog, Indexer, Term, entry_of, entry_span
from quorate.base.common.range_messages import MoveStatus
from quorate.client import signatures
from quorate.client.audit import AuditLog
from quorate.client.binding import abandon, fork_count
from quorate.client.combiner import COMBINED_COUNT_MAX, Combination
from quorate.client.contention import CONFLICT_COUNT_MAX, Contender, back_off
from quorate.client.database import CLOSE_GRACE_S, ClosedError, Database
from quorate.client.direct import Route, direct_call
from quorate.client.executor import Consistency, Executor, KeyChange
from quorate.client.items import Item, Siblings, Versioned
from quorate.client.keyspace import Keyspace, KeyspaceSession, Level
from quorate.client.local import LocalExecutor
from quorate.client.lock_cycles import enclosing_blocks, set_enclosing_blocks
from quorate.client.locks import Held, Lock
from quorate.client.locks import LeaseTerms as LeaseTerms
from quorate.client.moves import move_keys
from quorate.client.obstacles import WrongSettings
from quorate.client.ranges.inner import InnerTransaction
from quorate.client.ranges.keyspace import Moment, RangeKeyspace, format_time, to_time, transactional
from quorate.client.ranges.transaction import ISOLATIONS, Isolation, RangeTransaction
from quorate.client.remote import RemoteExecutor, SessionForgotten
from quorate.client.tracing import is_tracing, program_span, to_span_context
from quorate.client.transaction import SqlConnection, Transaction, add_command
from quorate.client.values import Key, Value, encode_value, to_bytes, value_reader
from quorate.client.watch import Watch
from quorate.client.wire import NO_REPLY, Connection, encode_request, new_reader
from quorate.client.wire import PushNotification as PushNotification

if TYPE_CHECKING:
    from quorate.client.rollout import Rollout
else:

    def __getattr__(name: str) -> object:
        """Load `Rollout` at its first use, because only an operator's programs need it."""
        if name != "Rollout":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from quorate.client.rollout import Rollout

        return Rollout


__all__ = [
    "CLOSE_GRACE_S",
    "COMBINED_COUNT_MAX",
    "CONFLICT_COUNT_MAX",
    "ISOLATIONS",
    "NO_REPLY",
    "AuditLog",
    "Catalog",
    "ClosedError",
    "Combination",
    "Connection",
    "Consistency",
    "Contender",
    "Database",
    "Executor",
    "Held",
    "Indexer",
    "InnerTransaction",
    "Isolation",
    "Item",
    "Key",
    "KeyChange",
    "Keyspace",
    "KeyspaceSession",
    "Level",
    "LocalExecutor",
    "Lock",
    "Moment",
    "MoveStatus",
    "RangeKeyspace",
    "RangeTransaction",
    "RemoteExecutor",
    "Rollout",
    "Route",
    "SessionForgotten",
    "Siblings",
    "SqlConnection",
    "Term",
    "Transaction",
    "Value",
    "Versioned",
    "Watch",
    "WrongSettings",
    "abandon",
    "add_command",
    "back_off",
    "direct_call",
    "enclosing_blocks",
    "encode_request",
    "encode_value",
    "entry_of",
    "entry_span",
    "fork_count",
    "format_time",
    "is_tracing",
    "move_keys",
    "new_reader",
    "operation_name",
    "program_span",
    "set_enclosing_blocks",
    "signatures",
    "to_bytes",
    "to_span_context",
    "to_time",
    "transactional",
    "value_reader",
]
