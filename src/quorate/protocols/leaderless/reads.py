"""Read coordination: one full cell, digests from the other replicas, and read repair.

A read asks as many owners as its level needs. One of them (this node, if it is an owner) returns the cell, the others a
digest. If the digests differ, the cells are fetched and merged, and stale replicas get the merged cell. `blocking`
answers once enough replicas for the level hold it, so that a later quorum read sees at least as much; `background`
answers first; `none` does not repair. If an owner has not answered after `speculative_delay`, one more is asked.

Source      Dynamo section 5 (read coordination, read repair); Cassandra (digests, speculative retry, blocking repair).
"""

from dataclasses import dataclass, field

import msgspec

from quorate.kernel import Duration, Instant, NodeId, marks
from quorate.protocols.leaderless.answers import Answers, Origin
from quorate.protocols.leaderless.cells import Cells, digest_of
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.hints import Hints
from quorate.protocols.leaderless.levels import Need
from quorate.protocols.leaderless.messages import Ask, Keep, Told, ToldDigest, Write
from quorate.protocols.leaderless.owners import Owners, can_meet
from quorate.protocols.leaderless.rules import Rule
from quorate.protocols.leaderless.step import Step


class PendingRead(msgspec.Struct):
    """A read in flight; kept after its answer until every replica asked has answered, to repair them."""

    number: int
    origin: Origin
    key: bytes
    level: str
    needs: tuple[Need, ...]
    at_least: bytes
    deadline: Instant
    # Each maps a node to the owner that it stands in for, usually itself. Not asked yet, preferred nodes first:
    others: dict[NodeId, NodeId]
    # Asked, without an answer yet:
    asked: dict[NodeId, NodeId] = {}
    # Answered:
    answered: dict[NodeId, NodeId] = {}
    # By node that answered.
    cells: dict[NodeId, bytes] = {}
    digests: dict[NodeId, int] = {}
    # The merge of all cells so far.
    merged: bytes = b""
    # Owners with the merged cell on disk; None: not waiting for a repair.
    holders: dict[NodeId, None] | None = None
    # Delay until the next retry; doubles each time.
    patience: Duration = Duration(0)
    is_answered: bool = False


@dataclass
class Reads:
    """Coordinates reads.

    Invariant: the merged cell of a read only grows, and is returned only when its owners meet the level.
    """

    _config: LeaderlessConfig
    _rule: Rule
    _step: Step
    _owners: Owners
    _cells: Cells
    _hints: Hints
    _answers: Answers
    pending: dict[int, PendingRead] = field(default_factory=dict)
    # Cells sent to stale replicas since the start of this node.
    repair_count: int = 0

    def begin(self, origin: Origin, key: bytes, *, level: str, at_least: bytes, timeout: Duration) -> None:
        """Coordinate a read."""
        route = self._owners.route(key)
        needs = route.needs(level)
        if self._read_here(origin, key, needs, at_least):
            return
        told = self._owners.recipients(key, route)
        if not can_meet(needs, told):
            marks.hit("leaderless: a read is refused beforehand")
            sentence = f"level {level} cannot be met: too few owners of the key are reachable"
            self._answers.fail(origin, "UNREACHABLE", sentence)
            return
        others = {target: owner for owner in route.near if (target := told[owner]) is not None}
        number, deadline = self._step.next_number(), self._step.after(timeout)
        read = PendingRead(number, origin, key, level, needs, at_least, deadline, others)
        self.pending[read.number] = read
        self._ask_first(read)
        self._progress(read)
        self._wait(read, self._config.speculative_delay or self._config.hint_delay)

    def _wait(self, read: PendingRead, patience: Duration) -> None:
        """Schedule the next retry, unless the read has ended."""
        if read.number in self.pending:
            read.patience = patience
            self._step.retry(read.number, patience, deadline=read.deadline)

    def _read_here(self, origin: Origin, key: bytes, needs: tuple[Need, ...], at_least: bytes) -> bool:
        """Answer at once if the level needs only this node's own copy; return whether it did."""
        node = self._owners.node
        if not self._config.speculative_delay or any(need.count > 1 or node not in need.nodes for need in needs):
            return False
        cell = self._hints.view(key)
        if at_least and not self._is_fresh(at_least, cell):
            return False
        self._answers.answer(origin, cell, eager=not self._cells.ordinal(key))
        return True

    def _ask_first(self, read: PendingRead) -> None:
        """Ask the required owners: the nearest for the cell, the others for a digest."""
        wanted: list[NodeId] = []
        chosen: dict[NodeId, None] = {}
        for target, owner in read.others.items():
            is_needed = any(owner in need.nodes and not need.is_met(chosen) for need in read.needs)
            if is_needed or self._config.speculative_delay == 0:
                wanted.append(target)
                chosen[owner] = None
        for place, target in enumerate(wanted):
            self._ask(read, target, is_digest=self._config.digest_reads and place > 0)

    def _ask(self, read: PendingRead, target: NodeId, *, is_digest: bool) -> None:
        owner = read.others.get(target) or read.asked.get(target) or read.answered[target]
        if target in read.others:
            del read.others[target]
        if target == self._owners.node:
            read.answered[target] = owner
            read.cells[target] = self._hints.view(read.key)
            return
        read.asked[target] = owner
        # Does not depend on this node's disk.
        self._step.send(target, Ask(read.number, read.key, is_digest), eager=True)

    # -- answers --------

    def on_told(self, sender: NodeId, part: Told) -> None:
        """Handle a cell."""
        read = self.pending.get(part.number)
        if read is None or (sender not in read.asked and sender not in read.digests):
            return
        if part.cell and not self._cells.accepts(read.key, part.cell):
            return
        # Validated first: a malformed cell does not count as an answer.
        self._rule.merge(b"", part.cell)
        if sender in read.asked:
            read.answered[sender] = read.asked.pop(sender)
        read.digests.pop(sender, None)
        if read.is_answered:
            self._on_late(read, sender, part.cell)
        elif read.holders is not None:
            self._on_told_while_repairing(read, sender, part.cell)
        else:
            read.cells[sender] = part.cell
            self._progress(read)

    def on_told_digest(self, sender: NodeId, part: ToldDigest) -> None:
        """Handle a digest."""
        read = self.pending.get(part.number)
        if read is None or sender not in read.asked or sender in read.cells:
            return
        read.answered[sender] = read.asked.pop(sender)
        if read.is_answered:
            if part.digest != digest_of(read.merged):
                self._ask(read, sender, is_digest=False)
            else:
                self._maybe_forget(read)
            return
        read.digests[sender] = part.digest
        self._progress(read)

    def _progress(self, read: PendingRead) -> None:
        """Continue a read: wait, fetch cells that differ, repair, or answer."""
        if read.holders is not None:
            self._progress_repair(read)
            return
        owners = {read.answered[node]: None for node in (*read.cells, *read.digests)}
        if not all(need.is_met(owners) for need in read.needs):
            return
        merged = self._merged(read)
        digest = digest_of(merged)
        differing = [node for node, theirs in read.digests.items() if theirs != digest]
        known = {owner: None for node, owner in read.answered.items() if node in read.cells or node not in differing}
        for node in differing:
            if node not in read.asked:
                marks.hit("leaderless: digests differ")
                self._ask(read, node, is_digest=False)
        if not all(need.is_met(known) for need in read.needs):
            return
        if read.at_least and not self._is_fresh(read.at_least, merged):
            merged = self._ask_all(read)
            if not self._is_fresh(read.at_least, merged):
                if not read.asked:
                    self._fail_stale(read)
                return
        self._finish(read, merged)

    def _merged(self, read: PendingRead) -> bytes:
        merged = read.merged
        for cell in read.cells.values():
            merged = self._rule.merge(merged, cell)
        read.merged = merged
        return merged

    def _is_fresh(self, at_least: bytes, merged: bytes) -> bool:
        """Return whether the merged cell is as new as the reader requires."""
        if self._rule.includes(merged, at_least):
            return True
        # The reader may have seen a tombstone that has been purged since: then no cell can include its token.
        stamp = self._rule.stamp(at_least)
        return not merged and stamp is not None and self._cells.tombstones.may_have_purged(stamp)

    def _ask_all(self, read: PendingRead) -> bytes:
        """Ask all other owners for a newer cell; return the merge of all known cells."""
        for target in list(read.others):
            marks.hit("leaderless: more replicas are asked for what the reader has seen")
            self._ask(read, target, is_digest=False)
        for node in list(read.digests):
            if node not in read.asked:
                self._ask(read, node, is_digest=False)
        return self._merged(read)

    def _fail_stale(self, read: PendingRead) -> None:
        marks.hit("leaderless: no replica has what the reader has seen")
        del self.pending[read.number]
        self._answers.fail(read.origin, "STALE", "no reachable replica is recent enough for this session")

    # -- repair --------

    def _finish(self, read: PendingRead, merged: bytes) -> None:
        """Repair stale replicas, and answer before or after that, depending on `read_repair`."""
        stale = [node for node, cell in read.cells.items() if cell != merged]
        if stale and self._config.read_repair == "blocking":
            digest = digest_of(merged)
            read.holders = {
                owner: None
                for node, owner in read.answered.items()
                if read.cells.get(node) == merged or read.digests.get(node) == digest
            }
        if self._config.read_repair != "none":
            for node in stale:
                self._repair(read, node)
        if read.holders is not None:
            self._progress_repair(read)
        else:
            self._answer(read)

    def _repair(self, read: PendingRead, node: NodeId) -> None:
        """Send the merged cell to a node: an owner merges it, a stand-in stores a hint."""
        marks.hit("leaderless: read repair")
        self.repair_count += 1
        owner, wall_ns = read.answered[node], self._step.wall_ns or 0
        if node == self._owners.node:
            if owner != node:
                self._hints.keep(owner, read.key, read.merged, wall_ns)
            elif self._owners.holds(read.key):
                # Otherwise the key has moved away since the read began.
                self._cells.merge(read.key, read.merged)
            if read.holders is not None:
                # Not durable yet, but the answer waits for that, see `_answer`.
                read.holders[owner] = None
        else:
            number = 0 if read.holders is None or read.is_answered else read.number
            part: Write | Keep = Write(number, read.key, read.merged)
            if owner != node:
                part = Keep(number, owner, read.key, read.merged, wall_ns)
            self._step.send(node, part, eager=not self._cells.ordinal(read.key))

    def _on_told_while_repairing(self, read: PendingRead, node: NodeId, cell: bytes) -> None:
        assert read.holders is not None, "the read waits for a repair"
        read.cells[node] = cell
        if self._rule.merge(read.merged, cell) == cell:
            read.holders[read.answered[node]] = None
            self._progress_repair(read)
        else:
            self._repair(read, node)

    def on_written(self, number: int, node: NodeId) -> None:
        """Handle the acknowledgement of a repair."""
        read = self.pending.get(number)
        if read is None or read.holders is None or read.is_answered:
            return
        owner = read.answered.get(node) or read.asked.get(node)
        if owner is not None:
            read.holders[owner] = None
            self._progress_repair(read)

    def _progress_repair(self, read: PendingRead) -> None:
        assert read.holders is not None, "the read waits for a repair"
        if all(need.is_met(read.holders) for need in read.needs):
            self._answer(read)

    def _answer(self, read: PendingRead) -> None:
        read.is_answered = True
        # A cell that is only in this node's memory may be lost: a later read could then return an older one.
        is_stable = self._owners.node not in read.answered or not self._cells.ordinal(read.key)
        self._answers.answer(read.origin, read.merged, eager=is_stable)
        self._maybe_forget(read)

    def _maybe_forget(self, read: PendingRead) -> None:
        if not read.asked or self._config.read_repair == "none":
            self.pending.pop(read.number, None)

    def _on_late(self, read: PendingRead, node: NodeId, cell: bytes) -> None:
        """Handle a cell that arrives after the answer: repair whichever side is stale. Source: Dynamo section 5."""
        merged = self._rule.merge(read.merged, cell)
        if cell != merged:
            marks.hit("leaderless: a late answer is repaired")
            self.repair_count += 1
            self._step.send(node, Write(0, read.key, merged), eager=not self._cells.ordinal(read.key))
        if merged != read.merged:
            read.merged = merged
            for other in read.answered:
                if other != node:
                    self._repair(read, other)
        self._maybe_forget(read)

    # -- timeouts and topology changes --------

    def on_due(self, read: PendingRead) -> None:
        """Ask one more replica, or retry those without an answer; give up at the deadline."""
        if self._step.now >= read.deadline:
            self._end(read)
            return
        if read.is_answered:
            self._step.due_at(read.number, read.deadline)
            return
        if read.holders is not None:
            self._repair_more(read)
        elif read.others:
            marks.hit("leaderless: a speculative retry")
            self._ask(read, next(iter(read.others)), is_digest=False)
            self._progress(read)
        else:
            for node in list(read.asked):
                self._ask(read, node, is_digest=False)
        self._wait(read, Duration(2 * read.patience))

    def _repair_more(self, read: PendingRead) -> None:
        """Retry repairs without an acknowledgement, and add one more replica (as Cassandra 4 does)."""
        assert read.holders is not None, "the read waits for a repair"
        for node, owner in read.answered.items():
            if owner not in read.holders:
                self._repair(read, node)
        if read.others:
            node, owner = next(iter(read.others.items()))
            del read.others[node]
            read.answered[node] = owner
            self._repair(read, node)

    def _end(self, read: PendingRead) -> None:
        if not read.is_answered:
            if read.at_least and read.cells and not self._is_fresh(read.at_least, read.merged):
                self._fail_stale(read)
                return
            marks.hit("leaderless: a read ends without its level")
            self._answers.fail(read.origin, "TIMEDOUT", "too few owners answered the read in time")
        self.pending.pop(read.number, None)

    def on_peer_down(self, node: NodeId) -> None:
        """Replace a node that went down in all reads. Complexity: O(reads in flight)."""
        for read in list(self.pending.values()):
            if node in read.asked and read.others and not read.is_answered:
                self._ask(read, next(iter(read.others)), is_digest=False)
                self._progress(read)

    def on_topology(self) -> None:
        """Extend unanswered reads to the owners of a newer topology. Complexity: O(reads in flight)."""
        for read in list(self.pending.values()):
            if read.is_answered:
                continue
            if self._owners.is_joint:
                self._extend(read)
            else:
                self._begin_again(read)

    def _begin_again(self, read: PendingRead) -> None:
        """Forget the answers from during a move, also those in flight: a new owner may not have had the key yet."""
        del self.pending[read.number]
        timeout = Duration(max(1, read.deadline - self._step.now))
        self.begin(read.origin, read.key, level=read.level, at_least=read.at_least, timeout=timeout)

    def _extend(self, read: PendingRead) -> None:
        route = self._owners.route(read.key)
        told = self._owners.recipients(read.key, route)
        read.needs = route.needs(read.level)
        known = dict.fromkeys([*read.asked.values(), *read.answered.values()])
        for owner in route.near:
            target = told[owner]
            if owner not in known and target is not None and target not in read.asked and target not in read.answered:
                read.others[target] = owner
        for target in list(read.others):
            self._ask(read, target, is_digest=False)
        self._progress(read)
