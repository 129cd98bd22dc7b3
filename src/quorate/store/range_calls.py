"""Redis commands over ranges: a gateway reads their keys, runs the usual handlers, and commits the changes."""

from collections.abc import Callable, Sequence
from math import isnan
from typing import Final, NamedTuple, TypeAlias

from quorate.kernel import FORMAT, LogIndex
from quorate.kernel.errors import Corrupt
from quorate.protocols.transactions import (
    COLLECTION,
    EXPIRING,
    KEY_BYTES_MAX,
    KEY_COUNT_MAX,
    RESERVED,
    STRING,
    Rows,
    split_expiry,
)
from quorate.storage import MemoryBase
from quorate.store.command import COMMANDS, Command, keys_of
from quorate.store.commands.transactions import Watch, run_together, transaction_body
from quorate.store.limits import ARGUMENT_BYTES_MAX, LONG_VALUES_FORMAT, OLD_VALUE_BYTES_MAX, Limits
from quorate.store.reply import NIL_ARRAY, CommandError, Reply, ReplyError, unknown_command
from quorate.store.state.machine import KeyValueStore
from quorate.store.state.values import KINDS, Entry, Hash, List, Set, SortedSet, Value, decode_entry, encode_entry

Plain: TypeAlias = bytes | list[bytes] | set[bytes] | dict[bytes, bytes] | dict[bytes, float]
"""A string, list, set, hash or sorted set."""

ROW_BYTES_MAX: Final = ARGUMENT_BYTES_MAX - 256
"""Bytes of a key and its stored value, so that one request can restore them from a backup."""
_LIMITS: Final = Limits(database_count=1, pages=None)
_OLD_LIMITS: Final = Limits(database_count=1, pages=None, value_bytes_max=OLD_VALUE_BYTES_MAX)
_VERSIONS: Final = b"QUORATE.VERSIONS"
# The commands that use nothing but the values of their keys: all of these modules, and some others.
_MODULES: Final = (
    "bits",
    "counters",
    "expire",
    "hashes",
    "lists",
    "sets",
    "sorted_algebra",
    "sorted_ranges",
    "sorted_sets",
    "strings",
)
_OTHERS: Final = (b"DEL", b"UNLINK", b"EXISTS", b"TOUCH", b"TYPE", b"RENAME", b"RENAMENX", _VERSIONS)
_LISTINGS: Final = (b"SCAN", b"KEYS", b"DBSIZE")
_TYPE_NAMES: Final = [kind.name for kind in KINDS.values()]


class Call(NamedTuple):
    """One command, or the commands between MULTI and EXEC. The keys have no prefix."""

    commands: list[list[bytes]]
    keys: list[bytes]
    # None for a single command. The version of a watch is the time of its read.
    watches: list[Watch] | None
    # Whether a command that fails undoes the others.
    is_atomic: bool = False

    @property
    def is_watch(self) -> bool:
        """Whether it reads the versions for a WATCH."""
        return self.watches is None and self.commands[0][0] == _VERSIONS

    @property
    def is_listing(self) -> bool:
        """Whether it lists keys instead of naming them."""
        return self.watches is None and self.commands[0][0] in _LISTINGS


def parse_call(args: list[bytes], keyspace: str, prefix: bytes) -> Call | ReplyError:
    """Return the call for a request, or why it is refused."""
    if args[0] in _LISTINGS:
        return Call([args], [], None)
    body = transaction_body(args) if args[0] == b"QUORATE.EXEC" else None
    if body is None or body.holds:
        commands, watches = [args], None
    else:
        commands, watches = [command.args for command in body.commands], body.watches
    keys = [watch.key for watch in watches or ()]
    for command in commands:
        spec = COMMANDS.get(command[0]) if command else None
        if spec is None:
            return unknown_command(command or [b""])
        module = getattr(spec.handler, "func", spec.handler).__module__.rpartition(".")[2]
        if module not in _MODULES and command[0] not in _OTHERS:
            return ReplyError("ERR", f"'{spec.name}' is not available in keyspace {keyspace}, which is in ranges")
        keys += keys_of(spec, command)
    if len(keys) > KEY_COUNT_MAX or any(len(key) > KEY_BYTES_MAX for key in keys):
        return ReplyError("TOOLARGE", f"a request may have {KEY_COUNT_MAX:,} keys of at most {KEY_BYTES_MAX} bytes")
    if any(key.startswith(RESERVED, len(prefix)) for key in keys):
        return ReplyError("ERR", f"keys that begin with {len(RESERVED)} bytes 0xff are reserved for indexes")
    return Call(commands, [key[len(prefix) :] for key in keys], watches, body is not None and body.is_atomic)


def run_calls(
    calls: Sequence[Call],
    read: Rows,
    prefix: bytes,
    *,
    seed: int,
    now_ms: int,
    ahead_ms: int = 0,
    cluster_format: int = FORMAT,
) -> tuple[list[Reply], dict[bytes, bytes | None]]:
    """Return the replies to calls and their writes, given the rows of all their keys.

    `seed` is positive. `now_ms` is the time of the ranges, which is `ahead_ms` ahead of the calendar.
    """
    store = KeyValueStore(MemoryBase(), _LIMITS if cluster_format >= LONG_VALUES_FORMAT else _OLD_LIMITS)
    store.apply(LogIndex(seed), now_ms, [])
    store.log_time.offset_ms = ahead_ms
    space, times = store.spaces[0], {prefix + key: time for key, time, _value in read.rows}
    space.table = {prefix + key: _decode(value) for key, _time, value in read.rows if value is not None}
    space.due = {key: entry.expires_ms for key, entry in space.table.items() if entry and entry.expires_ms}
    for key in list(space.due):
        space.find(key)  # deletes it if it has expired, so it cannot return on a node with a slower clock

    def run(command: Command) -> Reply:
        return [read.at for _key in command.args[1:]] if command.args[0] == _VERSIONS else store.run(command)

    replies: list[Reply] = []
    for call in calls:
        store.reset_cost()  # the commands of a transaction count together
        if call.watches is None:
            replies.append(run(Command(0, call.commands[0])))
        elif any(times[watch.key] > watch.version or watch.key in space.dirty for watch in call.watches):
            replies.append(NIL_ARRAY)
        else:
            replies.append(_run_transaction(store, call, run))
    assert all(key in times for key in space.dirty), "commands write only the keys that they name"
    return replies, {key[len(prefix) :]: _encode(space.table[key]) for key in space.dirty}


def _run_transaction(store: KeyValueStore, call: Call, run: Callable[[Command], Reply]) -> Reply:
    dirty = dict(store.spaces[0].dirty)
    try:
        return run_together(store, [Command(0, args) for args in call.commands], run, is_atomic=call.is_atomic)
    except CommandError as undone:
        store.spaces[0].dirty = dirty
        return undone.reply


def type_name(value: bytes) -> str:
    """Return the Redis type of a stored value without its expiry."""
    return _TYPE_NAMES[0 if value[:1] == STRING else value[1] & 15]


def to_plain(stored: bytes) -> Plain:
    """Return a stored value as built-in types. Raise Corrupt."""
    match value := _decode(stored).value:
        case bytes():
            return value
        case List():
            return list(value)
        case Set():
            return set(value)
        case Hash():
            return dict(value)
        case SortedSet() if all(type(member) is bytes and type(score) is float for score, member in value.order):
            return value.scores
    raise Corrupt("a stored value has a type that ranges do not hold")


def is_valid(stored: bytes | None) -> bool:
    """Return whether a client may write a value, as it does when it restores a backup."""
    if stored is None or stored[:1] == STRING:
        return True
    expires_ms, value = split_expiry(stored)
    if value != stored and not 0 < expires_ms < 1 << 63:
        return False
    try:
        if value[:1] != COLLECTION or type_name(value) in ("string", "stream"):
            return value[:1] == STRING
        found = _decode(stored).value
    except (Corrupt, IndexError):
        return False
    return 0 < len(found) <= _LIMITS.element_count_max and (not isinstance(found, SortedSet) or _is_well_formed(found))


def _is_well_formed(value: SortedSet) -> bool:
    return len(value.order) == len(value.scores) and all(
        type(member) is bytes and type(score) is float and not isnan(score) for score, member in value.order
    )


def _decode(stored: bytes) -> Entry[Value]:
    expires_ms, value = split_expiry(stored)
    return Entry(value[1:] if value[:1] == STRING else decode_entry(value[1:]).value, 0, expires_ms)


def _encode(entry: Entry[Value] | None) -> bytes | None:
    if entry is None:
        return None
    value, expiry = entry.value, EXPIRING + entry.expires_ms.to_bytes(8) if entry.expires_ms else b""
    return expiry + (STRING + value if isinstance(value, bytes) else COLLECTION + encode_entry(Entry(value, 0, 0)))
