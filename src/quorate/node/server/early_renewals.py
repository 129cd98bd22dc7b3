"""Renews leases while a long command keeps a node from applying entries, or a connection from getting replies.

The renewal is an ordinary QUORATE.TAKE. Its result is known as soon as it is committed: if the applied state has the
holder, and no entry in between can release it, the lease begins again when the leader applies it. Any later end of the
lease that names an earlier renewal has no effect. Only a leader with a majority commits, so a client of a node that is
cut off gets no answer.
"""

import asyncio
from collections.abc import Sequence

from quorate.kernel import SECOND
from quorate.node.replication import Group, propose_unanswered, stamp_of
from quorate.node.server.part import PartContext
from quorate.node.store import BATCHES, Batch, Command, KeyValueStore
from quorate.node.store import commands as store_commands
from quorate.protocols.ordering import Entry


class EarlyRenewals:
    """The renewals of one group that this node has proposed and that are not committed yet."""

    def __init__(self, context: PartContext, group: Group, state: KeyValueStore) -> None:
        # By the origin of their entry.
        self.pending: dict[int, asyncio.Event] = {}
        self._context = context
        self._group = group
        self._state = state

    async def renew(self, takes: list[list[bytes]]) -> list[int]:
        """Return for each QUORATE.TAKE the epoch that it has certainly renewed; 0 if that is not known."""
        # For a client that is not a holder, the command would ask for the lock.
        epochs = self._epochs(takes)
        commands = [Command(0, args) for args, epoch in zip(takes, epochs, strict=True) if epoch]
        if not commands or not await self._commit(commands):
            return [0] * len(takes)
        return [before if before == after else 0 for before, after in zip(epochs, self._epochs(takes), strict=True)]

    async def _commit(self, commands: list[Command]) -> bool:
        origin = propose_unanswered(self._group, self._context.links, BATCHES.encode(Batch(commands)))
        self._context.turn.ask()
        self.pending[origin] = asyncio.Event()
        try:
            async with asyncio.timeout(self._group.config.request_timeout / SECOND):
                await self.pending[origin].wait()
        except TimeoutError:
            return False
        finally:
            del self.pending[origin]
        return True

    def on_committed(self, entries: Sequence[Entry]) -> None:
        """Handle entries that the group has just received."""
        for entry in entries:
            if (stamp := stamp_of(entry)) is not None and stamp[1] in self.pending:
                self.pending[stamp[1]].set()

    def _epochs(self, takes: list[list[bytes]]) -> list[int]:
        """Return the epochs that the holders certainly have after all committed entries."""
        applying = self._group.applying
        if self._group.is_paused or self._group.is_stopped:
            return [0] * len(takes)
        entries = list(applying.entries)
        if applying.unfinished is not None:
            entries.append(applying.unfinished.entry)
        # A release can be nested in other commands, but arguments are always encoded as they are.
        releases = [
            command.args
            for entry in entries
            if b"QUORATE.RELEASE" in entry.payload
            for command in applying.commands_of(entry)
            if any(b"QUORATE.RELEASE" in arg for arg in command.args)
        ]
        released = b"".join(arg for args in releases for arg in args)
        return [
            0 if args[2] in released else store_commands.epoch_after_renewal(self._state.system_space, args)
            for args in takes
        ]
