"""Cuts a request into the shares of the keyspaces in ranges and of the default keyspace, for a joint commit."""

from collections.abc import Callable
from dataclasses import dataclass, field

from quorate.node.server.part import Share
from quorate.node.store import Command, ReplyError, Watch, transaction
from quorate.node.store import commands as store_commands
from quorate.protocols.transactions import COMMAND


@dataclass(slots=True)
class _Content:
    watches: list[Watch] = field(default_factory=list)
    commands: dict[int, Command] = field(default_factory=dict)


def shares_of(command: Command, keyspace_of: Callable[[Command], str | ReplyError]) -> list[Share] | ReplyError:
    """Return the shares of a request, given the keyspace of each command."""
    body = store_commands.transaction_body(command.args) if command.args[0] == b"QUORATE.EXEC" else None
    if body is None:
        name = keyspace_of(command)
        return name if isinstance(name, ReplyError) else [Share(name, Command(command.db, command.args))]
    contents: dict[str, _Content] = {"": _Content()} if body.holds else {}
    shares: list[Share] = []
    for watch in body.watches:
        if isinstance(name := keyspace_of(Command(watch.db, [b"QUORATE.VERSIONS", watch.key])), ReplyError):
            return name
        contents.setdefault(name, _Content()).watches.append(watch)
    for place, inner in enumerate(body.commands):
        if isinstance(name := keyspace_of(inner) if inner.args else "", ReplyError):
            return name
        if inner.args[:1] == [COMMAND]:
            shares.append(Share(name, inner, [place]))
        else:
            contents.setdefault(name, _Content()).commands[place] = inner
    if not shares and len(contents) <= 1:
        return [Share(next(iter(contents), ""), Command(command.db, command.args), list(range(len(body.commands))))]
    for name, content in contents.items():
        watches = [(watch.db, watch.key, watch.version) for watch in content.watches]
        commands, holds = list(content.commands.values()), [] if name else body.holds
        own = transaction(command.db, watches, commands, holds, is_atomic=body.is_atomic)
        shares.append(Share(name, own, list(content.commands)))
    return shares
