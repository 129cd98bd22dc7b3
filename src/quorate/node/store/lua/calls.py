"""The commands that a script calls, and Redis' rules for converting between replies and the values of a script."""

from itertools import chain, count, takewhile
from typing import TYPE_CHECKING, Any, Final

from quorate.base.common.commands import Command
from quorate.base.common.limits import SHORTAGE_KEY
from quorate.base.common.numbers import INT_MAX, INT_MIN
from quorate.base.common.reply import (
    OK,
    PONG,
    CommandError,
    KeyedRows,
    NilArray,
    Pairs,
    Reply,
    ReplyError,
    ReplySet,
    SimpleString,
    format_double,
    printable,
)
from quorate.base.common.slots import place_of
from quorate.node.store.command import COMMANDS, keys_of
from quorate.node.store.commands.flush import sparing_services
from quorate.node.store.lua.libraries import text
from quorate.node.store.state.space import Space

if TYPE_CHECKING:
    from quorate.node.store.access import Guard

SHARD_MARK: Final = b"\x00shard:"
"""Distinguishes shard channels from other channels in published messages."""
_ARGUMENT_TYPES: Final = frozenset((bytes, int, float))
_RANDOM_KEY_COST: Final = 4_000
_WHOLE_DATABASE: Final = (b"KEYS", b"SCAN", b"RANDOMKEY", b"DBSIZE", b"FLUSHDB", b"FLUSHALL")


class Calls:
    """Runs the commands of one script."""

    def __init__(self, space: Space, guard: "Guard | None", *, is_readonly: bool) -> None:
        self._declared = declared = space.store.declared_keys
        if declared and guard:  # in the store of a gateway, the keyspace is database 0
            areas = [one._replace(db=0, is_raft=True) for one in guard.areas if one.name == declared.keyspace]
            guard = guard._replace(areas=areas)
        self._guard = guard
        self._store = space.store
        self._db = space.db
        self._is_readonly = is_readonly
        self._has_written = False

    def run(self, values: tuple[Any, ...]) -> Reply:
        """Return the reply to the arguments of `redis.call`."""
        if not values:
            return ReplyError("ERR", "Please specify at least one argument for this redis lib call")
        if not _ARGUMENT_TYPES.issuperset(map(type, values)):
            return ReplyError("ERR", "Lua redis lib command arguments must be strings or integers")
        args = [value if type(value) is bytes else b"%.17g" % value for value in values]
        name = args[0] = args[0].upper()
        spec, limits = COMMANDS.get(name), self._store.limits
        if self._declared is not None and (refused := self._declared.refusal(args)) is not None:
            return refused
        if self._guard is not None and (denied := self._denial(self._guard, args)) is not None:
            return denied
        if spec is None or spec.since > self._store.format:
            return self._run_port_command(args)
        if "noscript" in spec.flags or name.startswith(b"QUORATE."):
            return ReplyError("ERR", f"This Redis command is not allowed from script: {spec.name}")
        if not spec.accepts(len(args)):
            return ReplyError("ERR", "Wrong number of args calling Redis command from script")
        if spec.is_write and self._is_readonly:
            return ReplyError("ERR", "Write commands are not allowed from read-only scripts.")
        if limits.group_count > 1 and (
            name in _WHOLE_DATABASE
            or any(place_of(key, limits.group_count) != limits.group_place for key in keys_of(spec, args))
        ):
            return ReplyError("ERR", "Script attempted to access a non local key; give all its keys the same {tag}")
        if spec.is_write and not self._has_written:
            if "denyoom" in spec.flags and self._store.system_space.peek(SHORTAGE_KEY) is not None:
                return ReplyError("DISKFULL", "most nodes are short of disk space, so a script may not add data")
            self._has_written = True
        if self._store.format >= 3:
            if name == b"RANDOMKEY":
                self._store.spend(min(self._store.spaces[self._db].count, _RANDOM_KEY_COST))
        elif name == b"RANDOMKEY" or (name == b"SCAN" and args[1] != b"0"):
            self._store.spend(self._store.spaces[self._db].count)  # they search among the keys
        if name == b"FLUSHDB" and self._store.format >= 3:
            args = sparing_services(args)
        return self._store.run(Command(self._db, args))

    def _denial(self, guard: "Guard", args: list[bytes]) -> ReplyError | None:
        try:
            if (spec := COMMANDS.get(args[0])) is not None and not args[0].startswith(b"QUORATE."):
                guard.check(self._db, args, spec)
            elif args[0] in (b"PUBLISH", b"SPUBLISH", b"SELECT"):
                guard.check_use(args[0].decode().lower(), args)
        except CommandError as denied:
            return denied.reply
        return None

    def is_permitted(self, args: list[bytes]) -> bool | None:
        """Return whether the user of the script may make a call; None if scripts have no such command."""
        spec = COMMANDS.get(args[0])
        is_known = spec is not None and spec.since <= self._store.format and not args[0].startswith(b"QUORATE.")
        if not is_known and args[0] not in (b"TIME", b"PING", b"ECHO", b"SELECT", b"PUBLISH", b"SPUBLISH"):
            return None
        return self._guard is None or self._denial(self._guard, args) is None

    def _run_port_command(self, args: list[bytes]) -> Reply:
        store = self._store
        match args:
            case [b"TIME"]:
                date_ms = store.log_time.to_date(store.horizon_ms)
                return [b"%d" % (date_ms // 1000), b"%d" % (date_ms % 1000 * 1000)]
            case [b"PING"]:
                return PONG
            case [b"PING" | b"ECHO", message]:
                return message
            case [b"SELECT", number]:
                db = int(number) if number.isdigit() and len(number) < 4 else len(store.spaces)
                if db >= len(store.spaces) or db == store.limits.system_database:
                    return ReplyError("ERR", "DB index is out of range")
                self._db = db
                return OK
            case [b"PUBLISH" | b"SPUBLISH" as name, channel, message]:
                if self._is_readonly:
                    return ReplyError("ERR", "Write commands are not allowed from read-only scripts.")
                if store.on_publish is not None:
                    store.on_publish(channel if name == b"PUBLISH" else SHARD_MARK + channel, message)
                return 0  # the number of subscribers differs between nodes
        return ReplyError("ERR", f"Unknown command, or this command is not allowed from script: {printable(args[0])}")


def from_reply(reply: Reply, protocol: int) -> Any:
    """Return the value that a script sees for a reply, in the RESP version that it chose."""
    is_flat = protocol == 2
    match reply:
        case bytes() | int():
            return reply
        case None | NilArray():
            return False if is_flat else None
        case KeyedRows() if not is_flat:
            return {b"map": dict(from_reply(list(reply), protocol))}
        case list():
            return [from_reply(item, protocol) for item in reply]
        case SimpleString():
            return {b"ok": reply.text}
        case ReplyError():
            return {b"err": str(reply)}
        case float():
            return format_double(reply) if is_flat else {b"double": float(reply)}
        case ReplySet():
            return reply.items if is_flat else {b"set": dict.fromkeys(reply.items, True)}
    pairs = reply.items() if isinstance(reply, dict) else reply.items
    items = [[from_reply(key, protocol), from_reply(value, protocol)] for key, value in pairs]
    if is_flat:
        return list(chain.from_iterable(items))
    return items if isinstance(reply, Pairs) else {b"map": dict(items)}


def to_reply(value: Any, protocol: int) -> Reply:
    """Return the reply for the result of a script."""
    match value:
        case bytes():
            return value
        case bool():
            return value if protocol == 3 else (1 if value else None)
        case int() | float():
            return int(value) if INT_MIN <= value <= INT_MAX else INT_MIN
        case {b"err": bytes(message)}:
            return error_of(message)
        case {b"ok": bytes(status)}:
            return SimpleString(_line(status))
        case {b"double": int(number) | float(number)}:
            return float(number)
        case {b"map": dict(table)}:
            return {to_reply(key, protocol): to_reply(item, protocol) for key, item in table.items()}
        case {b"set": dict(table)}:
            return ReplySet([text(member) for member in table])
        case dict():
            return [to_reply(value[index], protocol) for index in takewhile(value.__contains__, count(1))]
    return None


def error_of(message: bytes) -> ReplyError:
    """Return the error whose code is the first word of a message; ERR if it has only one word."""
    code, _, rest = _line(message).removeprefix("-").strip().partition(" ")
    return ReplyError(code, rest) if rest else ReplyError("ERR", code)


def _line(message: bytes) -> str:
    return message[:1000].decode("utf-8", "replace").replace("\r", " ").replace("\n", " ")
