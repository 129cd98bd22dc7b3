"""Splits commands such as MGET and DEL, which treat each key alone, into one command for each keyspace."""

from collections.abc import Callable
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.node.server.routing.keyspace_map import Chosen, KeyspaceMap
from quorate.node.store import COMMANDS, Command, ReplyError, phantoms, transaction
from quorate.node.store import commands as store_commands

# They return a value for each key, a number of keys, or OK.
_SEPARABLE: Final = (b"MGET", b"QUORATE.VERSIONS", b"DEL", b"UNLINK", b"EXISTS", b"TOUCH", b"MSET")


class Split(NamedTuple):
    """The commands that replace one."""

    commands: list[Command]
    # For each key, the position of its command.
    places: list[int]

    def combine(self, replies: list[Any]) -> Any:
        """Return the reply of the original command."""
        if len(replies) == 1:
            return replies[0]
        if error := next((reply for reply in replies if isinstance(reply, ReplyError)), None):
            return error
        if type(replies[0]) is not list:
            return sum(replies) if type(replies[0]) is int else replies[0]
        values = [iter(reply) for reply in replies]
        return [next(values[place]) for place in self.places]


def split_command(command: Command, keyspaces: KeyspaceMap) -> Split:
    """Return one command for each keyspace; only the command itself if it cannot be split."""
    args = command.args
    if len(args) > 2 and args[0] == phantoms.COMMAND:
        segments = keyspaces.segments(command.db, args[1], args[2])
        checks = [
            [args[0], start, end, *(k for k in args[3:] if start <= k and not b"" < end <= k)]
            for _, start, end in segments
        ]
        return Split([Command(command.db, check) for check in checks] or [command], [])
    step = COMMANDS[args[0]].step if args and args[0] in _SEPARABLE else 0
    if not step or len(args) == 1 or (len(args) - 1) % step:
        return Split([command], [])
    owners = [keyspaces.owner_of(command.db, key) for key in args[1::step]]
    if any(owner is not None and not owner.is_in_ranges for owner in owners):
        return Split([command], [])
    parts: dict[Chosen | None, list[bytes]] = {}
    for number, owner in enumerate(owners):
        parts.setdefault(owner, args[:1]).extend(args[1 + number * step : 1 + (number + 1) * step])
    return Split([Command(command.db, part) for part in parts.values()], list(map(list(parts).index, owners)))


def split_request(command: Command, keyspaces: KeyspaceMap) -> tuple[Command, Callable[[Any], Any]]:
    """Return a transaction that does the same with split commands, and a function that converts its reply."""
    body = store_commands.transaction_body(command.args) if command.args[0] == b"QUORATE.EXEC" else None
    originals = [Command(command.db, command.args)] if body is None else body.commands
    splits = [split_command(one, keyspaces) for one in originals]
    commands = [part for split in splits for part in split.commands]

    def convert(reply: Any) -> Any:
        if type(reply) is not list or len(reply) != len(commands):  # a session may hold the reply of an unsplit one
            return reply
        rest = iter(reply)
        replies = [split.combine(list(islice(rest, len(split.commands)))) for split in splits]
        return replies[0] if body is None else replies

    if body is None:
        return transaction(command.db, [], commands, is_atomic=True), convert
    watches = [(watch.db, watch.key, watch.version) for watch in body.watches]
    return transaction(command.db, watches, commands, body.holds, is_atomic=body.is_atomic), convert
