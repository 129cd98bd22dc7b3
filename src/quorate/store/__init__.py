"""The replicated state machine: Redis data types, sessions and transactions, in memory over an on-disk checkpoint."""

from quorate.common import queue_messages
from quorate.common.backend import Backend, Change, KeyspaceInfo, NodeInfo, PeerInfo, keyspace_reply
from quorate.common.caller import Answer, Caller
from quorate.common.commands import Command, Hold, Watch, needs_format, transaction, transaction_parts
from quorate.common.keys import ETCD_STATE, GRANTED_PREFIX, prefix_end
from quorate.common.limits import ARGUMENT_BYTES_MAX, Limits
from quorate.common.reply import (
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
from quorate.common.slots import SLOT_COUNT, place_of, slot_of
from quorate.common.stream_reads import StreamRead, stream_read
from quorate.datatypes.values import is_lasting
from quorate.kernel.deprecation import keep_old_names
from quorate.storage import MemoryBase
from quorate.store import access, decisions, leaderless, range_calls
from quorate.store import commands as _commands  # registers the commands
from quorate.store.access import User
from quorate.store.backend import LocalBackend, MemberInfo, key_counters
from quorate.store.command import BATCHES, COMMANDS, Batch, CommandSpec, all_keys, find, keys_of, known_name
from quorate.store.commands import phantoms
from quorate.store.commands.arguments import ScanOptions
from quorate.store.commands.queues import queue_counts
from quorate.store.commands.tenures import LAST_EPOCH, all_tenures, tenure_counts
from quorate.store.commands.transactions import named_keys, needs_space
from quorate.store.first_release.replay import FirstRelease
from quorate.store.glob import Glob
from quorate.store.lua.calls import SHARD_MARK
from quorate.store.state import eviction_settings as maxmemory
from quorate.store.state import log_time, page_audit
from quorate.store.state.machine import DEFECT, RAISE_FORMAT, KeyValueStore
from quorate.store.state.ordered_keys import Cursors, keys_in_order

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
    "Cursors",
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

keep_old_names(__name__)
