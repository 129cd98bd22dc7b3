"""Optimistic transactions and key versions, used by MULTI/WATCH and the Python API.

The version of a key is the revision of its last change. A transaction contains the versions that its reads returned. It
is applied atomically as one command, and only if none of them has changed.

An absent key has version 0. For WATCH, which must also notice that a key was created and removed again, it has version
-1 - r: it did not exist at revision r.
"""

from collections.abc import Sequence
from typing import Final

from quorate.base.common.commands import (
    TRANSACTIONS,
    Command,
    TransactionBody,
    Watch,
    transaction_parts,
)
from quorate.base.common.limits import CAPACITY_CODES, ORDERED
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import NIL_ARRAY, OK, CommandError, Reply, ReplyError
from quorate.kernel import Malformed
from quorate.node.store.command import Where, command, find, keys_of, known_name
from quorate.node.store.commands.arguments import ALL, ONE
from quorate.node.store.commands.strings import check_put
from quorate.node.store.commands.tenures import fenced, is_held
from quorate.node.store.state.space import Space, Store
from quorate.node.store.state.undo import Undo

_REFUSED_COUNT_MAX: Final = 4
_SKIPPED: Final = ReplyError("TOOLARGE", "not executed, because several earlier commands were too large")


def needs_space(command: Command) -> bool:
    """Return whether a command may increase the size of the state, according to the Redis flag `denyoom`."""
    if command.args[:1] == [b"QUORATE.EXEC"]:
        return any(needs_space(inner) for inner in transaction_parts(command))
    spec = find(command.args[0]) if command.args else None
    return spec is not None and "denyoom" in spec.flags


def named_keys(command: Command) -> list[bytes]:
    """Return the keys that a command accesses, including those inside a transaction; empty if there are none."""
    parts = transaction_parts(command) if command.args[0] == b"QUORATE.EXEC" else [command]
    specs = [(find(part.args[0]), part.args) for part in parts]
    return [key for spec, args in specs if spec is not None for key in keys_of(spec, args)]


def stored_keys(command: Command) -> list[bytes]:
    """Return `named_keys` without the names of locks, which belong to no keyspace."""
    parts = transaction_parts(command) if command.args[0] == b"QUORATE.EXEC" else [command]
    specs = [(find(part.args[0]), part.args) for part in parts]
    return [key for spec, args in specs if spec is not None for key in keys_of(spec, args)[spec.names_tenure :]]


def is_unchanged(watch: Watch, space: Space) -> bool:
    """Return whether a watched key still has its version."""
    found = version_of(space, watch.key)
    if watch.version >= 0 or found > 0:
        return found == watch.version
    return not space.store.removals.has_since(watch.key, -1 - watch.version)


def version_of(space: Space, key: bytes) -> int:
    """Return the version of a key, 0 if it does not exist."""
    entry = space.find(key)
    return 0 if entry is None else entry.version


@command("QUORATE.EXEC body: runs a transaction; see `transaction`", 2, "write denyoom", works_in=Where.ORDERED)
def _exec(space: Space, args: list[bytes]) -> Reply:
    try:
        body = TRANSACTIONS.decode(args[1], space.store.format)
    except Malformed as cause:
        raise CommandError("ERR", "the transaction cannot be decoded") from cause
    return run_transaction(space, body)


def run_transaction(space: Space, body: TransactionBody) -> Reply:
    """Check and run a transaction, in a shared group or on the gateway of ranges. Raise CommandError."""
    store = space.store
    system_db = store.limits.system_database
    dbs = [watch.db for watch in body.watches] + [inner.db for inner in body.commands]
    if space.db != system_db and system_db in dbs:
        # Clients can send this command with any body, but must not access the cluster metadata in that database.
        raise CommandError("ERR", "DB index is out of range")
    for inner in body.commands:
        if inner.args and inner.args[0] == b"QUORATE.EXEC":
            raise CommandError("ERR", "transactions cannot be nested")
        if inner.args[:1] == [b"SET"] and len(inner.args) > 2:
            check_put(space, inner.args[1], inner.args[2])  # Redis has no such limit, so MULTI must not lose a part
    for hold in body.holds:
        if not is_held(space, hold.name, hold.epoch):
            raise fenced(hold.name, hold.epoch)
    store.eviction.admit_transaction(body.commands)
    for watch in body.watches:
        if not 0 <= watch.db < len(store.spaces):
            raise CommandError("ERR", "DB index is out of range")
        store.moves.require_here(watch.db, watch.key)
        if not is_unchanged(watch, store.spaces[watch.db]):
            return NIL_ARRAY
    store.admit()
    store.spend(ORDERED * len(body.commands))
    if not body.is_atomic and store.format < 3:
        return _run_each(space, body.commands)
    return _run_together(store, body.commands, is_atomic=body.is_atomic)


def _run_together(store: Store, commands: Sequence[Command], *, is_atomic: bool) -> list[Reply]:
    """Run the commands of a transaction and return their replies.

    Raises:
        CommandError: a command was refused for capacity or cost, or it failed and `is_atomic` is set. All are undone.
    """
    replies: list[Reply] = []
    with Undo(store):
        for inner in commands:
            reply = store.run(inner)
            if isinstance(reply, ReplyError):
                if is_atomic:
                    raise CommandError(reply.code, reply.text)
                if reply.code in CAPACITY_CODES:
                    place = f"command {len(replies) + 1} ({known_name(inner.args[0])})"
                    raise CommandError(reply.code, f"transaction undone, because {place} was refused: {reply.text}")
            replies.append(reply)
    return replies


def _run_each(space: Space, commands: Sequence[Command]) -> list[Reply]:
    """Run a MULTI of format 1 or 2. Stop after several TOOLARGE, because the work before each is not charged."""
    replies: list[Reply] = []
    refused_count = 0
    for inner in commands:
        reply = _SKIPPED if refused_count >= _REFUSED_COUNT_MAX else space.store.run(inner)
        refused_count += isinstance(reply, ReplyError) and reply.code == "TOOLARGE" and space.store.format >= 2
        replies.append(reply)
    return replies


@command("QUORATE.VERSIONS key …: returns the versions of the keys", -2, "readonly", ALL, works_in=Where.ORDERED)
def _versions(space: Space, args: list[bytes]) -> Reply:
    return [version_of(space, key) or -1 - space.store.read_revision for key in args[1:]]


@command(
    "QUORATE.GET key: returns value and version of a string; null and 0 if it does not exist",
    2,
    "readonly fast",
    ONE,
    works_in=Where.ORDERED,
    classes="string",
)
def _get(space: Space, args: list[bytes]) -> Reply:
    entry = space.find_as(args[1], bytes)
    return [None, 0] if entry is None else [entry.value, entry.version]


@command(
    "QUORATE.EXPECT key start: fails with CONFLICT unless a string begins with these bytes; empty: unless it is absent",
    3,
    "readonly fast",
    ONE,
    since=3,
    works_in=Where.ORDERED,
    classes="string",
)
def _expect(space: Space, args: list[bytes]) -> Reply:
    """Compare a value. Unlike a version, a random value does not occur again after a restore."""
    entry = space.find_as(args[1], bytes)
    if not (entry is not None and entry.value.startswith(args[2]) if args[2] else entry is None):
        raise CommandError("CONFLICT", "a key does not have the expected value")
    return OK


def _check_version(space: Space, key: bytes, version: int | None) -> None:
    found = version_of(space, key)
    if version is not None and version != found:
        raise CommandError("CONFLICT", f"the key has version {found}, not {version}")


@command(
    "QUORATE.PUT key value [VERSION n] [TTL ms]: returns the new version; n = 0 requires a missing key",
    -3,
    "write denyoom",
    ONE,
    works_in=Where.ORDERED,
    classes="string",
)
def _put(space: Space, args: list[bytes]) -> Reply:
    if len(args) == 3:
        check_put(space, args[1], args[2])
        space.put(args[1], args[2])
        return space.store.revision + 1
    version, expires_ms = None, 0
    if len(args) % 2 == 0:
        raise syntax_error()
    for word, text in zip(args[3::2], args[4::2], strict=True):
        match word.upper():
            case b"VERSION":
                version = integer(text)
            case b"TTL":
                ttl_ms = integer(text)
                if not 0 < ttl_ms < 1 << 62:
                    raise CommandError("ERR", "invalid expire time in 'quorate.put' command")
                expires_ms = space.store.horizon_ms + ttl_ms
            case _:
                raise syntax_error()
    check_put(space, args[1], args[2])
    _check_version(space, args[1], version)
    space.put(args[1], args[2], expires_ms)
    return space.store.revision + 1


@command(
    "QUORATE.DELETE key [VERSION n]: returns 1 if the key existed, else 0", -2, "write", ONE, works_in=Where.ORDERED
)
def _delete(space: Space, args: list[bytes]) -> Reply:
    if len(args) not in (2, 4) or (len(args) == 4 and args[2].upper() != b"VERSION"):
        raise syntax_error()
    _check_version(space, args[1], integer(args[3]) if len(args) == 4 else None)
    return int(space.delete(args[1]))


@command("QUORATE.TICK: advances log time, which removes expired keys; has no other effect", 1, "write fast")
def _tick(_space: Space, _args: list[bytes]) -> Reply:
    return 0
