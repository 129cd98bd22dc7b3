"""Agreement on one value: federated voting, nomination, and the ballot protocol. No timers, signatures or messages.

Source      Mazières 2016, sections 5, 6.1 and 6.2; the steps are those of section 6.2.1.
"""

from collections.abc import Callable, Container, Iterable
from typing import Final

from msgspec.structs import replace

from quorate.kernel import marks
from quorate.protocols.byzantine import Commit
from quorate.protocols.scp.messages import COUNTER_MAX, NO_BALLOT, Ballot, Nominate, Prepare
from quorate.protocols.scp.trust import Trust

_JUMP_COUNTER_MAX: Final = 1_000
"""A node follows others only up to this counter, so that Byzantine nodes cannot use up the counters."""


def _covers(higher: Ballot, ballot: Ballot) -> bool:
    """Return whether preparing one ballot also prepares another."""
    return higher[1] == ballot[1] and higher[0] >= ballot[0]


class Slot:
    """The newest statements of all nodes about one slot, and the rules by which one node changes its own."""

    def __init__(self, trust: Trust, node: str, sequence: int) -> None:
        self.trust, self.node = trust, node
        self.nominations = {node: Nominate(sequence)}
        self.prepares = {node: Prepare(sequence)}
        # The value for which each node has accepted a commit. It then supports every ballot with that value.
        self.commits: dict[str, bytes] = {}
        # The greatest value that is confirmed as nominated; empty before the first.
        self.candidate = b""

    @property
    def own(self) -> Prepare:
        """This node's state in the ballot protocol."""
        return self.prepares[self.node]

    def statements(self) -> list[Nominate | Prepare | Commit]:
        """Return what this node states now."""
        nomination, sequence = self.nominations[self.node], self.own.sequence
        found: list[Nominate | Prepare | Commit] = [nomination] if nomination != Nominate(sequence) else []
        if self.node in self.commits:
            return [*found, Commit(0, sequence, self.commits[self.node])]
        return [*found, self.own] if self.own != Prepare(sequence) else found

    def hear(self, node: str, statement: Nominate | Prepare | Commit) -> None:
        """Store a statement, unless the node has made a later one."""
        match statement:
            case Nominate(_, voted, accepted):
                known = self.nominations.get(node, statement)
                if len(known.voted) + len(known.accepted) <= len(voted) + len(accepted):
                    self.nominations[node] = statement
            case Prepare():
                self.prepares[node] = max(statement, self.prepares.get(node, statement))
            case Commit():
                self.commits.setdefault(node, statement.digest)

    # Federated voting.

    def _can_accept(self, voted: set[str], accepted: set[str]) -> bool:
        return self.trust.has_quorum(self.node, voted | accepted) or self.trust.is_blocking(self.node, accepted)

    def _can_confirm(self, accepted: set[str]) -> bool:
        return self.trust.has_quorum(self.node, accepted)

    # Nomination.

    def nominate(self, leaders: Iterable[str], valid: Container[bytes], own_value: bytes) -> None:
        """Vote for the valid values of the leaders until there is a candidate; accept and confirm values."""
        nominations, own = self.nominations, self.nominations[self.node]
        if not self.candidate:
            echoed = [value for node in leaders if node in nominations for value in nominations[node].voted]
            voted = {*own.voted, *(value for value in (own_value, *echoed) if value in valid)}
            own = nominations[self.node] = replace(own, voted=tuple(sorted(voted)))
        for value in sorted({*own.voted, *(value for one in nominations.values() for value in one.accepted)}):
            accepted = {node for node, one in nominations.items() if value in one.accepted}
            if value not in own.accepted:
                if not self._can_accept({node for node, one in nominations.items() if value in one.voted}, accepted):
                    continue
                own = nominations[self.node] = replace(own, accepted=tuple(sorted((*own.accepted, value))))
            if value > self.candidate and self._can_confirm(accepted | {self.node}):
                self.candidate = value

    # Ballots.

    def advance(self) -> None:
        """Apply the rules of the ballot protocol until none changes anything."""
        before = None
        while before != self.own and self.node not in self.commits:
            before = self.own
            if self.own.ballot == NO_BALLOT:
                self.move_to(1)
            stated = {
                one for state in self.prepares.values() for one in (state.ballot, state.prepared, state.other_prepared)
            }
            for ballot in sorted((one for one in stated if one[0]), reverse=True):
                self._accept_prepared(ballot)
                self._confirm_prepared(ballot)
            self._vote_to_commit()
            self._accept_commit()
            self._catch_up()

    def move_to(self, counter: int) -> None:
        """Begin a higher ballot, if this node has a value for it."""
        if value := self._next_value():
            self._change(ballot=max(self.own.ballot, (min(counter, COUNTER_MAX), value)))

    def _next_value(self) -> bytes:
        """Return z. A value that is confirmed as prepared may be committed elsewhere, so it takes precedence."""
        return self.own.confirmed[1] or self.candidate

    @property
    def has_quorum_at_ballot(self) -> bool:
        """Whether a quorum has reached this node's counter. Only then may it time out, or it would run ahead."""
        counter = self.own.ballot[0]
        return counter > 0 and self.trust.has_quorum(self.node, self._beyond(counter - 1))

    def _change(self, **fields: Ballot | int) -> None:
        self.prepares[self.node] = replace(self.own, **fields)

    def _committing(self, value: bytes) -> set[str]:
        return {node for node, committed in self.commits.items() if committed == value}

    def _stating(self, holds: Callable[[Prepare], bool]) -> set[str]:
        return {node for node, state in self.prepares.items() if holds(state)}

    def _beyond(self, counter: int) -> set[str]:
        return self._stating(lambda state: state.ballot[0] > counter) | set(self.commits)

    def _accepting(self, ballot: Ballot) -> set[str]:
        nodes = self._stating(lambda state: _covers(state.prepared, ballot) or _covers(state.other_prepared, ballot))
        return nodes | self._committing(ballot[1])

    def _is_aborted(self, ballot: Ballot) -> bool:
        return any(one > ballot and one[1] != ballot[1] for one in (self.own.prepared, self.own.other_prepared))

    def _accept_prepared(self, ballot: Ballot) -> None:
        """Step 1: raise p or p', and withdraw the votes to commit if that aborts h."""
        own = self.own
        if ballot <= own.other_prepared or _covers(own.prepared, ballot):
            return
        if not self._can_accept(self._stating(lambda state: _covers(state.ballot, ballot)), self._accepting(ballot)):
            return
        lower, higher = sorted((ballot, own.prepared))
        self._change(prepared=higher, other_prepared=own.other_prepared if lower[1] == higher[1] else lower)
        if self._is_aborted(own.confirmed):
            self._change(commit_counter=0)

    def _confirm_prepared(self, ballot: Ballot) -> None:
        """Step 2: raise h."""
        if ballot > self.own.confirmed and self._can_confirm(self._accepting(ballot)):
            self._change(confirmed=ballot)

    def _vote_to_commit(self) -> None:
        """Steps 3 and 8: raise b to h, and vote to commit h unless this node has voted or accepted to abort it."""
        own = self.own
        if own.ballot <= own.confirmed != NO_BALLOT:
            self._change(ballot=own.confirmed)
            if not own.commit_counter and not self._is_aborted(own.confirmed):
                self._change(commit_counter=own.confirmed[0])

    def _accept_commit(self) -> None:
        """Step 4. If the ranges of a quorum share a counter, they share the start of one of the ranges."""
        ranges = {node: state for node, state in self.prepares.items() if state.commit_counter}
        starts = {(state.commit_counter, state.confirmed[1]) for state in ranges.values()}
        for counter, value in sorted(starts | {(1, value) for value in self.commits.values()}):
            voted = {
                node
                for node, state in ranges.items()
                if state.commit_counter <= counter and _covers(state.confirmed, (counter, value))
            }
            if self._can_accept(voted, self._committing(value)):
                self.commits[self.node] = value
                return

    def _catch_up(self) -> None:
        """Step 9: if a blocking set has higher counters, move to the lowest counter at which that is no longer so."""
        for counter in sorted({state.ballot[0] for state in self.prepares.values()}):
            own = self.own.ballot[0]
            if 0 < own < counter <= _JUMP_COUNTER_MAX and self.trust.is_blocking(self.node, self._beyond(own)):
                marks.hit("scp: followed a blocking set to a higher ballot")
                self.move_to(counter)
