"""Primary-backup: the primary sends to all backups. The modes differ only in when its own clients are answered.

All modes commit by the same rule. In the two weaker ones, the primary also delivers entries before they are committed
(`Tentative`), and takes them back if it steps down first (`Revoked`). Backups and checkpoints never contain them.
"""

from collections.abc import Iterable
from random import Random
from typing import ClassVar, Final

from msgspec.structs import replace

from quorate.kernel import Event, LogIndex, NodeId, Record
from quorate.kernel.errors import ConfigError
from quorate.protocols.ordering import Options, Promises, Read, ReadReady, Revoked, Tentative
from quorate.protocols.raft import Leader, RaftConfig
from quorate.protocols.views.messages import BACKUP_MESSAGES
from quorate.protocols.views.view_changes import ViewChanges

_CHOICES: Final = {"mode": ("sync", "semi-sync", "async"), "reads": ("linearizable", "local")}


class PrimaryBackup(ViewChanges):
    """One node: the primary, a backup or a witness."""

    MESSAGES = BACKUP_MESSAGES
    OPTIONS: ClassVar[Options] = {"mode": "sync", "witnesses": 1, "write": 1, "reads": "linearizable"}

    def __init__(self, config: RaftConfig, records: Iterable[Record], rng: Random) -> None:
        super().__init__(config, records, rng)
        # The last entry that this primary has delivered early.
        self._tentative_index = LogIndex(0)
        # The durable index at the last two heartbeats. An entry up to the older one has waited for a whole interval.
        self._overdue_index = self._beat_index = LogIndex(0)

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims of a mode while all replicas are in sync."""
        for key, words in _CHOICES.items():
            if options[key] not in words:
                raise ConfigError(f"{key} must be one of {', '.join(words)}, got {options[key]!r}")
        found, mode = super().promises(nodes, options), options["mode"]
        if mode != "sync" and options["write"] != 1:
            raise ConfigError(f"write = {options['write']} needs mode sync, because {mode} may answer with one copy")
        if mode == "semi-sync":
            found = replace(found, copy_count=min(2, found.copy_count), may_lose_writes=True)
        if mode == "async":
            found = replace(found, copy_count=1, write_delay_count=0, may_lose_writes=True)
        if options["reads"] == "local":
            found = replace(found, read_delay_count=0, read_message_count=0, has_stale_reads=True)
        return found

    def _on_event(self, event: Event) -> None:
        super()._on_event(event)
        role = self.role
        if self.options["mode"] != "sync" and isinstance(role, Leader) and role.first_index <= self.commit_index:
            first_index, reached = max(self.delivered_index, self._tentative_index) + 1, self._answerable_index(role)
            if first_index <= reached:
                self._tentative_index = reached
                self._answer(Tentative(self.log.slice(first_index, reached)))

    def _answerable_index(self, role: Leader) -> LogIndex:
        """Return the last entry on this node's disk; semi-sync also waits for one backup, unless that is overdue."""
        copied = max([role.progress[node].match_index for node in self.view.replicas[1:]], default=self.durable_index)
        if self.options["mode"] == "async" or copied < self._overdue_index:
            return self.durable_index
        return min(copied, self.durable_index)

    def _on_heartbeat_timeout(self, role: Leader) -> None:
        self._overdue_index, self._beat_index = self._beat_index, self.durable_index
        super()._on_heartbeat_timeout(role)

    def _leave_leadership(self, role: Leader) -> None:
        super()._leave_leadership(role)
        if self.delivered_index < self._tentative_index:
            self._answer(Revoked(self.delivered_index, self._tentative_index - self.delivered_index))
        self._tentative_index = self._overdue_index = self._beat_index = LogIndex(0)

    def _on_read(self, call: Read) -> None:
        if self.options["reads"] == "local":
            self._answer(ReadReady(call.token, self.delivered_index))
        else:
            super()._on_read(call)

    def _answer_read(self, token: int, requester: NodeId | None, index: LogIndex) -> None:
        # Clients may have seen tentative entries, so a backup waits until they are committed.
        super()._answer_read(token, requester, max(index, self._tentative_index))
