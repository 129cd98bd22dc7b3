"""The production `RangeMachine` and `Coordinator` as a system for the explorer.

A range is one machine: Raft is explored separately. A step applies one request of one coordinator, which may have an
outdated directory. A late or repeated message is a second coordinator of the same transaction. There are no readers;
instead, no version may appear at a time at which its key could have been read.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any, Final, NamedTuple

from msgspec.msgpack import decode, encode

from quorate.check import explore as x
from quorate.node.storage import MemoryBase, Table
from quorate.protocols import transactions as t

_KEYS: Final = (b"a", b"b", b"c")
_CEILING: Final = 40
_ATOMIC: Final = "a transaction has one outcome and one time"
_DURABLE: Final = "committed writes can be read, or are still locked"
_SERIAL: Final = "compared keys are unchanged between snapshot and commit"
_REPEATABLE: Final = "a read at a time always has the same result"
_OWNED: Final = "one range serves each key"
_ASSERTED: Final = "the assertions of a range hold"


class Scope(NamedTuple):
    """What may happen, in any order. Range 1 has key a and time 10; range 2 has keys b and c and time 20."""

    words: str
    state_count: int
    # One per gateway.
    commits: tuple[t.Commit, ...]
    # Each happens once: a verb of `Transactions._operate`, and a range.
    events: tuple[str, ...] = ()
    # Whether gateways fail, and ranges start recoveries at any time.
    has_recovery: bool = False


def _commit(number: int, writes: str, *, reads: str = "", since: int = 10, deletes: bool = False) -> t.Commit:
    values = {key.encode(): None if deletes else b"%d" % number for key in writes}
    return t.Commit(t.make_id(1, number), since, t.Keys([key.encode() for key in reads]), values)


_AB, _ABC, _BC, _B, _C = (_commit(1, keys) for keys in ("ab", "abc", "bc", "b", "c"))
SCOPES: Final = {
    "locks": Scope("two transactions with write skew, and a blind write", 1_331,
                   (_commit(1, "a", reads="b"), _commit(2, "b", reads="a", since=30), _commit(3, "a"))),
    "retry": Scope("a commit on two gateways, and a rival", 79, (_B, _B, _commit(2, "ab"))),
    "recovery": Scope("a gateway fails, and outcomes expire", 714, (_AB,), ("expire 1",), has_recovery=True),
    "leader": Scope("a read ahead of the log, a split, a new leader", 788,
                    (_BC, _commit(2, "c")), ("promise 2", "split 2", "elect 2")),
    "split": Scope("a split during a commit and its recovery", 2_855, (_ABC,), ("split 2",), has_recovery=True),
    "retry-split": Scope("a repeated commit, a split, and expiry", 636, (_BC, _BC), ("split 2", "expire 2")),
    "merge": Scope("a merge during a commit and its recovery", 1_858, (_AB,), ("freeze 2",), has_recovery=True),
    "merge-time": Scope("a repeated commit, a merge, and time", 370, (_C, _C), ("promise 2", "freeze 2", "expire 2")),
    "history": Scope("a deletion is collected around a split and a merge", 648,
                     (_commit(1, "c", deletes=True), _commit(2, "c", reads="c")), ("collect 2", "split 2", "freeze 2")),
}  # fmt: skip
"""The scopes of `quorate lab explore ranges-NAME`."""


class _Range(NamedTuple):
    state: bytes
    rows: tuple[tuple[bytes, bytes], ...] = ()
    # The latest time at which its current leader has answered a read.
    clock: int = 0


class _Target(NamedTuple):
    id: int
    epoch: int
    start: bytes
    end: bytes


class _Agent(NamedTuple):
    coordinator: bytes
    request: str
    # The ranges of this round, each with its encoded response once it has one.
    votes: tuple[tuple[_Target, bytes], ...]


class _State(NamedTuple):
    # By id, from 1.
    ranges: tuple[_Range, ...]
    # The recovery, then the gateways; None if one is not running.
    agents: tuple[_Agent | None, ...]
    events: tuple[str, ...]
    # The frozen range, on its way to range 1.
    offer: _Range | None = None
    # For the checks: time, key and transaction of all versions; transaction and time of all decisions; for each key
    # the latest time at which it could be read; the property that does not hold.
    versions: tuple[tuple[int, bytes, bytes], ...] = ()
    outcomes: tuple[tuple[bytes, int], ...] = ()
    closed: tuple[int, ...] = (0,) * len(_KEYS)
    broken: str = ""


class _Step(NamedTuple):
    verb: str
    range_id: int = 0
    agent: int | None = None


def _put(items: tuple[Any, ...], index: int, item: object) -> tuple[Any, ...]:
    return (*items[:index], item, *items[index + 1 :])


def _store(machine: t.RangeMachine, clock: int = 0) -> _Range:
    state = machine.state
    state.prepared, state.unsettled = dict(sorted(state.prepared.items())), dict(sorted(state.unsettled.items()))
    state.outcomes = {second: dict(sorted(outcomes.items())) for second, outcomes in state.outcomes.items()}
    return _Range(t.STATES.encode(state), tuple(machine.versions.export(state.start, state.end)), clock)


class Transactions(x.System[_State, _Step]):
    """A scope, with any bug that is planted while it is created."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._commits = {commit.id: commit for commit in scope.commits}
        self._machine_class, self._coordinator_class = t.RangeMachine, t.Coordinator
        # Few distinct ranges make up many states. The machine from `_view` must not be changed.
        self._view, self._ask, self._read = cache(self._load), cache(self._apply), cache(self._lookup)
        self._closed, self._judged, self._acted = cache(self._readable_until), cache(self._checked), cache(self._act)
        names = (_ATOMIC, _DURABLE, _SERIAL, _REPEATABLE, _OWNED, _ASSERTED)
        self.properties = (
            *map(_never_broken, names),
            x.sometimes("a commit", lambda state: bool(state.versions)),
            x.eventually("all locks are released, and no range is frozen", self._is_finished),
        )

    def _load(self, one: _Range) -> t.RangeMachine:
        versions = t.Versions(Table(MemoryBase()), b"")
        versions.load(one.rows)
        return self._machine_class(t.STATES.decode(one.state), versions)

    def _lookup(self, one: _Range, key: bytes, at: int) -> tuple[bytes, int, bytes | None]:
        return self._view(one).versions.lookup([key], at, 0).rows[0]

    def _directory(self, state: _State) -> Iterator[t.RangeState]:
        range_id = 1
        while range_id:
            yield (found := self._view(state.ranges[range_id - 1]).state)
            range_id = found.right

    # -- steps --------

    def initial(self) -> list[_State]:
        """Return two ranges, and gateways that are about to ask them."""
        ranges = t.RangeState(1, end=b"b", right=2, time=10), t.RangeState(2, start=b"b", time=20)
        state = _State(tuple(_Range(t.STATES.encode(one)) for one in ranges), (), self._scope.events)
        agents = [self._begin(state, t.Coordinator(one.id, one.keys, one)) for one in self._scope.commits]
        return [self._checked(state._replace(agents=(None, *agents)))]

    def choices(self, state: _State) -> list[_Step]:
        """Return the events, and the requests that may arrive."""
        steps = [_Step(verb, int(number)) for verb, number in map(str.split, state.events)]
        for place, agent in enumerate(state.agents):
            if agent is not None:
                steps += [_Step(agent.request, target.id, place) for target, vote in agent.votes if not vote]
                steps += [_Step("fail", agent=place)] * (self._scope.has_recovery and place > 0)
        if self._scope.has_recovery and state.agents[0] is None:
            steps += [_Step("recover", one.id, 0) for one in self._directory(state) if one.prepared or one.unsettled]
        left, right = (self._view(one).state for one in state.ranges[:2])
        if state.offer is not None:
            steps += [_Step("absorb", 1), _Step("give up the merge", 1)]
        if left.right == right.id and left.epoch > right.frozen_for > 0:
            steps.append(_Step("thaw", 2))
        return [] if state.broken else steps

    def take(self, state: _State, choice: _Step) -> _State:
        """Return the checked state after a step."""
        place, agents = choice.agent, state.agents
        after, agent = self._acted(state._replace(agents=()), choice, None if place is None else agents[place])
        return after._replace(agents=agents if place is None else _put(agents, place, agent))

    def _act(self, state: _State, step: _Step, agent: _Agent | None) -> tuple[_State, _Agent | None]:
        try:
            if step.agent is None:
                return self._judged(self._operate(state, step)), None
            state, agent = self._coordinate(state, step, agent)
            return self._judged(state), agent
        except AssertionError:
            return state._replace(broken=_ASSERTED), None

    def _begin(self, state: _State, coordinator: t.Coordinator, votes: dict[_Target, bytes] | None = None) -> _Agent:
        ranges = [_Target(one.id, one.epoch, one.start, one.end) for one in self._directory(state)]
        asked = [(to, (votes or {}).get(to, b"")) for to in ranges if coordinator.keys.within(to.start, to.end)]
        return _Agent(encode(coordinator), type(coordinator.question(b"", t.END)).__name__, tuple(asked))

    def _apply(self, one: _Range, epoch: int, change: bytes) -> tuple[_Range, t.Vote | None]:
        machine = self._load(one)
        machine.advance(t.Batch(one.clock, 0, 0, []))
        vote = machine.apply(epoch, decode(change, type=t.Change))
        return _store(machine, one.clock), vote

    def _coordinate(self, state: _State, step: _Step, agent: _Agent | None) -> tuple[_State, _Agent | None]:
        if step.verb == "fail":
            return state, None
        before = state.ranges[step.range_id - 1]
        if agent is None:
            held = self._view(before).state
            unfinished = [(id_, one.everything) for id_, one in held.prepared.items()]
            unfinished += [(id_, keys) for id_, (_time, keys) in held.unsettled.items()]
            return state, self._begin(state, t.Coordinator(*unfinished[0]))
        coordinator, votes = decode(agent.coordinator, type=self._coordinator_class), dict(agent.votes)
        to = next(to for to in votes if to.id == step.range_id)
        after, vote = self._ask(before, to.epoch, encode(coordinator.question(to.start, to.end)))
        newest = [(self._read(before, key, 1 << 62), self._read(after, key, 1 << 62)) for key in _KEYS]
        versions = [*state.versions, *[(new[1], new[0], coordinator.id) for old, new in newest if old != new]]
        state = state._replace(ranges=_put(state.ranges, to.id - 1, after), versions=tuple(sorted(versions)))
        if any(old != new and new[1] <= closed for (old, new), closed in zip(newest, state.closed, strict=True)):
            return state._replace(broken=_REPEATABLE), None
        if vote is None:
            return state, self._begin(state, coordinator, votes)
        votes = ({} if vote.kind == "conflict" else votes) | {to: encode(vote)}
        if not all(votes.values()):
            return state, _Agent(encode(coordinator), agent.request, tuple(votes.items()))
        continues = coordinator.advance([decode(one, type=t.Vote) for one in votes.values()])
        if coordinator.outcome is not None and coordinator.outcome.kind != "forgotten":
            state = state._replace(
                outcomes=tuple(sorted({*state.outcomes, (coordinator.id, coordinator.outcome.time)}))
            )
        return state, self._begin(state, coordinator) if continues else None

    def _operate(self, state: _State, step: _Step) -> _State:
        """Do what `RangeReplica`, `Upkeep` and `Copies` do to a machine."""
        ranges, offer = state.ranges, state.offer
        machine, clock = self._load(ranges[step.range_id - 1]), ranges[step.range_id - 1].clock
        own = machine.state
        match step.verb:
            case "promise":  # the leader answers reads up to its ceiling
                machine.advance(t.Batch(0, _CEILING, 0, []))
                clock = own.ceiling
            case "elect":
                machine.begin_term()
                clock = 0
            case "expire":
                machine.advance(t.Batch(60 * t.SECOND_US, 0, 0, []))
            case "collect":
                machine.advance(t.Batch(0, 0, own.time, []))
                list(machine.versions.sweep(own.start, own.end, own.floor))
            case "split" if machine.serves(own.epoch):
                child = self._machine_class(machine.split(t.Split(b"c", 3)), machine.versions)
                child.begin_term()
                ranges += (_store(child),)
            case "freeze":
                machine.apply(own.epoch, t.Freeze(self._view(ranges[0]).state.epoch))
                offer = _store(machine) if own.frozen_for else None
            case "thaw":
                machine.apply(own.epoch, t.Thaw(own.frozen_for))
            case "absorb" | "give up the merge" if offer is not None:
                if machine.absorb(t.Absorb(offer.state, list(offer.rows) if step.verb == "absorb" else None)):
                    machine.versions.load(offer.rows)
                offer = None
        events = tuple(event for event in state.events if event != f"{step.verb} {step.range_id}")
        return state._replace(ranges=_put(ranges, own.id - 1, _store(machine, clock)), events=events, offer=offer)

    # -- checks --------

    def _checked(self, state: _State) -> _State:
        owners = {key: state.ranges[one.id - 1] for one in self._directory(state) for key in _KEYS if key >= one.start}
        closed = tuple(map(max, state.closed, map(self._closed, owners.values(), owners)))
        return state._replace(closed=closed, broken=state.broken or next(self._violations(state, owners), ""))

    def _readable_until(self, one: _Range, key: bytes) -> int:
        machine = self._view(one)
        limit = max(machine.state.time, one.clock)
        times = [limit, *(part.time - lag for part in machine.state.prepared.values() for lag in (0, 1))]
        return max((at for at in times if at <= limit and machine.locked(t.Keys([key]), at) is None), default=0)

    def _violations(self, state: _State, owners: dict[bytes, _Range]) -> Iterator[str]:
        serving = [held for one in state.ranges if not (held := self._view(one).state).frozen_for]
        if any(sum(one.start <= key < one.end for one in serving) > 1 for key in _KEYS):
            yield _OWNED
        decisions = {*state.outcomes, *((id_, time) for time, _key, id_ in state.versions)}
        if len(dict(decisions)) < len(decisions):
            yield _ATOMIC
        for id_, time in sorted(one for one in decisions if one[1]):
            commit = self._commits[id_]
            others = [(at, key) for at, key, other in state.versions if other != id_]
            if time <= commit.since or any(commit.since < at <= time and key in commit.compared for at, key in others):
                yield _SERIAL
            for key, value in commit.writes.items():
                held = self._view(owners[key]).state
                is_locked = id_ in held.prepared and key in held.prepared[id_].part.writes
                is_collected = time <= held.floor and (time, key, id_) in state.versions
                if not (is_locked or is_collected or self._read(owners[key], key, time) == (key, time, value)):
                    yield _DURABLE

    def _is_finished(self, state: _State) -> bool:
        is_busy = any(one.prepared or one.unsettled or one.frozen_for for one in self._directory(state))
        return not (is_busy or state.events or any(state.agents))

    def fairness(self, choice: _Step) -> _Step | None:
        """Return None for a failure, which need not happen."""
        return None if choice.verb == "fail" else choice

    def lane(self, choice: _Step) -> str:
        """Return the actor of a step."""
        return "ranges" if choice.agent is None else f"gateway {choice.agent}" if choice.agent else "recovery"

    def describe(self, choice: _Step) -> str:
        """Return a step in words."""
        return f"{choice.verb} at range {choice.range_id}" if choice.range_id else choice.verb


def _never_broken(name: str) -> x.Property:
    return x.always(name, lambda state: state.broken != name)
