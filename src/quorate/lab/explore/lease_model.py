"""The model of `wal_model.py`, in which a primary also renews its lease by questions to its standbys.

A question, its answer and the arrival of that answer are separate events, so each may be delayed for any time. The
clock only tells the phases of the epochs apart. A successor waits for the leases that began before its claim, and any
other lease lasts forever.
"""

import math
from collections.abc import Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import asdict, replace

from quorate.lab.explore.wal_model import Choice, Machine, PostgresqlCluster, State
from quorate.postgresql.lease import lease_start
from quorate.postgresql.steps import Leading


class Question(msgspec.Struct, frozen=True):
    """A question to a standby, or its grant on the way back."""

    epoch: int
    asked_at: int
    is_granted: bool = False


class LeaseState(State, frozen=True):
    """The state of the cluster, and that of the leases by message."""

    # How many may still be asked.
    question_count: int = 0
    # By standby.
    questions: dict[int, Question] = msgspec.field(default_factory=dict)
    # By epoch: the grants that its primary has, and the start of its lease.
    granted: dict[int, dict[int, int]] = msgspec.field(default_factory=dict)
    lease_starts: dict[int, float] = msgspec.field(default_factory=dict)
    # All leases that began before this moment have ended.
    ended_before: int = 0

    @property
    def now(self) -> int:
        """It grows when an election begins, and when a node claims the epoch."""
        return 2 * self.record.epoch + (1 if self.record.primary else 0)


class LeasingCluster(PostgresqlCluster):
    """Each primary may ask each standby, `question_count` times in all."""

    question_count = 1

    def initial(self) -> Sequence[State]:
        """Return the same cluster, before any question."""
        return [LeaseState(**asdict(state), question_count=self.question_count) for state in super().initial()]

    def _kinds(self, state: State, node: int) -> Iterator[str]:
        assert isinstance(state, LeaseState), "all states descend from the initial one"
        yield from super()._kinds(state, node)
        if (question := state.questions.get(node)) is None:
            for primary, machine in state.machines.items() if state.question_count else ():
                if isinstance(machine.role, Leading) and node in machine.role.members and node != primary:
                    yield f"be asked in epoch {machine.role.epoch}"
        elif question.is_granted:
            yield "have its grant counted"
        elif self._grants(state.machines[node], question):
            yield "grant the lease"

    def take(self, state: State, choice: Choice) -> State:
        """Return the state after an event."""
        assert isinstance(state, LeaseState), "all states descend from the initial one"
        node, questions = choice.node, state.questions
        match choice.kind.partition(" in epoch "):
            case ("be asked", _, epoch):
                questions = questions | {node: Question(int(epoch), state.now)}
                state = replace(state, questions=questions, question_count=state.question_count - 1)
            case ("grant the lease", _, _):
                state = replace(state, questions=questions | {node: replace(questions[node], is_granted=True)})
            case ("have its grant counted", _, _):
                state = self._counted(state, node)
            case ("older leases end", _, _):
                state = replace(state, ended_before=state.now)
        return super().take(state, choice)

    def _grants(self, standby: Machine, question: Question) -> bool:
        return standby.receives == question.epoch

    def _granted_at(self, state: LeaseState, question: Question) -> int:
        return question.asked_at

    def _lease_start(self, primary: int, members: tuple[int, ...], granted: Mapping[int, int]) -> float:
        return lease_start(primary, members, granted)

    def _counted(self, state: LeaseState, node: int) -> LeaseState:
        question = state.questions[node]
        state = replace(state, questions={other: its for other, its in state.questions.items() if other != node})
        if not (primary := self._primary_of(state, question.epoch)):
            return state
        role = state.machines[primary].role
        assert isinstance(role, Leading), "it is the primary of that epoch"
        granted = state.granted.get(role.epoch, {}) | {node: self._granted_at(state, question)}
        start = max(state.lease_starts.get(role.epoch, -math.inf), self._lease_start(primary, role.members, granted))
        return replace(
            state, granted=state.granted | {role.epoch: granted}, lease_starts=state.lease_starts | {role.epoch: start}
        )

    def _with_acknowledgements(self, state: State) -> State:
        if isinstance(state, LeaseState):
            for epoch, start in state.lease_starts.items():
                if start >= state.ended_before and (node := self._primary_of(state, epoch)):
                    leased = replace(state.machines[node], has_lease=True)
                    state = replace(state, machines=state.machines | {node: leased})
        return super()._with_acknowledgements(state)
