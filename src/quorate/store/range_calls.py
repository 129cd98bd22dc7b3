"""Redis commands over ranges: a gateway reads their keys, runs the usual handlers, and commits the changes."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.kernel import LogIndex
from quorate.protocols.transactions import KEY_BYTES_MAX, KEY_COUNT_MAX, STRING, Rows
from quorate.storage import MemoryBase
from quorate.store.command import COMMANDS, Command, keys_of
from quorate.store.commands.transactions import Watch, transaction_body
from quorate.store.limits import Limits
from quorate.store.reply import NIL_ARRAY, Reply, ReplyError, unknown_command
from quorate.store.state.machine import KeyValueStore
from quorate.store.state.values import Entry, Value, decode_entry, encode_entry

_COLLECTION: Final = b"\1"
_LIMITS: Final = Limits(database_count=1)
_VERSIONS: Final = b"QUORATE.VERSIONS"
# The commands that use nothing but the values of their keys: all of these modules, and some others.
_MODULES: Final = (
    "bits",
    "counters",
    "hashes",
    "lists",
    "sets",
    "sorted_algebra",
    "sorted_ranges",
    "sorted_sets",
    "strings",
)
_OTHERS: Final = (b"DEL", b"UNLINK", b"EXISTS", b"TOUCH", b"TYPE", b"RENAME", b"RENAMENX", b"TTL", b"PTTL", _VERSIONS)
_EXPIRY_WORDS: Final = (b"EX", b"PX", b"EXAT", b"PXAT")


class Call(NamedTuple):
    """One command, or the commands between MULTI and EXEC. The keys have no prefix."""

    commands: list[list[bytes]]
    keys: list[bytes]
    # None for a single command. The version of a watch is the time of its read.
    watches: list[Watch] | None

    @property
    def is_watch(self) -> bool:
        """Whether it reads the versions for a WATCH."""
        return self.watches is None and self.commands[0][0] == _VERSIONS


def parse_call(args: list[bytes], keyspace: str, prefix: bytes) -> Call | ReplyError:
    """Return the call for a request, or why it is refused."""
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
        has_expiry = spec.name == "set" and any(word.upper() in _EXPIRY_WORDS for word in command[3:])
        if has_expiry or spec.name in ("setex", "psetex", "getex"):
            return ReplyError(
                "ERR", f"'{spec.name}' is refused: keys do not expire in keyspace {keyspace}, which is in ranges"
            )
        if module not in _MODULES and command[0] not in _OTHERS:
            return ReplyError("ERR", f"'{spec.name}' is not available in keyspace {keyspace}, which is in ranges")
        keys += keys_of(spec, command)
    if len(keys) > KEY_COUNT_MAX or any(len(key) > KEY_BYTES_MAX for key in keys):
        return ReplyError("TOOLARGE", f"a request may have {KEY_COUNT_MAX:,} keys of at most {KEY_BYTES_MAX} bytes")
    return Call(commands, [key[len(prefix) :] for key in keys], watches)


def run_calls(
    calls: Sequence[Call], read: Rows, prefix: bytes, seed: int
) -> tuple[list[Reply], dict[bytes, bytes | None]]:
    """Return the replies to calls and their writes, given the rows of all their keys. `seed` is positive."""
    store = KeyValueStore(MemoryBase(), _LIMITS)
    store.apply(LogIndex(seed), 0, [])
    space, times = store.spaces[0], {prefix + key: time for key, time, _value in read.rows}
    space.table = {prefix + key: _decode(value) for key, _time, value in read.rows if value is not None}

    def run(args: list[bytes]) -> Reply:
        return [read.at for _key in args[1:]] if args[0] == _VERSIONS else store.proceed([Command(0, args)])[0]

    replies: list[Reply] = []
    for call in calls:
        if call.watches is None:
            replies.append(run(call.commands[0]))
        elif any(times[watch.key] > watch.version or watch.key in space.dirty for watch in call.watches):
            replies.append(NIL_ARRAY)
        else:
            replies.append([run(args) for args in call.commands])
    assert all(key in times for key in space.dirty), "commands write only the keys that they name"
    return replies, {key[len(prefix) :]: _encode(space.table[key]) for key in space.dirty}


def _decode(data: bytes) -> Entry[Value]:
    return Entry(data[1:], 0, 0) if data[:1] == STRING else decode_entry(data[1:])


def _encode(entry: Entry[Value] | None) -> bytes | None:
    if entry is None:
        return None
    return STRING + entry.value if isinstance(entry.value, bytes) else _COLLECTION + encode_entry(entry)
