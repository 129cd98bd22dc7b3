"""COMMAND: describes the commands of the store and those that the server executes itself."""

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import DOOR_COMMANDS, Container, DoorCommand, find_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, NIL_ARRAY, CommandSpec, Glob, ReplyError, SimpleString, access, keys_of

command = Container("COMMAND", "Describes the available commands.", "loading stale", default=b"INFO")


def _all_commands() -> list[CommandSpec]:
    """Return every command, sorted by name."""
    return [spec for _, spec in sorted({**COMMANDS, **DOOR_COMMANDS}.items())]


def _entry(spec: CommandSpec) -> DoorReply:
    """Return the COMMAND INFO entry of a command."""
    return [
        spec.name.encode(),
        spec.arity,
        [SimpleString(word) for word in spec.flags],
        spec.first_key,
        spec.last_key,
        spec.step,
        [SimpleString(f"@{title}") for title in sorted(access.classes_of(spec.name))],
        [],
        [],
        [],
    ]


@command("COUNT", 2, "Returns the number of commands.")
def _count(_connection: Connection, _args: list[bytes]) -> DoorReply:
    return len(_all_commands())


@command("INFO", -2, "Returns the details of commands: COMMAND INFO [name ...].")
def _info(_connection: Connection, args: list[bytes]) -> DoorReply:
    found = map(find_command, args[2:]) if len(args) > 2 else _all_commands()
    return [NIL_ARRAY if spec is None else _entry(spec) for spec in found]


@command("DOCS", -2, "Returns the documentation of commands: COMMAND DOCS [name ...].")
def _docs(_connection: Connection, args: list[bytes]) -> DoorReply:
    found = map(find_command, args[2:]) if len(args) > 2 else _all_commands()
    return {
        spec.name.encode(): {
            b"summary": spec.summary.encode(),
            b"since": b"1.0.0",
            b"group": b"server" if isinstance(spec, DoorCommand) else b"generic",
            b"complexity": b"see the documentation",
        }
        for spec in found
        if spec is not None
    }


@command("LIST", -2, "Returns the names of commands: COMMAND LIST [FILTERBY PATTERN|ACLCAT|MODULE value].")
def _list(_connection: Connection, args: list[bytes]) -> DoorReply:
    commands = _all_commands()
    match [*(word.upper() for word in args[2:4]), *args[4:]]:
        case []:
            pass
        case [b"FILTERBY", b"PATTERN", pattern]:
            glob = Glob(pattern.lower())
            commands = [spec for spec in commands if glob.matches(spec.name.encode())]
        case [b"FILTERBY", b"ACLCAT", category]:
            word = category.lower().decode("utf-8", "replace")
            commands = [spec for spec in commands if word in access.classes_of(spec.name)]
        case [b"FILTERBY", b"MODULE", _]:
            commands = []
        case _:
            return ReplyError("ERR", "syntax error")
    return [spec.name.encode() for spec in commands]


@command("GETKEYS", -4, "Returns the keys of a call: COMMAND GETKEYS command [arg ...].", has_flags=False)
@command(
    "GETKEYSANDFLAGS",
    -4,
    "Returns the keys of a call and whether it writes: COMMAND GETKEYSANDFLAGS command [arg ...].",
    has_flags=True,
)
def _getkeys(_connection: Connection, args: list[bytes], *, has_flags: bool) -> DoorReply:
    spec = find_command(args[2])
    if spec is None:
        return ReplyError("ERR", "Invalid command specified")
    if not spec.accepts(len(args) - 2):
        return ReplyError("ERR", "Invalid number of arguments specified for command")
    keys = keys_of(spec, args[2:])
    if not keys and spec.count_at:
        return ReplyError("ERR", "Invalid arguments specified for command")
    if not keys:
        return ReplyError("ERR", "The command has no key arguments")
    if not has_flags:
        return list(keys)
    flags = ("RW", "access", "update") if spec.is_write else ("RO", "access")
    return [[key, [SimpleString(flag) for flag in flags]] for key in keys]
