"""QUORATE.*: commands that Redis does not have. The Quorate client uses them on the same port."""

from functools import partial
from hashlib import blake2b

import msgspec

from quorate.kernel import RequestKey
from quorate.node.doors.resp import access, once
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, DoorCommand, InMulti, NoReply, door_command, find_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, Command, CommandSpec, ReplyError, unknown_command


def _inner(call: list[bytes]) -> CommandSpec | ReplyError:
    """Return the description of a nested command and convert its name, or return why it is not allowed."""
    spec = find_command(call[0])
    if spec is None:
        return unknown_command(call)
    if isinstance(spec, DoorCommand):
        return ReplyError("UNSUPPORTED", f"'{spec.name}' does not access the store and cannot be used here")
    if not spec.accepts(len(call)):
        return spec.arity_error()
    call[0] = spec.upper_name
    return spec


def _number(text: bytes, minimum: int) -> int | None:
    value = int(text) if text.isdigit() and len(text) < 20 else -1
    return value if minimum <= value <= once.NUMBER_MAX else None


@door_command(
    "QUORATE.ONCE",
    -4,
    "Applies a command exactly once, even if it is retried: QUORATE.ONCE client sequence command [arg ...]. "
    "Sequence 0 opens the session and executes nothing.",
    "write",
    in_multi=InMulti.REFUSE,
)
def _once(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    client, sequence = _number(args[1], 0), _number(args[2], 0)
    if client is None or sequence is None:
        return ReplyError("ERR", "client and sequence must be between 0 and 2^63-1")
    call = args[3:]
    spec = _inner(call)
    if isinstance(spec, ReplyError):
        return spec
    if connection.server.is_paused(is_write=True) or not connection.pipeline.begin(is_write=True):
        return NOT_YET
    if not (user := connection.account.user).is_unrestricted:  # it must not get the stored reply of another user
        client = int.from_bytes(blake2b(f"{client} {user.name}".encode(), digest_size=8).digest()) & once.NUMBER_MAX
    connection.server.backend.write(Command(connection.db, call, RequestKey(client, sequence)), connection)
    return NO_REPLY


@door_command(
    "QUORATE.BATON",
    -2,
    "Tells an SQL client of 0.2.0 to queue for its turn: QUORATE.BATON key [message].",
    "write",
    keys=(1, 1, 1),
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _baton(_connection: Connection, _args: list[bytes]) -> DoorReply:
    # After a refusal, such a client does not ask for a minute. After a null reply it would ask in every transaction.
    return ReplyError("ERR", "this node passes no batons; queue for the turn with QUORATE.TAKE")


@door_command(
    "QUORATE.READ",
    -3,
    "Reads with the given consistency: QUORATE.READ linearizable|local command [arg ...].",
    "readonly",
    in_multi=InMulti.REFUSE,
)
def _read(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    level = args[1].lower()
    if level not in (b"linearizable", b"local"):
        return ReplyError("ERR", "consistency must be 'linearizable' or 'local'")
    call = args[2:]
    spec = _inner(call)
    if isinstance(spec, ReplyError):
        return spec
    if spec.is_write:
        return ReplyError("ERR", f"'{spec.name}' is a write command; QUORATE.READ accepts only reads")
    command = Command(connection.db, call)
    if level == b"linearizable":
        return NO_REPLY if connection.issue(command, spec) else NOT_YET
    # A stale read must not follow a write of the same connection, so it waits until the writes are answered.
    if connection.pipeline.has_writes or not connection.pipeline.begin(is_write=False):
        return NOT_YET
    connection.server.backend.read_local(command, connection)
    return NO_REPLY


_declare_watch = partial(door_command, flags="pubsub noscript", barrier=True, in_multi=InMulti.REFUSE)


@_declare_watch(
    "QUORATE.WATCH", -2, "Pushes changes of keys with a prefix: QUORATE.WATCH prefix [revision]. RESP3 only."
)
def _watch(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    """Watch a prefix.

    The reply contains the revision after which every change is pushed, and whether changes since the given one were
    missed.
    """
    if connection.output.protocol != 3:
        return ReplyError("ERR", "QUORATE.WATCH needs RESP3: send HELLO 3 first")
    seen = _number(args[2], 0) if len(args) == 3 else None
    if len(args) > 3 or (len(args) == 3 and seen is None):
        return ReplyError("ERR", "revision is not an integer or out of range")
    refusal = connection.server.memory.name_limit_error(connection.get_session())
    if refusal is not None:
        return refusal
    watches, name = connection.server.watches, (connection.db, args[1])
    if isinstance(revision := watches.begin(connection, *name), ReplyError):
        return revision
    if name in watches.subscriptions and (failure := access.awaited(connection, partial(watches.start, name))):
        if isinstance(failure, ReplyError):
            watches.remove(connection, name)
        return failure
    # Changes are not stored: a client that missed some must read again.
    is_missed = seen is not None and (seen < revision or name in watches.subscriptions)
    reply: dict[bytes, DoorReply] = {b"prefix": args[1], b"revision": revision, b"missed": is_missed}
    return reply


@_declare_watch(
    "QUORATE.UNWATCH", -1, "Stops pushing changes of the given prefixes, or of all: QUORATE.UNWATCH [prefix ...]."
)
def _unwatch(connection: Connection, args: list[bytes]) -> DoorReply:
    watches = connection.server.watches
    if len(args) == 1:
        watches.leave(connection)
    for prefix in args[1:]:
        watches.remove(connection, (connection.db, prefix))
    return OK


@door_command("QUORATE.STATUS", -1, "Returns the status of this node and its peers as JSON.", "fast loading stale")
def _status(connection: Connection, args: list[bytes]) -> DoorReply:
    server = connection.server
    if len(args) == 1:
        return msgspec.json.encode(server.status())
    if len(args) > 2 or args[1].upper() != b"PROBLEMS":
        return ReplyError("ERR", "syntax error; expected QUORATE.STATUS [PROBLEMS]")
    return msgspec.json.encode(msgspec.structs.asdict(server.status()) | server.problems())


@door_command(
    "QUORATE.PROBE",
    1,
    "Takes as long as a read on this node, and fails if clients should use another node.",
    "noscript",
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _probe(connection: Connection, _args: list[bytes]) -> DoorReply | NoReply:
    return _admin(connection, b"PROBE", [])


_declare_admin = partial(door_command, flags="admin noscript", in_multi=InMulti.REFUSE)


@_declare_admin("QUORATE.REPORT", 1, "Returns the events, metrics and configuration of this node as JSON.")
def _report(connection: Connection, _args: list[bytes]) -> DoorReply:
    report = connection.server.report
    if report is None:
        return ReplyError("ERR", "this store is not a member of a cluster")
    return report()


def _admin(connection: Connection, name: bytes, args: list[bytes]) -> DoorReply | NoReply:
    """Send an administrative command to the node."""
    if not connection.pipeline.begin(is_write=True):
        return NOT_YET
    connection.server.backend.admin(name, args, connection)
    return NO_REPLY


_MEMBERS_USAGE = (
    "QUORATE.MEMBERS [ADD id peer-address redis-address | SPARE id peer-address redis-address | EDGE id peer-address "
    "| REMOVE id [FORCE] | REPLACE id [new-id peer-address redis-address] [FORCE]]"
)


@_declare_admin(
    "QUORATE.MEMBERS",
    -1,
    f"Lists or changes the members: {_MEMBERS_USAGE}.",
)
def _members(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    match [args[1].upper() if len(args) > 1 else b"", len(args)]:
        case [b"", 1]:
            return _admin(connection, b"MEMBERS", [])
        case [b"ADD" | b"SPARE", 5] | [b"REPLACE", 3 | 6] | [b"EDGE", 4] | [b"REMOVE", 3] if (
            _number(args[2], 1) is not None
        ):
            return _admin(connection, args[1].upper(), args[2:])
        case [b"REMOVE", 4] | [b"REPLACE", 4 | 7] if _number(args[2], 1) is not None and args[-1].upper() == b"FORCE":
            return _admin(connection, args[1].upper(), [*args[2:-1], b"FORCE"])
        case _:
            return ReplyError("ERR", _MEMBERS_USAGE)


@_declare_admin("QUORATE.TRANSFER", 2, "Transfers leadership to another node: QUORATE.TRANSFER id.")
def _transfer(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if _number(args[1], 1) is None:
        return ReplyError("ERR", "node id must be an integer of at least 1")
    return _admin(connection, b"TRANSFER", args[1:])


@_declare_admin("QUORATE.RESTART", -1, "Stops this node and executes its program again: QUORATE.RESTART [FORCE].")
def _restart(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if (options := [arg.upper() for arg in args[1:]]) not in ([], [b"FORCE"]):
        return ReplyError("ERR", "syntax error")
    return _admin(connection, b"RESTART", options)


@_declare_admin("QUORATE.RESTORED", 2, "Shows or changes a restored copy: QUORATE.RESTORED SHOW | RELEASE | PROMOTE.")
def _restored(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return _admin(connection, b"RESTORED", [args[1].upper()])


@_declare_admin("QUORATE.SNAPSHOT", 1, "Creates a checkpoint now, so that the log before it can be deleted.")
@_declare_admin("QUORATE.FINALIZE", 1, "Raises the cluster to the newest format; older versions can then not return.")
@_declare_admin("QUORATE.RELOAD", 1, "Reads the configuration file and the certificates of this node again.")
@_declare_admin("QUORATE.CHECK", 1, "Fails if this node would refuse its configuration file; changes nothing.")
@_declare_admin("QUORATE.SETTLE", 1, "Waits for the followers of this node; returns a group that needs this node.")
@_declare_admin("QUORATE.TESTALERT", 1, "Makes this node call the addresses of [alerts] with a test message.")
@_declare_admin("QUORATE.DRAIN", 1, "Transfers the leadership of all groups and ranges to other nodes.")
def _action(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return _admin(connection, args[0].upper().removeprefix(b"QUORATE."), [])


@_declare_admin(
    "QUORATE.REPAIR",
    -2,
    "Repairs this node's replicas of a leaderless keyspace: QUORATE.REPAIR keyspace [timeout-ms].",
)
def _repair(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if len(args) > 3 or (len(args) == 3 and _number(args[2], 1) is None):
        return ReplyError("ERR", "QUORATE.REPAIR keyspace [timeout-ms]")
    return _admin(connection, b"REPAIR", args[1:])


@_declare_admin(
    "QUORATE.ABSORB",
    -3,
    "Merges cells of a backup into this node's data: QUORATE.ABSORB keyspace rule [key piece-count piece ...].",
    flags="admin write noscript",
)
def _absorb(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return _admin(connection, b"ABSORB", args[1:])


@_declare_admin("QUORATE.MOVE", -3, "Starts, cancels or reports a move into ranges, for `quorate cluster move keys`.")
def _move(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if len(args) > 4 or (len(args) == 4 and _number(args[3], 0) is None):
        return ReplyError("ERR", "QUORATE.MOVE keyspace START | FORCE | CANCEL | STATUS [first]")
    return _admin(connection, b"MOVE", args[1:])


@_declare_admin(
    "QUORATE.POSTGRESQL",
    -2,
    "For `quorate postgresql`: QUORATE.POSTGRESQL LOGIN | ACTIVITY | SWITCHOVER id [ABANDON-IF-BUSY] | DRAINS ms | "
    "SETTINGS | UPGRADE | ADOPT.",
)
def _postgresql(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return _admin(connection, b"POSTGRESQL", [args[1].upper(), *args[2:]])


@_declare_admin("QUORATE.BACKUP", -2, "Streams all data to `quorate backup`.", flags="admin readonly noscript")
def _backup(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    # A backup contains the secret from which the passwords of PostgreSQL's superusers are derived.
    if not connection.account.user.may_run("quorate.postgresql") and connection.server.backend.info().postgresql:
        return ReplyError(
            "NOPERM", "a backup reveals the passwords of PostgreSQL's superusers, so it also needs +quorate.postgresql"
        )
    return _admin(connection, b"BACKUP", args[1:])
