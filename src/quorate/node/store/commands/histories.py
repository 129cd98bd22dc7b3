"""The record of a workflow's step as one command. A transaction that does the same costs twice as much."""

from quorate.base.common.commands import Command
from quorate.base.common.numbers import integer
from quorate.base.common.reply import CommandError, Reply, ReplyError
from quorate.node.store.command import family
from quorate.node.store.commands.tenures import fenced, is_held
from quorate.node.store.commands.transactions import version_of
from quorate.node.store.state.space import Space


@family("service")(
    "QUORATE.EXTEND name epoch list version inbox row …: appends to a list with this version while a tenure is held; "
    "returns its new version and the first element of another list",
    -7,
    "write denyoom",
    (1, 5, 2),
    since=3,
    names_tenure=1,
)
def _extend(space: Space, args: list[bytes]) -> Reply:
    _, name, epoch, history, version, inbox, *rows = args
    if not is_held(space, name, integer(epoch)):
        raise fenced(name, integer(epoch))
    if version_of(space, history) != integer(version):
        raise CommandError("CONFLICT", "the list has changed; nothing was applied")
    if isinstance(first := space.store.run(Command(space.db, [b"LINDEX", inbox, b"0"])), ReplyError):
        return first
    if isinstance(count := space.store.run(Command(space.db, [b"RPUSH", history, *rows])), ReplyError):
        return count
    return [version_of(space, history), first]
