"""StoredKeys: counts the keys on the disk of a node that has not started yet, in checkpoints and in the log.

Entries count whether or not they are known to be committed, because acknowledged ones are among them. Nothing is
written.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from quorate.kernel import GroupId, LogIndex, NodeId
from quorate.node.replication import STAMP, Applying
from quorate.node.server.config import is_in_ranges, is_leaderless
from quorate.node.server.journals import Logged
from quorate.node.server.leaderless.backup_shares import check_cells
from quorate.node.server.leaderless.layout import decoded, meta_at_rest, records_at_rest
from quorate.node.server.memory import cache_bytes_max
from quorate.node.server.part import PartContext
from quorate.node.server.raft_part import VOCABULARY, Replica
from quorate.node.server.raft_recovery import open_state
from quorate.node.server.ranges.copies import Copies
from quorate.node.server.routing.routes import KeyClaim
from quorate.node.storage import Base
from quorate.node.store import (
    Command,
    FirstRelease,
    KeyValueStore,
    decisions,
    keys_in_order,
    prefix_end,
    range_calls,
    transaction_parts,
)
from quorate.node.store import commands as store_commands
from quorate.protocols.leaderless import Stored, canonical, rule_named
from quorate.protocols.ordering import COMMAND, Entry
from quorate.protocols.raft import RECORDS, Append

_COUNT_MAX: Final = 1_000_000
_STATE_NAME: Final = re.compile(r"state/[a-z]+-(\d+)(?:/|$)")


class Found(NamedTuple):
    """The number of some keys, and the first of them."""

    key_count: int
    example: bytes

    def __str__(self) -> str:
        count = f"{'at least ' * (self.key_count == _COUNT_MAX)}{self.key_count:,} key{'s' * (self.key_count > 1)}"
        return f"{count}, such as {repr(self.example[:100])[1:]}"


def count_keys(keys: Iterable[bytes], prefix: str = "") -> Found | None:
    """Count keys, and show the first with a prefix; return None if there are none."""
    rest = islice(keys, _COUNT_MAX)
    first = next(rest, None)
    return None if first is None else Found(1 + sum(1 for _key in rest), prefix.encode() + first)


def keys_under(states: Iterable[KeyValueStore], claim: KeyClaim) -> Iterator[bytes]:
    """Yield the keys of the default keyspace that a claim covers."""
    prefix = claim.prefix.encode()
    for state in states:
        yield from keys_in_order(state.spaces[claim.database], prefix, prefix_end(prefix) if prefix else None)


def parts_of(command: Command) -> list[Command]:
    """Return the commands of a transaction, or the command itself."""
    command = decisions.own_part(command) or command
    return list(transaction_parts(command)) if command.args[0] == b"QUORATE.EXEC" else [command]


class StoredKeys:
    """The data of a node between the recovery of its groups and their start.

    Args:
        logged: The recovered records of all groups.
    """

    def __init__(
        self,
        context: PartContext,
        replicas: Mapping[GroupId, Replica],
        logged: Mapping[GroupId, Logged],
        make_base: Callable[[GroupId], Base],
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._logged = logged
        self._make_base = make_base
        self._now_ms = context.env.clock.wall_ns() // 1_000_000
        on_disk = [GroupId(int(at[1])) for name in context.env.disk.names("state/") if (at := _STATE_NAME.match(name))]
        # The groups of the keyspaces that have a state or records.
        self.part_groups = sorted({one for one in (*on_disk, *logged) if is_leaderless(one) or is_in_ranges(one)})
        # Whether the node has never run, and was not restored.
        self.is_new = not logged and not self.part_groups and all(one.mark is None for one in replicas.values())

    # -- the default keyspace --------

    def in_default(self, claim: KeyClaim) -> Found | None:
        """Count the keys of the default keyspace that a claim covers."""
        return count_keys(keys_under(self._states, claim))

    @property
    def has_default(self) -> bool:
        """Whether this node holds the default keyspace. A witness does not."""
        return not self._replicas[GroupId(1)].is_witness

    def move_into(self, name: str) -> range_calls.moves.Move | None:
        """Return the latest record of a move into a keyspace."""
        move = self._replicas[GroupId(1)].state.moves.records.get(name)
        if (move is not None and move.has_moved) or not self.has_default:
            return move
        return self._states[0].moves.records.get(name)

    @cached_property
    def _states(self) -> list[KeyValueStore]:
        return [self._replayed(replica) for replica in self._replicas.values() if not replica.is_witness]

    def _replayed(self, replica: Replica) -> KeyValueStore:
        """Return a second state of a group, in which its whole log is applied."""
        config = self._context.config
        state = open_state(
            replica.base,
            cache_bytes_max=cache_bytes_max(config),
            group=replica.group_id,
            group_count=config.group_count,
            initial_format=replica.state.format,
        )
        applying = Applying(state, VOCABULARY, NodeId(0), 0, lambda _token: None)
        applying.earlier = FirstRelease(state, 1 << 40)  # without a limit on values, no stored key is missed
        applying.entries.extend(sorted(replica.machine.held_entries(), key=lambda entry: entry.index))
        while applying:
            applying.step()
        state.apply(LogIndex(state.applied_index + 1), self._now_ms, [])  # expired keys do not count
        return state

    # -- keyspaces that are stored apart --------

    def in_part(self, group: GroupId, *, rule: str = "", prefix: str = "") -> Found | None:
        """Count the keys of a keyspace on this node; the example gets the prefix."""
        if group not in self.part_groups:
            return None
        with closing(self._make_base(group)) as base:
            if is_in_ranges(group):
                copies = Copies(base, self._context.wal, group, logged=self._logged.get(group, ()))
                return count_keys(copies.possible_keys(self._now_ms), prefix)
            cells, rule = self._cells(base, group), rule or meta_at_rest(base).rule
        if rule:  # without it, deleted keys cannot be told from others
            deleted_at_ms = rule_named("siblings" if rule.startswith("merge:") else rule).deleted_at_ms
            cells = [one for one in cells if deleted_at_ms(one.cell) is None]
        return count_keys((one.key for one in cells), prefix)

    def unreadable(self, group: GroupId, rule: str) -> Found | None:
        """Count the cells of a leaderless keyspace that a conflict rule cannot decode, also those of deleted keys."""
        with closing(self._make_base(group)) as base:
            if meta_at_rest(base).rule == rule:
                return None
            return count_keys(check_cells(rule, self._cells(base, group)).damaged)

    def _cells(self, base: Base, group: GroupId) -> list[Stored]:
        in_log = [record for _ordinal, record in decoded(group, self._logged.get(group, ()))]
        return [record for record in canonical([*records_at_rest(base), *in_log]) if isinstance(record, Stored)]

    def name_of(self, group: GroupId) -> str:
        """Return the name of a keyspace if its state has it, or else the name of its directory."""
        if is_in_ranges(group):
            return f"ranges-{group}"
        with closing(self._make_base(group)) as base:
            return meta_at_rest(base).name or f"keyspace-{group}"

    # -- the last run of a release that recorded no routes --------

    def was_open(self, group: GroupId) -> bool:
        """Return whether the log shows that the last run had a keyspace."""
        last_run, records = self._last_run(GroupId(1)), self._logged.get(group, ())
        return bool(last_run and records) and records[-1][0] > last_run[0][0]

    def was_in_default(self, claim: KeyClaim) -> bool:
        """Return whether the log shows that the last run sent keys of a claim to the default keyspace."""
        entries = (entry for group in self._replicas for _ordinal, entry in self._last_run(group))
        payloads = (entry.payload[STAMP.size :] for entry in entries if entry.kind == COMMAND)
        commands = (command for payload in payloads if payload for command in VOCABULARY.decode(payload))
        parts = (part for command in commands for part in parts_of(command))
        return any((keys := store_commands.stored_keys(part)) and claim.covers(part.db, keys) for part in parts)

    def _last_run(self, group: GroupId) -> list[tuple[int, Entry]]:
        """Return entries that are known to be from the last run, with their ordinals.

        A node that is alone begins a new term with every start. In a cluster, terms and runs are not related.
        """
        if self._context.config.design.name != "raft" or len(self._replicas[group].configuration.members) != 1:
            return []
        records = [(ordinal, RECORDS.decode(data)) for ordinal, data in self._logged.get(group, ())]
        entries = [(ordinal, entry) for ordinal, one in records if isinstance(one, Append) for entry in one.entries]
        return [pair for pair in entries if pair[1].epoch == self._replicas[group].machine.epoch]
