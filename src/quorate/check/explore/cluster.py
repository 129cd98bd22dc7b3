"""A system of a few machines, a network and disks to explore: every delivery, loss, timer and crash is a choice.

The same `Outbox` as in production releases the effects of a machine, so the real durability barrier is explored. Time
passes only when a timer fires. A timer that is set may fire at any moment, and its machine then sees a clock far beyond
every deadline; in a punctual scope, the clock moves exactly to the deadline. Faults have limits, so that the system
stays finite.
"""

import ast
import hashlib
import pickle
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final

import msgspec

from quorate.check.explore.canonical import canonical
from quorate.check.explore.outlines import outline, renamings_of
from quorate.check.explore.scope import Choice, ClusterState, Node, Scope
from quorate.check.explore.system import System
from quorate.kernel import (
    Called,
    Event,
    Instant,
    Machine,
    Message,
    NodeId,
    Outbox,
    Output,
    Persisted,
    Received,
    Record,
    Shell,
    TimerFired,
    seconds,
)

# Longer than any timeout that a machine sets.
_LEAP: Final = seconds(86_400)
_KNOWN_NODES_MAX: Final = 50_000
_REACTION_COUNT_MAX: Final = 10_000

# A message in flight: receiver, sender, canonical bytes, message. A sent one has no bytes yet.
_Flight = tuple[NodeId, NodeId, bytes, Message]
_Sent = tuple[NodeId, NodeId, Message]


class Cluster(System[ClusterState, Choice]):
    """Machines of one protocol under one scope.

    Args:
        make: builds the machine of a node from its durable records. It must be deterministic: use `Still` or a fixed
            seed as the random stream.
        scope: the limits of the exploration.
        observe: returns the part of an output to remember, or None. It becomes part of the state, so keep it small.
        ignore: fields of machines to omit from a state's key, such as `now` and deadlines. Only for fields that cannot
            change the behavior in this scope.
        relative: fields that hold instants, alone or in containers. The key contains their distance from the node's
            clock, so that states that differ only in absolute time are equal.
        ordered: fields with maps whose order matters. The key ignores the order of all other maps.
        alike: groups of nodes that differ only in their names, which must be `Name`s. States that are renamings of each
            other are then equal. The machines must not compare names, or compute other numbers from them.
        unordered: fields with sequences whose order does not matter, such as sorted names.

    Complexity: a step copies one machine, unless that node has recently taken the same step.
    """

    def __init__(
        self,
        make: Callable[[NodeId, tuple[Record, ...]], Machine],
        scope: Scope,
        *,
        observe: Callable[[NodeId, Output], Hashable | None] = lambda _node, _output: None,
        ignore: Sequence[str] = ("now",),
        relative: Sequence[str] = (),
        ordered: Sequence[str] = (),
        alike: Sequence[Sequence[NodeId]] = (),
        unordered: Sequence[str] = (),
    ) -> None:
        self.make = make
        self.scope = scope
        self.observe = observe
        self.ignore = frozenset(ignore)
        self.relative = frozenset(relative)
        self.ordered = frozenset(ordered)
        self.unordered = frozenset(unordered)
        self.renamings = renamings_of(scope.nodes, alike)
        self.renames = len(self.renamings) > 1
        # (canonical bytes of a message, renaming) → its bytes under the renaming.
        self._renamed: dict[tuple[bytes, int], bytes] = {}
        # Unpacked nodes by key, because most states share most of their nodes.
        self._known: dict[bytes, Node] = {}
        self._reactions: dict[Hashable, tuple[Node, list[_Sent]]] = {}
        self._places = {node: place for place, node in enumerate(scope.nodes)}

    def initial(self) -> Sequence[ClusterState]:
        """Return the single state in which every node has just started with an empty disk."""
        state = ClusterState(
            (), (), tuple(range(len(self.scope.calls))), self.scope.lose_count, self.scope.repeat_count,
            self.scope.crash_count,
        )  # fmt: skip
        sent: list[_Sent] = []
        nodes = []
        for name in self.scope.nodes:
            allowance = tuple(0 if name in self.scope.quiet else count for _, count in self.scope.timers)
            node, messages = self._boot(name, (), allowance, ())
            nodes.append(node)
            sent += messages
        return [msgspec.structs.replace(state, nodes=tuple(nodes), network=self._posted((), sent))]

    def choices(self, state: ClusterState) -> Sequence[Choice]:
        """Return all possible choices: for each message, node and call."""
        found: list[Choice] = []
        last: tuple[NodeId, NodeId, bytes] | None = None
        links: dict[tuple[NodeId, NodeId], None] = {}
        for receiver, sender, data, message in state.network:
            if self.scope.is_fifo:
                if (receiver, sender) in links:
                    continue
                links[receiver, sender] = None
            elif (receiver, sender, data) == last:
                # Equal messages give equal choices.
                continue
            last = (receiver, sender, data)
            if state.nodes[self._places[receiver]].machine is not None:
                found.append(Choice("deliver", receiver, sender, message))
                if state.repeat_left:
                    found.append(Choice("repeat", receiver, sender, message))
            if state.lose_left:
                found.append(Choice("lose", receiver, sender, message))
        for name, node in zip(self.scope.nodes, state.nodes, strict=True):
            self._choices_of(name, node, state.crash_left, found)
        found += [
            Choice("call", self.scope.calls[number][0], number=number)
            for number in state.calls_left
            if state.nodes[self._places[self.scope.calls[number][0]]].machine is not None
        ]
        return found

    def _choices_of(self, name: NodeId, node: Node, crash_left: int, found: list[Choice]) -> None:
        if node.machine is None:
            found.append(Choice("restart", name))
            return
        live = self._live(node)
        first = min([due for _, due in live], default=0)
        found += [
            Choice("fire", name, timer=timer) for timer, due in live if due == first or not self.scope.is_punctual
        ]
        if node.writes:
            found.append(Choice("persist", name))
        if crash_left:
            found += [Choice("crash", name, number=kept) for kept in range(len(node.writes) + 1)]

    def _live(self, node: Node) -> list[tuple[str, int]]:
        """Return the timers that may still fire, with their deadlines."""
        found = []
        for timer, due in zip(node.timers, node.dues, strict=True):
            place = self.scope.place_of(timer)
            if place is not None and node.timers_left[place]:
                found.append((timer, due))
        return found

    def take(self, state: ClusterState, choice: Choice) -> ClusterState:
        """Return the state after a choice."""
        place = self._places[choice.node]
        changes: dict[str, Any] = {}
        network = state.network
        if choice.kind in {"deliver", "lose"}:
            network = self._without(network, choice)
        match choice.kind:
            case "repeat":
                changes["repeat_left"] = state.repeat_left - 1
            case "lose":
                changes["lose_left"] = state.lose_left - 1
            case "call":
                changes["calls_left"] = tuple(number for number in state.calls_left if number != choice.number)
            case "crash":
                changes["crash_left"] = state.crash_left - 1
        node, sent = (state.nodes[place], []) if choice.kind == "lose" else self._reaction(state.nodes[place], choice)
        nodes = (*state.nodes[:place], node, *state.nodes[place + 1 :])
        return msgspec.structs.replace(state, nodes=nodes, network=self._posted(network, sent), **changes)

    def _reaction(self, node: Node, choice: Choice) -> tuple[Node, list[_Sent]]:
        """Return the node after a choice, and its messages.

        Many states differ only in their other nodes, so the same node meets the same choice again and again. The cache
        does not use `node.key`, which omits fields: the result is exactly the one that a step would compute.
        """
        rest = pickle.dumps((choice, node.records, node.writes))
        cause = node.blob, rest, node.timers, node.dues, node.timers_left, node.seen
        found = self._reactions.get(cause)
        if found is None:
            if len(self._reactions) >= _REACTION_COUNT_MAX:
                self._reactions.clear()
            found = self._reactions[cause] = self._react(node, choice)
        return found

    def _react(self, node: Node, choice: Choice) -> tuple[Node, list[_Sent]]:
        match choice.kind:
            case "deliver" | "repeat":
                assert choice.sender is not None, "a message has a sender"
                assert choice.message is not None, "a delivery has a message"
                return self._step(choice.node, node, Received(choice.sender, choice.message))
            case "fire":
                return self._fire(choice.node, node, choice.timer)
            case "call":
                return self._step(choice.node, node, Called(self.scope.calls[choice.number][1]))
            case "persist":
                return self._persist(choice.node, node)
            case "crash":
                records = node.records + tuple(record for write in node.writes[: choice.number] for record in write)
                return self._keyed(Node(None, b"", records, (), (), (), node.timers_left, node.seen, b"")), []
            case _:
                return self._boot(choice.node, node.records, node.timers_left, node.seen)

    def key(self, state: ClusterState) -> Hashable:
        """Return 128 bits over all nodes, messages and counts: two of a million states collide once in 10^26.

        If some nodes are alike, return the smallest key over all renamings.
        """
        if not self.renames:
            return self._key([node.key for node in state.nodes], state.network, state)
        return min([self.renamed_key(state, number) for number in range(len(self.renamings))])

    def renamed_key(self, state: ClusterState, number: int) -> bytes:
        """Return the key that a state would have if its nodes were renamed."""
        names = self.renamings[number]
        keys = [b""] * len(state.nodes)
        for name, node in zip(self.scope.nodes, state.nodes, strict=True):
            keys[self._places[NodeId(names[name])]] = node.keys[number]
        network = [
            (NodeId(names[to]), NodeId(names[sender]), self._message(data, message, number), message)
            for to, sender, data, message in state.network
        ]
        network.sort(key=(lambda row: row[:2]) if self.scope.is_fifo else (lambda row: row[:3]))
        return self._key(keys, network, state)

    def _key(self, keys: Sequence[bytes], network: Sequence[_Flight], state: ClusterState) -> bytes:
        digest = hashlib.blake2b(digest_size=16)
        for key in keys:
            digest.update(key)
        for receiver, sender, data, _ in network:
            digest.update(b"%d,%d,%d:" % (receiver, sender, len(data)))
            digest.update(data)
        digest.update(repr((state.calls_left, state.lose_left, state.repeat_left, state.crash_left)).encode())
        return digest.digest()

    def _message(self, data: bytes, message: Message, number: int) -> bytes:
        renamed = self._renamed.get((data, number))
        if renamed is None:
            if len(self._renamed) >= _KNOWN_NODES_MAX:
                self._renamed.clear()
            renamed = canonical(message, unordered=self.unordered, names=self.renamings[number])
            self._renamed[data, number] = renamed
        return renamed

    def pack(self, state: ClusterState) -> bytes:
        """Return the bytes of a state, without parts that `unpack` can rebuild: each machine is stored only once."""
        nodes = [(node.machine is not None, *msgspec.structs.astuple(node)[1:]) for node in state.nodes]
        return pickle.dumps((nodes, *msgspec.structs.astuple(state)[1:]))

    def unpack(self, data: bytes) -> ClusterState:
        """Return the state that `pack` encoded."""
        rows, *rest = pickle.loads(data)
        nodes = []
        for is_up, *fields in rows:
            key = fields[-2]
            if key not in self._known:
                if len(self._known) >= _KNOWN_NODES_MAX:
                    self._known.clear()
                self._known[key] = Node(pickle.loads(fields[0])[0] if is_up else None, *fields)
            nodes.append(self._known[key])
        return ClusterState(tuple(nodes), *rest)

    def shape(self, state: ClusterState) -> Hashable:
        """Return an outline of each node, and the types of the messages in flight.

        An outline has the strings, booleans, small integers (terms, indexes, counts) and container lengths of the
        machine's own fields. The contents of containers and the number of messages are omitted.
        """
        nodes = tuple([(outline(node.machine, self.ignore, 2), bool(node.writes)) for node in state.nodes])
        kinds = tuple(sorted(dict.fromkeys(type(message).__name__ for _, _, _, message in state.network)))
        return nodes, kinds

    def is_independent(self, one: Choice, other: Choice) -> bool:
        """Return whether two choices commute: they are of different nodes, and do not use the same fault limit."""
        if one.node == other.node:
            return False
        return one.kind != other.kind or one.kind not in {"lose", "repeat", "crash"}

    def fairness(self, choice: Choice) -> Hashable | None:
        """Return a name for a choice that must eventually happen, or None for faults and optional calls."""
        return None if choice.kind in {"lose", "repeat", "crash", "call"} else choice

    def lane(self, choice: Choice) -> str:
        """Return the node."""
        return f"node {choice.node}"

    def describe(self, choice: Choice) -> str:
        """Return a short description of a choice."""
        match choice.kind:
            case "deliver" | "lose" | "repeat":
                return f"{choice.kind} {choice.sender}→{choice.node} {_brief(choice.message)}"
            case "fire":
                return f"timer {choice.timer} of {choice.node}"
            case "call":
                return f"call {short(self.scope.calls[choice.number][1])} at {choice.node}"
            case "persist":
                return f"write of {choice.node} is stable"
            case "crash":
                kept = f", {choice.number} unfinished writes survive" if choice.number else ""
                return f"crash of {choice.node}{kept}"
            case _:
                return f"restart of {choice.node}"

    def _boot(
        self, name: NodeId, records: tuple[Record, ...], timers_left: tuple[int, ...], seen: tuple[Hashable, ...]
    ) -> tuple[Node, list[_Sent]]:
        node = Node(None, b"", records, (), (), (), timers_left, seen, b"")
        run = _Run(self, name, node)
        run.boot(self.make(name, records))
        return self._finished(run, node)

    def _fire(self, name: NodeId, node: Node, timer: str) -> tuple[Node, list[_Sent]]:
        place = self.scope.place_of(timer)
        left = tuple([count - (number == place) for number, count in enumerate(node.timers_left)])
        dues = dict(zip(node.timers, node.dues, strict=True))
        due = dues.pop(timer)
        node = msgspec.structs.replace(node, timers=tuple(dues), dues=tuple(dues.values()), timers_left=left)
        return self._step(name, node, TimerFired(timer), due=due)

    def _step(self, name: NodeId, node: Node, event: Event, *, due: int | None = None) -> tuple[Node, list[_Sent]]:
        """Apply an event to a copy of a machine."""
        run = _Run(self, name, node)
        run.resume(node.blob)
        if due is not None:
            run.now = Instant(max(run.now, due) if self.scope.is_punctual else run.now + _LEAP)
        run.take(event)
        return self._finished(run, node)

    def _persist(self, name: NodeId, node: Node) -> tuple[Node, list[_Sent]]:
        """Make the oldest unfinished write durable."""
        run = _Run(self, name, node)
        run.resume(node.blob)
        run.records, run.writes = node.records + node.writes[0], node.writes[1:]
        run.take(Persisted(run.outbox.persisted_count + 1))
        return self._finished(run, node)

    def _finished(self, run: "_Run", node: Node) -> tuple[Node, list[_Sent]]:
        while self.scope.is_disk_instant and run.writes:
            run.records += tuple(record for write in run.writes for record in write)
            run.writes = ()
            run.take(Persisted(run.outbox.persist_count))
        timers = tuple(sorted(run.timers))
        after = Node(
            run.machine, pickle.dumps((run.machine, run.outbox)), run.records, run.writes, timers,
            tuple([run.timers[timer] for timer in timers]), node.timers_left, tuple(run.seen), b"",
        )  # fmt: skip
        return self._keyed(after, run.outbox), run.sent

    def _keyed(self, node: Node, outbox: Outbox | None = None) -> Node:
        """Return a node with its keys, one for each renaming."""
        keys = tuple([self.node_key(node, outbox, names) for names in self.renamings])
        return msgspec.structs.replace(node, key=keys[0], keys=keys if self.renames else ())

    def node_key(self, node: Node, outbox: Outbox | None, names: Mapping[int, int] | None = None) -> bytes:
        """Return a 128-bit digest of everything that affects the future of a node."""
        now = 0 if node.machine is None else int(node.machine.now)
        # Deadlines matter only in a punctual scope.
        live = [(timer, due - now if self.scope.is_punctual else 0) for timer, due in self._live(node)]
        data = canonical(
            (node.machine, outbox, node.records, node.writes, live, node.timers_left, node.seen),
            self.ignore,
            relative=self.relative,
            ordered=self.ordered,
            unordered=self.unordered,
            now=now,
            names=names,
        )
        return hashlib.blake2b(data, digest_size=16).digest()

    def _posted(
        self,
        network: tuple[_Flight, ...],
        sent: list[_Sent],
    ) -> tuple[_Flight, ...]:
        if not sent:
            return network
        posted = [
            (to, sender, canonical(message, unordered=self.unordered), message)
            for to, sender, message in sent
            if to in self._places
        ]
        merged = [*network, *posted]
        # The sort is stable, so FIFO links keep the order of their messages.
        merged.sort(key=(lambda row: row[:2]) if self.scope.is_fifo else (lambda row: row[:3]))
        return tuple(merged)

    def _without(self, network: tuple[_Flight, ...], choice: Choice) -> tuple[_Flight, ...]:
        for place, (receiver, sender, _, message) in enumerate(network):
            if receiver == choice.node and sender == choice.sender and message == choice.message:
                return network[:place] + network[place + 1 :]
        raise AssertionError("a delivered message is in flight")


class _Run(Shell[Machine]):
    """One step of a copy of a node, and its consequences."""

    def __init__(self, cluster: Cluster, name: NodeId, node: Node) -> None:
        super().__init__()
        self.now = Instant(0)
        self.records = node.records
        self.writes = node.writes
        self.timers = dict(zip(node.timers, node.dues, strict=True))
        self.seen = list(node.seen)
        self.sent: list[_Sent] = []
        self._cluster = cluster
        self._name = name

    def resume(self, blob: bytes) -> None:
        """Continue a pickled machine."""
        self.machine, self.outbox = pickle.loads(blob)
        self.now = self.machine.now
        self.is_running = True

    def _now(self) -> Instant:
        return self.now

    def _send(self, to: NodeId, message: Message) -> None:
        self.sent.append((to, self._name, message))

    def _persist(self, records: tuple[Record, ...]) -> None:
        self.writes = (*self.writes, records)

    def _set_timer(self, timer: str, due: Instant) -> None:
        self.timers[timer] = due

    def _cancel_timer(self, timer: str) -> None:
        self.timers.pop(timer, None)

    def _deliver(self, output: Output) -> None:
        kept = self._cluster.observe(self._name, output)
        if kept is not None:
            self.seen.append(kept)


def _brief(message: object, limit: int = 60) -> str:
    """Like `short`, but first cut digests to four hex digits, and drop the names of fields that hold messages."""

    def abridge(literal: re.Match[str]) -> str:
        value: bytes = ast.literal_eval(literal[0])
        return literal[0] if value.isascii() or len(value) < 8 else value[:2].hex()

    text = repr(message)
    if len(text) > limit:
        text = re.sub(r"""(?<==)b(['"])(?:\\.|[^\\])*?\1""", abridge, text)
        text = re.sub(r"\b\w+=(?=[A-Z]\w*\()", "", text)
    return text if len(text) <= limit else text[:limit].rsplit(" ", 1)[0] + "…"


def short(value: object, limit: int = 60) -> str:
    """Return the `repr` of a value, truncated to a length."""
    text = repr(value)
    return text if len(text) <= limit else text[: limit - 1] + "…"
