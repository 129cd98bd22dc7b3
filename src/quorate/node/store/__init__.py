"""The replicated state machine: Redis data types, sessions and transactions, in memory over an on-disk checkpoint."""

from quorate.base.common import queue_messages
from quorate.base.common.backend import Backend, Change, KeyspaceInfo, NodeInfo, PeerInfo, keyspace_reply
from quorate.base.common.caller import Answer, Caller
from quorate.base.common.commands import Command, Hold, Watch, needs_format, transaction, transaction_parts
from quorate.base.common.keys import ETCD_STATE, GRANTED_PREFIX, prefix_end
from quorate.base.common.limits import ARGUMENT_BYTES_MAX, Limits
from quorate.base.common.reply import (
    NEEDS_LOG,
    NIL_ARRAY,
    OK,
    PONG,
    QUEUED,
    CommandError,
    Coordinate,
    KeyedRows,
    NeedsLog,
    NilArray,
    Pairs,
    Reply,
    ReplyError,
    ReplySet,
    SimpleString,
    format_double,
    unknown_command,
    wrong_arity,
)
from quorate.base.common.slots import SLOT_COUNT, place_of, slot_of
from quorate.base.common.stream_reads import StreamRead, stream_read
from quorate.base.datatypes.values import is_lasting
from quorate.node.storage import MemoryBase
from quorate.node.store import access, decisions, leaderless, range_calls
from quorate.node.store import commands as _commands  # registers the commands
from quorate.node.store.access import User
from quorate.node.store.backend import LocalBackend, MemberInfo, key_counters
from quorate.node.store.command import BATCHES, COMMANDS, Batch, CommandSpec, all_keys, find, keys_of, known_name
from quorate.node.store.commands import phantoms
from quorate.node.store.commands.arguments import ScanOptions
from quorate.node.store.commands.event_holds import overdue_streams
from quorate.node.store.commands.queues import queue_counts
from quorate.node.store.commands.tenures import LAST_EPOCH, all_tenures, tenure_counts
from quorate.node.store.commands.transactions import named_keys, needs_space
from quorate.node.store.first_release.replay import FirstRelease
from quorate.node.store.glob import Glob
from quorate.node.store.lua.calls import SHARD_MARK
from quorate.node.store.state import eviction_settings as maxmemory
from quorate.node.store.state import log_time, page_audit
from quorate.node.store.state.machine import DEFECT, RAISE_FORMAT, KeyValueStore
from quorate.node.store.state.ordered_keys import keys_in_order

assert _commands.__name__, "importing the package registers the commands"

__all__ = [
    "ARGUMENT_BYTES_MAX",
    "BATCHES",
    "COMMANDS",
    "DEFECT",
    "ETCD_STATE",
    "GRANTED_PREFIX",
    "LAST_EPOCH",
    "NEEDS_LOG",
    "NIL_ARRAY",
    "OK",
    "PONG",
    "QUEUED",
    "RAISE_FORMAT",
    "SHARD_MARK",
    "SLOT_COUNT",
    "Answer",
    "Backend",
    "Batch",
    "Caller",
    "Change",
    "Command",
    "CommandError",
    "CommandSpec",
    "Coordinate",
    "FirstRelease",
    "Glob",
    "Hold",
    "KeyValueStore",
    "KeyedRows",
    "KeyspaceInfo",
    "Limits",
    "LocalBackend",
    "MemberInfo",
    "MemoryBase",
    "NeedsLog",
    "NilArray",
    "NodeInfo",
    "Pairs",
    "PeerInfo",
    "Reply",
    "ReplyError",
    "ReplySet",
    "ScanOptions",
    "SimpleString",
    "StreamRead",
    "User",
    "Watch",
    "access",
    "all_keys",
    "all_tenures",
    "decisions",
    "find",
    "format_double",
    "is_lasting",
    "key_counters",
    "keys_in_order",
    "keys_of",
    "keyspace_reply",
    "known_name",
    "leaderless",
    "log_time",
    "maxmemory",
    "named_keys",
    "needs_format",
    "needs_space",
    "overdue_streams",
    "page_audit",
    "phantoms",
    "place_of",
    "prefix_end",
    "queue_counts",
    "queue_messages",
    "range_calls",
    "slot_of",
    "stream_read",
    "tenure_counts",
    "transaction",
    "transaction_parts",
    "unknown_command",
    "wrong_arity",
]
