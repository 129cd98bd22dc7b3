"""Commands for keys of any type: DEL, EXISTS, TYPE, RENAME, COPY, KEYS and others."""

from collections.abc import Sequence
from itertools import islice

from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import BYTES_PER_ELEMENT, LOOKED_UP, ORDERED
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import OK, CommandError, Reply, ReplyError, SimpleString, printable, wrong_arity
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import CELL_BYTES
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import KINDS, copy_value, decode_entry, encode_entry, value_bytes
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ALL, ONE, PATTERN_BYTE, TWO, check_key, glob_of
from quorate.node.store.commands.encodings import encoding_of
from quorate.node.store.state.eviction_ledger import counted_bytes
from quorate.node.store.state.ordered_keys import keys_in_order, random_key
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import load_before_replacing

command = family("keyspace", Where.ORDERED)

# Number of keys between two checks of the cost limit.
_STRIDE = 1_000


@command("DEL key …", -2, "write", ALL, works_in=Where.ANYWHERE)
@command("UNLINK key …", -2, "write fast", ALL, works_in=Where.ANYWHERE)
def _del(space: Space, args: list[bytes]) -> Reply:
    keys = args[1:]
    if absent := load_before_replacing(space, keys):
        keys = [key for key in keys if key not in absent]
    return sum(map(space.delete, keys))


@command("EXISTS key …: repeated keys are counted repeatedly", -2, "readonly fast", ALL, works_in=Where.ANYWHERE)
@command(
    "TOUCH key …: like EXISTS, but it counts as a use for eviction", -2, "readonly fast", ALL, works_in=Where.ANYWHERE
)
def _exists(space: Space, args: list[bytes]) -> Reply:
    return sum(space.find(key) is not None for key in args[1:])


def _type_name(space: Space, key: bytes) -> str:
    entry = space.find(key)
    return "none" if entry is None else KINDS[type(entry.value)].name


@command("TYPE key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
def _type(space: Space, args: list[bytes]) -> Reply:
    return SimpleString(_type_name(space, args[1]))


@command("RENAME key newkey", 3, "write", TWO, replaces=True)
@command("RENAMENX key newkey", 3, "write fast", TWO, replaces=False)
def _rename(space: Space, args: list[bytes], *, replaces: bool) -> Reply:
    source, target = args[1], args[2]
    entry = space.find(source)
    if entry is None:
        raise CommandError("ERR", "no such key")
    if source == target:
        return OK if replaces else 0
    check_key(space, target)
    if not replaces and space.find(target) is not None:
        return 0
    space.remove(source)
    space.put(target, entry.value, entry.expires_ms, entry.size_bytes)
    return OK if replaces else 1


def _other_space(space: Space, text: bytes) -> Space:
    db = integer(text)
    if not 0 <= db < len(space.store.spaces) or db == space.store.limits.system_database:
        raise CommandError("ERR", "DB index is out of range")
    return space.store.spaces[db]


@command("COPY source destination [DB index] [REPLACE]", -3, "write denyoom", TWO)
def _copy(space: Space, args: list[bytes]) -> Reply:
    target, replaces, position = space, False, 3
    while position < len(args):
        word = args[position].upper()
        if word == b"REPLACE":
            replaces = True
        elif word == b"DB" and position + 1 < len(args):
            position += 1
            target = _other_space(space, args[position])
        else:
            raise syntax_error()
        position += 1
    if target is space and args[1] == args[2]:
        raise CommandError("ERR", "source and destination objects are the same")
    entry = space.find(args[1])
    if entry is None or (not replaces and target.find(args[2]) is not None):
        return 0
    if isinstance(entry.value, Head):
        check_key(space, args[2])
        space.store.spend(sum(tree.count for tree in entry.value.trees()) // 4)
        space.store.spend_created(entry.value.size_bytes)
        target.put(args[2], entry.value.copy_to(space.store.pages.new_file()), entry.expires_ms)
        return 1
    if isinstance(entry.value, Stream):
        space.store.spend(ORDERED * (len(entry.value.blocks) + entry.value.record_count))
    elif not isinstance(entry.value, bytes):
        space.store.spend(LOOKED_UP * len(entry.value))
    space.store.spend_created(value_bytes(entry.value))
    target.put(args[2], copy_value(entry.value), entry.expires_ms)
    return 1


@command("MOVE key db", 3, "write fast", ONE, works_in=Where.DEFAULT)
def _move(space: Space, args: list[bytes]) -> Reply:
    target = _other_space(space, args[2])
    if target is space:
        raise CommandError("ERR", "source and destination objects are the same")
    entry = space.find(args[1])
    if entry is None or target.find(args[1]) is not None:
        return 0
    space.remove(args[1])
    target.put(args[1], entry.value, entry.expires_ms, entry.size_bytes)
    return 1


@command("KEYS pattern: returns the matching keys in order", 2, "readonly", works_in=Where.ANYWHERE)
def _keys(space: Space, args: list[bytes]) -> Reply:
    glob = glob_of(args[1])
    space.store.spend(PATTERN_BYTE * len(args[1]))
    keys = []
    for position, key in enumerate(keys_in_order(space, glob.prefix, prefix_end(glob.prefix)), 1):
        if position % _STRIDE == 0:
            space.store.spend(ORDERED * _STRIDE)
        keys.append(key)
    return list(glob.select(keys, space.store.spend_since_2))


@command(
    "QUORATE.SCAN start end limit: returns [key, value, version] in key order, start <= key < end",
    4,
    "readonly",
)
def _range_scan(space: Space, args: list[bytes]) -> Reply:
    """Return a range of keys. An empty end means no upper bound. The value is null if it is not a string."""
    limit = integer(args[3])
    if limit < 0:
        raise CommandError("ERR", "value is out of range, must be positive")
    rows: list[Reply] = []
    for key in islice(keys_in_order(space, args[1], args[2] or None), limit):
        if len(rows) % _STRIDE == _STRIDE - 1:
            space.store.spend(ORDERED * _STRIDE)
        entry = space.table.get(key)
        if entry is None:
            # Bypass the cache, so that a long scan does not evict the values that other commands use.
            data = space.store.base.get(space.prefix + key)
            assert data is not None, "a visible key is in the table or in the base"
            entry = decode_entry(data, has_elements=False)
        value = entry.value if isinstance(entry.value, bytes) else None
        space.store.spend_since_2(len(value or b"") // BYTES_PER_ELEMENT)
        if not space.store.is_querying:  # every replica may hold a copy from its disk
            space.store.spend_created(len(value or b""))
        rows.append([key, value, entry.version])
    return rows


@command("RANDOMKEY", 1, "readonly", works_in=Where.DEFAULT)
def _randomkey(space: Space, _args: list[bytes]) -> Reply:
    if space.store.draft is not None:
        space.store.draft.count_keys(space, with_services=True)
    return random_key(space)


@command("DBSIZE: includes expired keys that are not yet removed", 1, "readonly fast", works_in=Where.ANYWHERE)
def _dbsize(space: Space, _args: list[bytes]) -> Reply:
    if space.store.draft is not None:
        space.store.draft.count_keys(space, with_services=True)
    return space.count


@command(
    "MEMORY USAGE key [SAMPLES count]: returns the bytes of a key, as stored or as counted", -2, "readonly", (2, 2, 1)
)
def _memory(space: Space, args: list[bytes]) -> Reply:
    if args[1].upper() != b"USAGE":
        raise CommandError("ERR", f"MEMORY {printable(args[1])} is not supported; use MEMORY USAGE or INFO memory")
    if len(args) != 3 and (len(args) != 5 or args[3].upper() != b"SAMPLES" or integer(args[4]) < 0):
        raise syntax_error()
    entry = space.find(args[2])
    if entry is None:
        return None
    if space.ledger is not None:
        return counted_bytes(args[2], entry)
    if isinstance(entry.value, Head):
        return len(args[2]) + sum(tree.size_bytes + CELL_BYTES * tree.count for tree in entry.value.trees())
    space.store.spend(0 if isinstance(entry.value, bytes) else len(entry.value) // 2)
    space.store.spend_since_2(value_bytes(entry.value) // BYTES_PER_ELEMENT)
    size_bytes = len(args[2]) + len(encode_entry(entry))
    if space.store.format < 2:
        space.store.spend(size_bytes // BYTES_PER_ELEMENT)
    return size_bytes


def _check_object(args: Sequence[bytes]) -> ReplyError | None:
    word = args[1].upper()
    if word not in (b"ENCODING", b"REFCOUNT", b"IDLETIME", b"FREQ", b"HELP"):
        return ReplyError("ERR", f"unknown subcommand '{printable(args[1])}'. Try OBJECT HELP.")
    return None if len(args) == (2 if word == b"HELP" else 3) else wrong_arity(b"object|" + word)


@command(
    "OBJECT ENCODING | REFCOUNT | IDLETIME | FREQ key: returns the reply that Redis would give",
    -2,
    "readonly",
    (2, 2, 1),
    check=_check_object,
)
def _object(space: Space, args: list[bytes]) -> Reply:
    refusal = _check_object(args)
    if refusal is not None:
        return refusal
    word = args[1].upper()
    if word == b"HELP":
        return [SimpleString(line) for line in _OBJECT_HELP]
    entry = space.find(args[2])
    if entry is None:
        return None
    if word == b"ENCODING":
        return encoding_of(entry.value)
    return 1 if word == b"REFCOUNT" else space.store.eviction.use_of(space.db, args[2], wants_frequency=word == b"FREQ")


_OBJECT_HELP = (
    "OBJECT <subcommand> <key>. Subcommands are:",
    "ENCODING <key>",
    "    Return the encoding that Redis would choose for the value.",
    "FREQ <key>",
    "    Return the logarithmic access frequency; needs maxmemory and an LFU policy.",
    "IDLETIME <key>",
    "    Return the seconds since the last use; 0 without maxmemory.",
    "REFCOUNT <key>",
    "    Return 1.",
)
