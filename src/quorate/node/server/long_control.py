"""What clients and operators can ask a node about the long commands of all its groups."""

import asyncio
from collections.abc import Mapping
from typing import Final

from quorate.base.common.backend import LongCommandInfo
from quorate.kernel import SECOND, GroupId
from quorate.node.server.parked_writes import KILLED
from quorate.node.server.raft_part import Replica
from quorate.node.server.routing.without_scripts import has_scripts
from quorate.node.store import OK, Command, NodeInfo, Reply, ReplyError, commands, known_name, place_of

# Another replica may already have finished it, so no node can decide to undo it.
_UNKILLABLE: Final = ReplyError(
    "UNKILLABLE", "every node must finish the running command: it is committed, or the cluster's format is below 5"
)
_TAKE_ARG_COUNT: Final = 4


def _name_of(command: Command) -> str:
    """Return the name under which the client has sent a command."""
    name = known_name(command.args[0])
    return "EXEC" if name == "QUORATE.EXEC" else name.replace(".AS", "")


class LongControl:
    """Lists long commands, ends them, and renews leases beside them."""

    def __init__(self, replicas: Mapping[GroupId, Replica]) -> None:
        self._replicas = replicas

    def running(self) -> list[LongCommandInfo]:
        """Return the long commands that this node runs."""
        found = []
        for group, replica in self._replicas.items():
            if (parked := replica.state.parking.parked) is not None:
                age_s = replica.parked_writes.running_ns // SECOND
                found.append(LongCommandInfo(group, _name_of(parked.command), age_s, replica.group.held.count))
            elif (age_ns := replica.long_commands.running_ns) is not None:
                found.append(LongCommandInfo(group, "a command", age_ns // SECOND, replica.callers.pending_count))
            if (read := replica.long_reads.current) is not None:
                age_s = (replica.context.env.clock.now() - read.began_at) // SECOND
                found.append(LongCommandInfo(group, _name_of(read.command), age_s, replica.group.reads.held.count))
        return found

    def is_held_up(self) -> bool:
        """Return whether requests may be waiting because of a long command."""
        groups = [replica.group for replica in self._replicas.values()]
        return any(group.applying.excused_ns or group.held.lines or group.reads.held.lines for group in groups)

    def describe(self, info: NodeInfo) -> None:
        """Add them to a status."""
        info.long_commands = self.running()
        info.counters["long_command_seconds"] = max((one.age_s for one in info.long_commands), default=0)

    async def kill(self, *, only_scripts: bool) -> Reply:
        """Undo the long writes of the cluster, and end the long reads of this node: SCRIPT KILL or QUORATE.KILL."""
        replies = await asyncio.gather(*(self._kill(one, only_scripts=only_scripts) for one in self._replicas.values()))
        if _UNKILLABLE in replies and OK not in replies:
            return _UNKILLABLE
        if not only_scripts:
            return replies.count(OK)
        return OK if OK in replies else commands.NOT_BUSY

    async def _kill(self, replica: Replica, *, only_scripts: bool) -> Reply:
        def is_meant(command: Command) -> bool:
            return not only_scripts or has_scripts(command)

        reply: Reply = commands.NOT_BUSY
        slices = replica.state.slices
        if (read := replica.long_reads.current) is not None and is_meant(read.command):
            replica.long_reads.kill(read)
            reply = OK
        if slices.is_active and slices.has_write:
            return OK if reply is OK else _UNKILLABLE
        if slices.is_active:
            slices.read_error = KILLED
            reply = OK
        parked = replica.state.parking.parked
        if parked is not None and is_meant(parked.command) and await replica.parked_writes.kill():
            reply = OK
        return reply

    async def keep(self, args: list[bytes]) -> Reply:
        """Answer QUORATE.KEEP. Without a long command, renewals are late because of load, to which it must not add."""
        places = range(0, len(args), _TAKE_ARG_COUNT)
        takes = [[b"QUORATE.TAKE", *args[place : place + _TAKE_ARG_COUNT]] for place in places]
        epochs: list[Reply] = [0] * len(takes)

        async def renew(group: GroupId, replica: Replica) -> None:
            own = [place for place, take in enumerate(takes) if place_of(take[1], len(self._replicas)) == group - 1]
            renewed = await replica.early_renewals.renew([takes[place] for place in own])
            for place, epoch in zip(own, renewed, strict=True):
                epochs[place] = epoch

        if self.is_held_up():
            await asyncio.gather(*(renew(group, replica) for group, replica in self._replicas.items()))
        return epochs
