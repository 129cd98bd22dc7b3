"""Write coordination: a write goes to all owners; the level defines how many must have it on disk.

For an owner that is down, a stand-in gets the cell (sloppy), or this node stores a hint. An owner that does not
acknowledge within `hint_delay` gets a hint too, and the write is retried until the request is answered.

Source      Dynamo sections 4.5 and 4.6; Cassandra's write path and hints.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

import msgspec

from quorate.kernel import Duration, Instant, NodeId, marks
from quorate.protocols.leaderless.answers import Answers, Origin
from quorate.protocols.leaderless.cells import CELL_FACTOR, Cells
from quorate.protocols.leaderless.changes import AnyChange, Delete, Put, bytes_in
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.hints import Hints
from quorate.protocols.leaderless.levels import Need
from quorate.protocols.leaderless.messages import Keep, Write
from quorate.protocols.leaderless.owners import Owners, Recipients, can_meet
from quorate.protocols.leaderless.rules import ChangeRefused, Rule
from quorate.protocols.leaderless.stamps import Stamper
from quorate.protocols.leaderless.step import Step

OWN_HINT: Final = NodeId(0)
"""Used instead of an owner: the coordinator's own hint is on disk."""


class PendingWrite(msgspec.Struct):
    """A write in flight; kept after its answer until every owner has it or has a hint."""

    # 0: no answer is expected.
    number: int
    origin: Origin
    key: bytes
    cell: bytes
    level: str
    needs: tuple[Need, ...]
    deadline: Instant
    wall_ns: int
    recipients: Recipients
    # Owners whose copy, or stand-in's copy, is on disk; in the order of acknowledgement.
    written: dict[NodeId, None]
    is_answered: bool = False

    @property
    def is_any(self) -> bool:
        """Return whether a hint on any node is enough."""
        return self.level == "ANY"

    @property
    def is_everywhere(self) -> bool:
        """Return whether every owner has the write or a hint; owners without a recipient already have one."""
        return len(self.written) + list(self.recipients.values()).count(None) >= len(self.recipients)


@dataclass
class Writes:
    """Coordinates writes.

    Invariant: an owner counts as written only after its copy, or that of its stand-in, is durable.
    """

    _config: LeaderlessConfig
    _rule: Rule
    _step: Step
    _owners: Owners
    _cells: Cells
    _hints: Hints
    _stamper: Stamper
    _answers: Answers
    pending: dict[int, PendingWrite] = field(default_factory=dict)
    # Copies on this node to count once they are durable: ordinal of the Persist, number of the write, owner.
    _unstable: deque[tuple[int, int, NodeId]] = field(default_factory=deque)

    def begin(
        self, origin: Origin, key: bytes, change: AnyChange, *, level: str, context: bytes, timeout: Duration
    ) -> None:
        """Coordinate a change."""
        route = self._owners.route(key)
        recipients = self._owners.recipients(key, route)
        needs = route.needs(level)
        if not can_meet(needs, recipients) or (level == "ANY" and not self._can_keep(recipients)):
            marks.hit("leaderless: a write is refused beforehand")
            sentence = f"level {level} cannot be met: too few owners of the key are reachable"
            self._answers.fail(origin, "UNREACHABLE", sentence)
            return
        actor = self._stamper.actor
        if self._rule.needs_dot(change) and self._owners.node not in route.old_nodes:
            guest = self._guest_actor(key, recipients)
            if guest is None:
                sentence = "no owner of the key is reachable, and the change needs one"
                self._answers.fail(origin, "UNREACHABLE", sentence)
                return
            actor = guest
        try:
            cell, is_firm = self._changed(self._hints.view(key), change, context, actor=actor)
        except ChangeRefused as refused:
            self._answers.fail(origin, refused.word, str(refused))
            return
        number = 0 if level == "NONE" else self._step.next_number()
        deadline, wall_ns = self._step.after(timeout), self._step.wall_ns or 0
        write = PendingWrite(number, origin, key, cell, level, needs, deadline, wall_ns, recipients, {})
        self._replicate(write, is_firm=is_firm)

    def _can_keep(self, recipients: Recipients) -> bool:
        """Return whether any recipient is reachable or a hint can be stored here."""
        return any(target is not None or self._hints.has_room(owner, b"") for owner, target in recipients.items())

    def _guest_actor(self, key: bytes, recipients: Recipients) -> int | None:
        """Stand in for an owner if none is reachable; return the actor for the dots, or None if not possible.

        All dots of an actor must be in its own copy. This node's only copy is a hint, which is dropped after delivery.
        So each hint has its own actor.
        """
        away = [owner for owner in recipients if owner in self._owners.down]
        mine = [owner for owner in away if recipients[owner] == self._owners.node] or away
        if not self._config.sloppy or not mine or not self._hints.has_room(mine[0], key):
            return None
        marks.hit("leaderless: a stand-in gives dots")
        recipients[mine[0]] = self._owners.node
        return self._hints.guests.setdefault(key, self._stamper.new_actor())

    def _changed(self, mine: bytes, change: AnyChange, context: bytes, *, actor: int) -> tuple[bytes, bool]:
        """Return the new cell, and whether it may be sent before it is durable here.

        Raises:
            ChangeRefused: the change is not possible.
        """
        rule, config, wall_ns = self._rule, self._config, self._step.wall_ns
        if isinstance(change, Put | Delete) and len(change.note) > config.key_bytes_max:
            raise ChangeRefused("TOOLARGE", f"a note has at most {config.key_bytes_max} bytes")
        if bytes_in(change) > config.value_bytes_max:
            raise ChangeRefused("TOOLARGE", f"a value has at most {config.value_bytes_max} bytes per write")
        assert wall_ns is not None, "a batch reports the wall clock"
        tokens = (rule.token(mine) if mine else b"", context)
        seen = [stamp for token in tokens if token and (stamp := rule.stamp(token)) is not None]
        stamp = self._stamper.stamp(wall_ns, seen)
        cell = rule.change(mine, change, actor=actor, stamp=stamp, context=context)
        if len(cell) > CELL_FACTOR * config.value_bytes_max:
            raise ChangeRefused("TOOLARGE", f"the key would have {len(cell)} bytes, which is too large")
        if rule.keeps_siblings:
            count = rule.sibling_count(cell)
            if count > config.sibling_count_max and count > rule.sibling_count(mine):
                marks.hit("leaderless: a sibling beyond the limit is refused")
                sentence = f"the key has {count - 1} concurrent values; read and merge them"
                raise ChangeRefused("TOOMANYSIBLINGS", sentence)
        # If the change has a dot, a crash that reverts the cell would cause the dot to be reused.
        return cell, not rule.needs_dot(change) and self._stamper.is_firm(stamp)

    # -- replication --------

    def _replicate(self, write: PendingWrite, *, is_firm: bool) -> None:
        """Send a new cell to all owners."""
        if write.number:
            self.pending[write.number] = write
        for owner, target in write.recipients.items():
            if target is not None:
                self._write_to(write, owner, target, is_firm=is_firm)
            elif write.number:
                self._hint(write, owner)
        if write.number:
            self._step.retry(write.number, self._config.hint_delay, deadline=write.deadline)
        else:
            # Fire and forget: no acknowledgement, no hint.
            self._answers.answer(write.origin, write.cell)

    def _write_to(self, write: PendingWrite, owner: NodeId, target: NodeId, *, is_firm: bool = False) -> None:
        """Store the cell on an owner or its stand-in; `is_firm`: it may leave before it is durable here."""
        if target == self._owners.node:
            self._write_here(write, owner)
            return
        if target == owner:
            part: Write | Keep = Write(write.number, write.key, write.cell)
        else:
            marks.hit("leaderless: a stand-in is asked to keep a hint")
            part = Keep(write.number, owner, write.key, write.cell, write.wall_ns)
        # If a crash reverts a firm cell here, it is still a requested write, with a stamp that is never reused.
        self._step.send(target, part, eager=is_firm)

    def _write_here(self, write: PendingWrite, owner: NodeId) -> None:
        """Store the cell in this node's copy, or as a hint for an owner; it counts once it is durable."""
        if owner == self._owners.node:
            self._cells.put(write.key, write.cell)
            ordinal = self._cells.ordinal(write.key)
        elif self._hints.keep(owner, write.key, write.cell, write.wall_ns):
            ordinal = self._step.ordinal
        else:
            return
        self._count_when_durable(ordinal, write.number, owner)

    def _hint(self, write: PendingWrite, owner: NodeId) -> None:
        """Store a hint for an owner that is unreachable or silent; this node needs none for itself."""
        if owner == self._owners.node:
            return
        if self._hints.keep(owner, write.key, write.cell, write.wall_ns) and write.is_any:
            self._count_when_durable(self._step.ordinal, write.number, OWN_HINT)

    def _count_when_durable(self, ordinal: int, number: int, owner: NodeId) -> None:
        if ordinal <= self._step.persisted_count:
            if (write := self.pending.get(number)) is not None:
                self._on_copy(write, owner)
        else:
            # Not below the last ordinal, so that the queue stays sorted.
            self._unstable.append((max(ordinal, self._unstable[-1][0] if self._unstable else 0), number, owner))

    # -- acknowledgements --------

    def on_persisted(self, count: int) -> None:
        """Handle that all Persists up to `count` are durable."""
        unstable = self._unstable
        while unstable and unstable[0][0] <= count:
            _, number, owner = unstable.popleft()
            if (write := self.pending.get(number)) is not None:
                self._on_copy(write, owner)

    def on_written(self, number: int, sender: NodeId) -> bool:
        """Handle the acknowledgement of a peer; return False if the number is not that of a write."""
        write = self.pending.get(number)
        if write is None:
            return False
        if sender in write.recipients:
            self._on_copy(write, sender)
        else:
            for owner in [owner for owner, target in write.recipients.items() if target == sender]:
                self._on_copy(write, owner)
        return True

    def _on_copy(self, write: PendingWrite, owner: NodeId) -> None:
        """Handle that an owner or its stand-in has a cell on disk."""
        if owner in write.written:
            return
        if owner == OWN_HINT:
            # The coordinator's own hint counts only for ANY.
            if write.is_any:
                self._answer(write)
            return
        write.written[owner] = None
        if write.recipients[owner] == owner != self._owners.node:
            self._hints.forget(owner, write.key, write.cell)
        if not write.is_answered and (write.is_any or all(need.is_met(write.written) for need in write.needs)):
            self._answer(write)
        if write.is_answered and write.is_everywhere:
            self.pending.pop(write.number, None)

    def _answer(self, write: PendingWrite) -> None:
        if not write.is_answered:
            write.is_answered = True
            self._answers.answer(write.origin, write.cell)

    # -- retries and topology changes --------

    def on_due(self, write: PendingWrite) -> None:
        """Handle a write without all acknowledgements: store hints, retry, or give up."""
        # There is no stand-in for this node's own slow disk.
        missing = [owner for owner in write.recipients if owner not in write.written and owner != self._owners.node]
        for owner in missing:
            self._hint(write, owner)
        if self._step.now >= write.deadline:
            if not write.is_answered:
                marks.hit("leaderless: a write ends without its level")
                sentence = "too few owners acknowledged the write in time"
                self._answers.fail(write.origin, "TIMEDOUT", sentence, is_maybe=True)
            del self.pending[write.number]
            return
        if not write.is_answered:
            for owner in missing:
                self._retry(write, owner)
        self._step.retry(write.number, self._config.hint_delay, deadline=write.deadline)

    def _retry(self, write: PendingWrite, owner: NodeId) -> None:
        """Retry a silent owner, and also use a stand-in."""
        target = write.recipients[owner]
        if target is not None and target != self._owners.node and target not in self._owners.down:
            self._write_to(write, owner, target)
        if target == owner or target is None:
            used = dict.fromkeys([*write.recipients, *(node for node in write.recipients.values() if node is not None)])
            stand_in = self._owners.stand_in(write.key, owner, used)
            if stand_in is not None:
                marks.hit("leaderless: a stand-in takes the place of a silent owner")
                write.recipients[owner] = stand_in
                self._write_to(write, owner, stand_in)

    def on_peer_down(self, node: NodeId) -> None:
        """Store hints for all writes that a failed node has not acknowledged. Complexity: O(writes in flight)."""
        # A copy because a write ends when its last owner gets a hint that is durable here already.
        for write in list(self.pending.values()):
            for owner, target in write.recipients.items():
                if target == node and owner not in write.written:
                    self._hint(write, owner)
                    if not write.is_answered:
                        self._retry(write, owner)

    def on_topology(self) -> None:
        """Extend unanswered writes to the owners and needs of a newer topology. Complexity: O(writes in flight)."""
        for write in list(self.pending.values()):
            if not write.is_answered:
                self._extend(write)

    def _extend(self, write: PendingWrite) -> None:
        marks.hit("leaderless: a write in flight goes to new owners too")
        route = self._owners.route(write.key)
        write.needs = route.needs(write.level)
        for owner, target in self._owners.recipients(write.key, route).items():
            if owner not in write.recipients:
                write.recipients[owner] = target
                if target is not None:
                    self._write_to(write, owner, target)
        is_met = all(need.is_met(write.written) for need in write.needs)
        if write.number in self.pending and is_met and not write.is_any:
            self._answer(write)
