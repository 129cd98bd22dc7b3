"""Atomic commitment with crashes, as published: it blocks with simple broadcast, and not with reliable broadcast.

A state is the set of events that have happened, since no event is ever undone. Crashed nodes do not return, and crashes
are detected perfectly. Node 0 is the coordinator.

Source: Babaoğlu & Toueg 1993, "Non-blocking atomic commitment"; counts of Charpentier's ACP_SB and ACP_NB in TLA+.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final

from quorate.check import explore as x
from quorate.lab.explore.catalogue import explorable, nodes_of
from quorate.lab.explore.options import Explorable, ExploreOptions

# A node, what it did, and the other node concerned (0 if there is none).
Event = tuple[int, str, int]
State = frozenset[Event]
_OUTCOMES: Final = ("commit", "abort")


class Commitment(x.System[State, Event]):
    """With `is_reliable`, a participant forwards the decision to all others before it acts on it."""

    def __init__(self, participants: Sequence[int], *, is_reliable: bool) -> None:
        self.participants = participants
        self.is_reliable = is_reliable

    def initial(self) -> Sequence[State]:
        """Return a state for each set of participants that will vote no."""
        refusals = [(node, "refuse", 0) for node in self.participants]
        return [frozenset(some) for count in range(len(refusals) + 1) for some in combinations(refusals, count)]

    def choices(self, state: State) -> Sequence[Event]:
        """Return the new events of the nodes that run."""
        events = []
        for node in (0, *self.participants):
            if (node, "crash", 0) not in state:
                actions = self._participate(state, node) if node else self._coordinate(state)
                events += [(node, *action) for action in (*actions, ("crash", 0))]
        return [event for event in dict.fromkeys(events) if event not in state]

    def _coordinate(self, state: State) -> Iterator[tuple[str, int]]:
        nodes = self.participants
        if outcome := _outcome(state, 0):
            yield from ((f"send {outcome}", node) for node in nodes)
        elif not all((0, "request", node) in state for node in nodes):
            yield from (("request", node) for node in nodes)
        elif all((0, "count", node) in state for node in nodes):
            yield "abort" if any((node, "refuse", 0) in state for node in nodes) else "commit", 0
        else:
            for node in nodes:
                if (node, "vote", 0) in state:
                    yield "count", node
                elif (node, "crash", 0) in state:
                    yield "abort", 0

    def _participate(self, state: State, node: int) -> Iterator[tuple[str, int]]:
        if (0, "request", node) in state:
            yield "vote", 0
        if not _outcome(state, node) and self._may_abort(state, node):
            yield "abort", 0
        for outcome in _OUTCOMES:
            if any((sender, f"send {outcome}", node) in state for sender in (0, *self.participants)):
                yield f"receive {outcome}" if self.is_reliable else outcome, 0
            if (node, f"receive {outcome}", 0) in state:
                sends = [(f"send {outcome}", peer) for peer in self.participants if peer != node]
                yield from [send for send in sends if (node, *send) not in state] or [(outcome, 0)]

    def _may_abort(self, state: State, node: int) -> bool:
        if {(node, "vote", 0), (node, "refuse", 0)} <= state:
            return True
        down = [other for other, action, _ in state if action == "crash"]
        is_sent = any(action.startswith("send") and sender in down and to not in down for sender, action, to in state)
        return 0 in down and ((0, "request", node) not in state or (self.is_reliable and not is_sent))

    def take(self, state: State, choice: Event) -> State:
        """Add an event."""
        return state | {choice}

    def key(self, state: State) -> tuple[Event, ...]:
        """Return the events in an order that is the same in every process."""
        return tuple(sorted(state))

    def is_blocked(self, state: State) -> bool:
        """Return whether a running participant has not decided, and only crashes can still happen."""
        is_waiting = any(not _outcome(state, node) and (node, "crash", 0) not in state for node in self.participants)
        return is_waiting and all(action == "crash" for _, action, _ in self.choices(state))

    def agrees(self, state: State) -> bool:
        """Return whether no participant has committed while one has aborted."""
        return not all(any((node, outcome, 0) in state for node in self.participants) for outcome in _OUTCOMES)


def _outcome(state: State, node: int) -> str:
    return "commit" if (node, "commit", 0) in state else "abort" if (node, "abort", 0) in state else ""


@explorable(
    "acp-sb", "atomic commitment with crashes; published: 54,944 states with --nodes 3", states=1832, node_count=2
)
def simple(options: ExploreOptions) -> Explorable:
    """Return the blocking protocol."""
    system = Commitment(nodes_of(options), is_reliable=False)
    return Explorable(system, (x.always("agreement", system.agrees), x.sometimes("blocked", system.is_blocked)))


@explorable("acp-nb", "the same with reliable broadcast, as published", states=4284, node_count=2)
def reliable(options: ExploreOptions) -> Explorable:
    """Return the non-blocking protocol."""
    system = Commitment(nodes_of(options), is_reliable=True)
    never_blocked = x.always("never blocked", lambda state: not system.is_blocked(state))
    return Explorable(system, (x.always("agreement", system.agrees), never_blocked))
