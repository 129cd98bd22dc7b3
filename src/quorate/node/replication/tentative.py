"""Applies entries before they are committed, and undoes them by returning to the last checkpoint."""

import asyncio
from collections.abc import Callable

from quorate.kernel import Output
from quorate.kernel.errors import Stopped
from quorate.node.replication.group import Group
from quorate.protocols.ordering import Committed, Replicator, Revoked, Tentative


class TentativeEntries:
    """Stands between a machine and its group. Invariant: no checkpoint contains a tentative entry.

    Args:
        reload: sets the group's state to its last checkpoint.
    """

    def __init__(self, machine: Replicator, group: Group, reload: Callable[[], None]) -> None:
        # Whether the state may contain revoked entries; the group is paused until `undo` is called.
        self.is_revoked = False
        self._machine = machine
        self._group = group
        self._reload = reload
        # The last entry that the machine has delivered, committed or not.
        self._index = 0
        # Whether new tentative entries are held back for a checkpoint.
        self._is_holding = False

    def on_output(self, output: Output) -> None:
        """Handle an output of the machine, or pass it to the group."""
        group = self._group
        if type(output) is Tentative:
            self._index = output.entries[-1].index
            if not self._is_holding:
                group.on_output(Committed(output.entries))
        elif type(output) is Revoked:
            self.is_revoked = True
            self._index = group.commit_index = output.index
            group.pause()
            group.applying.unfinished = None
        else:
            if type(output) is Committed:
                self._index = max(self._index, output.entries[-1].index)
            group.on_output(output)

    def undo(self) -> None:
        """Return to the last checkpoint if entries were revoked, and apply the others again. No checkpoint may run."""
        if self.is_revoked:
            self.is_revoked = False
            self._reload()
            self._refill()
            self._group.replaced()

    def _refill(self) -> None:
        queue, applied_index = self._group.applying.entries, self._group.state.applied_index
        queue.clear()
        queue.extend(entry for entry in self._machine.held_entries() if applied_index < entry.index <= self._index)

    async def settle(self) -> None:
        """Wait until the state has only whole, committed entries. Meanwhile, writes wait for the backups.

        A failed backup is removed, or the primary steps down, within two election timeouts. Raise Stopped.
        """
        group = self._group
        try:
            while True:
                await group.applying.whole()
                self.undo()
                if min(self._index, group.state.applied_index) <= self._machine.commit_index:
                    return
                if group.is_stopped:
                    raise Stopped("the node stopped before its entries were committed; they are in its log")
                self._is_holding = True
                await asyncio.sleep(0.001)
        finally:
            if self._is_holding:
                self._is_holding = False
                self._refill()
