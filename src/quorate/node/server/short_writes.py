"""Which writes a group accepts while most of its voters are short of disk space; see `space.py`.

Only running a script shows whether it adds data, and every replica must reach the same result. So the leader records
the shortage in the state. While that record exists, scripts enter the log, and are refused when they are applied if
their first write adds data. That is the rule of Redis for a full memory.
"""

from quorate.base.common import limits
from quorate.node.replication import Group
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.server.space import DiskSpace
from quorate.node.store import Answer, Command, KeyValueStore, cleanups, decisions, needs_space


class ShortWrites:
    """The exceptions from the refusal of writes, for one group on one node."""

    def __init__(self, space: DiskSpace, group: Group, state: KeyValueStore) -> None:
        self._space = space
        self._group = group
        self._state = state
        self._recording: Answer | None = None

    @property
    def _is_recorded(self) -> bool:
        return not self._group.is_paused and self._state.system_space.peek(limits.SHORTAGE_KEY) is not None

    def record(self, *, is_short: bool) -> None:
        """If this node leads, bring the record of the shortage up to date."""
        may_write = self._group.is_leader and (self._recording is None or self._recording.reply is not None)
        if may_write and self._state.format >= limits.SHORTAGE_FORMAT and is_short != self._is_recorded:
            args = [b"SET", limits.SHORTAGE_KEY, b"1"] if is_short else [b"DEL", limits.SHORTAGE_KEY]
            self._recording = Answer()
            self._group.write(Command(SYSTEM_DB, args), self._recording)

    def is_exempt(self, command: Command) -> bool:
        """Return whether a command is accepted during the shortage."""
        command = decisions.own_part(command) or command
        if command.db == SYSTEM_DB or not needs_space(command):
            return True
        size_bytes, voters = sum(map(len, command.args)), [self._group.configuration.voters]
        if cleanups.adds_only_by_scripts(command):
            return self._is_recorded and self._space.maybe_lend(size_bytes, voters, may_grow=True)
        return cleanups.is_cleanup(command) and self._space.maybe_lend(size_bytes, voters)
