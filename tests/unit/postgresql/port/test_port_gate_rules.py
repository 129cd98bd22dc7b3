"""The gate, alone and with a model of WAL, a backend and a standby."""

import math
import random

import pytest

from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.port.gate import Backend, Cancel, Gate, Sight

PID = 7
IDLE = Backend("idle", "1", is_waiting_for_client=True, has_written=False)
RUNNING = Backend("active", "1", is_waiting_for_client=False, has_written=True)
IN_COPY = RUNNING._replace(is_waiting_for_client=True)
UNTRACKED = RUNNING._replace(state="disabled", statement_start="")


def commit(gate, backend=None, now=0.0):
    return gate.acknowledge(gate.begin_barrier(now), {PID: backend} if backend else {}, now)


def test_the_lease_counts_from_the_beginning_of_a_barrier():
    gate = Gate()
    assert gate.open_until == -math.inf

    gate.acknowledge(gate.begin_barrier(10.0), {}, 10.9)

    assert gate.open_until == 10.0 + LEASE_S


def test_nothing_releases_a_reply_during_a_pause_and_its_end_releases_all():
    gate = Gate()
    commit(gate)
    gate.pause()
    gate.pause()
    gate.hold("reply")
    assert (gate.resume(0.0), commit(gate), gate.renew(0.0, 0.0), gate.open_until) == ([], [], [], -math.inf)
    assert gate.resume(0.0) == ["reply"]


def test_a_message_opens_the_gate_after_a_pause_that_has_outlasted_the_lease():
    gate = Gate()
    commit(gate)
    gate.pause()
    gate.hold("reply")

    assert gate.resume(5.0) == []
    assert gate.renew(5.0, 5.1) == ["reply"]
    assert gate.open_until == 5.0 + LEASE_S


def test_a_slow_barrier_releases_only_the_replies_before_it():
    gate = Gate()
    gate.hold("before")
    barrier = gate.begin_barrier(0.0)
    gate.hold("after")

    assert gate.acknowledge(barrier, {}, LEASE_S) == ["before"]
    assert commit(gate, now=LEASE_S) == ["after"]


@pytest.mark.parametrize(
    ("looks", "is_open"),
    [
        ([None], True),
        ([IDLE], True),
        ([RUNNING._replace(state="idle in transaction")], True),
        ([RUNNING, RUNNING], False),
        ([RUNNING, RUNNING._replace(statement_start="2")], True),
        ([IN_COPY, IN_COPY], False),
        ([RUNNING._replace(state="fastpath function call")], False),
        ([UNTRACKED, UNTRACKED._replace(is_waiting_for_client=True)], False),
        ([RUNNING, UNTRACKED], False),
        ([UNTRACKED, IDLE._replace(state="disabled")], True),
    ],
)
def test_a_cancel_ends_when_its_signal_cannot_reach_a_commit(looks, is_open):
    gate = Gate()
    gate.begin_cancel(PID, 0.0).is_signalled = True

    for backend in looks:
        commit(gate, backend)

    assert (gate.open_until > 0) == is_open


def test_a_look_that_may_precede_the_signal_does_not_count():
    gate = Gate()
    cancel = gate.begin_cancel(PID, 0.0)
    barrier = gate.begin_barrier(0.0)
    cancel.is_signalled = True

    gate.acknowledge(barrier, {PID: IDLE}, 0.0)

    assert gate.open_until < 0


def test_a_request_that_is_never_answered_ends_with_its_backend():
    gate = Gate()
    gate.begin_cancel(PID, 0.0)
    assert gate.begin_cancel(PID, 1.0) is None
    assert gate.stalled_cancels(begun_before=0.5) == [PID]

    commit(gate)

    assert gate.open_until > 0


def test_a_cancel_outlives_a_route_but_a_reply_does_not():
    gate = Gate()
    gate.begin_cancel(PID, 0.0).is_signalled = True
    gate.hold("reply")

    gate.reset()

    assert commit(gate, RUNNING) == []
    assert gate.open_until < 0
    assert gate.stalled_cancels(begun_before=1.0) == []  # closing its connection would not end the statement


def look(gate, backend, committers=frozenset()):
    return gate.finish_look(gate.begin_look(0.0), Sight({PID: backend}, committers), 0.0)


def test_looks_release_the_replies_of_a_harmless_cancel_and_end_it_without_a_barrier():
    gate = Gate()
    commit(gate)
    gate.begin_cancel(PID, 0.0).is_signalled = True
    gate.hold("reply")

    assert look(gate, RUNNING, committers=frozenset({PID + 1})) == ["reply"]
    assert gate.open_until < 0
    look(gate, IDLE)
    assert gate.open_until > 0


@pytest.mark.parametrize("sight", [None, Sight({PID: IDLE}, None), Sight({PID: IDLE}, frozenset({PID}))])
def test_a_cancel_that_may_have_reached_a_commit_needs_a_barrier(sight):
    gate = Gate()
    commit(gate)
    gate.begin_cancel(PID, 0.0).is_signalled = True
    gate.hold("reply")

    assert gate.finish_look(gate.begin_look(0.0), sight, 0.0) + look(gate, IDLE) == []
    assert commit(gate, IDLE) == ["reply"]


@pytest.mark.parametrize(
    ("before", "after", "has_failed", "passed"),
    [("3/7", "3/7", False, ["reply"]), ("3/7", "", True, ["reply"]), ("3/7", "3/8", False, []), ("", "", False, [])],
)
def test_beside_commits_of_unknown_backends_a_cancel_is_judged_by_its_own(before, after, has_failed, passed):
    gate = Gate()
    commit(gate)
    gate.begin_cancel(PID, 0.0, before).is_signalled = True
    gate.hold("reply")
    sight = Sight({PID: RUNNING}, frozenset(), has_other_commits=True, stages={PID: after})

    released = gate.finish_look(gate.begin_look(0.0), sight, 0.0)
    if has_failed:
        gate.note_failed_statement(PID)

    assert released + look(gate, IDLE) == passed


class World:
    """One backend, one reader, the barriers, the looks and the grants, whose steps are interleaved at random.

    The server begins with a commit that the standby lacks. The standby is lost once.
    """

    def __init__(self, gate, seed):
        self.gate, self.rng = gate, random.Random(seed)
        self.now, self.lost_at = 0.0, math.inf
        # Positions in the WAL.
        self.written, self.replicated, self.visible = 1, 0, 1
        self.backend, self.has_signal = IDLE, False
        self.is_tracked = self.rng.random() < 0.5
        self.passed_count = 0
        # It rises when a transaction of the backend ends. The second is its value at the last look.
        self.stage, self.seen_stage = 1, ""
        # How often a look finds commits of unknown backends.
        self.noise = random.Random(-seed)
        self.other_share = self.noise.choice([0, 0, 0.5])

    def run(self):
        actors = [self.barriers(), self.statements(), self.cancels(), self.replies(), self.standby(), self.grants()]
        actors.append(self.looks())
        weights = [self.rng.choice([1, 4]) for _ in actors]
        for actor in self.rng.choices(actors, weights, k=220):
            self.now += self.rng.choice([0.001] * 30 + [LEASE_S / 2])
            next(actor)
            self.gate.check_invariants(self.now)
        return self.passed_count

    def write(self):
        self.written += 1
        return self.written

    def deliver(self, shown, read_at):
        assert shown <= self.replicated, "a failover removes the row"
        assert read_at < self.lost_at + LEASE_S, "another primary may have newer rows"
        self.passed_count += 1

    def standby(self):
        while self.rng.random() < 0.9:
            self.replicated = self.written
            yield
        self.lost_at = self.now
        while True:
            yield

    def grants(self):
        while True:
            asked_at = self.now
            yield
            if self.lost_at == math.inf:
                yield
                for reply in self.gate.renew(asked_at, self.now):
                    self.deliver(*reply)

    def read_backend(self):
        return self.backend if self.is_tracked else self.backend._replace(state="disabled", statement_start="")

    def looks(self):
        former = None
        while True:
            look = self.gate.begin_look(self.now)
            yield
            seen = self.read_backend()
            yield
            committers = None if former is None else frozenset({PID} if self.visible != former else ())
            former, has_others = self.visible, self.noise.random() < self.other_share
            if committers and has_others:
                committers = frozenset()
            yield
            self.seen_stage = str(self.stage)
            sight = Sight({PID: seen}, committers, has_others, {PID: self.seen_stage})
            sight = sight if self.rng.random() < 0.95 else None
            for reply in self.gate.finish_look(look, sight, self.now):
                self.deliver(*reply)

    def barriers(self):
        while True:
            barrier = self.gate.begin_barrier(self.now)
            yield
            seen = self.read_backend()
            position = self.write()
            while self.replicated < position:
                yield
            yield
            for reply in self.gate.acknowledge(barrier, {PID: seen}, self.now):
                self.deliver(*reply)

    def statements(self):
        while True:
            self.has_signal = False
            self.backend = self.rng.choice([RUNNING, IN_COPY])._replace(statement_start=str(self.now))
            for _ in range(self.rng.randrange(6)):
                yield
            self.backend = self.backend._replace(is_waiting_for_client=False)
            if not self.has_signal or self.rng.random() < 0.5:  # otherwise the signal has aborted the statement
                position = self.write()
                while self.replicated < position and not self.has_signal:
                    yield
                self.visible = position
            else:
                self.gate.note_failed_statement(PID)
            self.stage += 1
            self.backend = IDLE
            for _ in range(self.rng.randint(1, 4)):
                yield

    def cancels(self):
        while True:
            if self.rng.random() < 0.2:
                cancel = self.gate.begin_cancel(PID, self.now, self.seen_stage)
                for _ in range(self.rng.randrange(8)):
                    yield
                self.has_signal = True
                yield
                cancel.is_signalled = True
            yield

    def replies(self):
        while True:
            reply = self.visible, self.now
            yield
            if self.now < self.gate.open_until:
                self.deliver(*reply)
            else:
                self.gate.hold(reply)


class NoGateForCancels(Gate):
    def begin_cancel(self, pid, now, stage):
        return Cancel(pid, now)


class NoLease(Gate):
    def acknowledge(self, barrier, backends, now):
        return super().acknowledge(barrier._replace(begun_at=math.inf), backends, now)


class LeaseFromTheAcknowledgement(Gate):
    def acknowledge(self, barrier, backends, now):
        return super().acknowledge(barrier._replace(begun_at=now), backends, now)


class LeaseFromTheGrant(Gate):
    def renew(self, begun_at, now):
        return super().renew(now, now)


class GrantsReplaceTheFirstBarrier(Gate):
    def renew(self, begun_at, now):
        self._is_confirmed = True
        return super().renew(begun_at, now)


class GrantsEndCancels(Gate):
    def renew(self, begun_at, now):
        self._cancels.clear()
        return super().renew(begun_at, now)


class AnyBarrierReleasesAll(Gate):
    def acknowledge(self, barrier, backends, now):
        return super().acknowledge(barrier._replace(held_count=1_000), backends, now)


class LooksBeforeTheSignal(Gate):
    def begin_barrier(self, now):
        barrier = super().begin_barrier(now)
        return barrier._replace(signalled=frozenset(barrier.cancels))


class TrustsAnUntrackedBackend(Gate):
    def acknowledge(self, barrier, backends, now):
        return super().acknowledge(barrier, {PID: backends[PID]} if backends[PID].state == "active" else {}, now)


class TrustsAWaitForTheClient(Gate):
    def acknowledge(self, barrier, backends, now):
        return super().acknowledge(barrier, {PID: backends[PID]._replace(has_written=False)}, now)


class LooksIgnoreCommits(Gate):
    def finish_look(self, look, sight, now):
        return super().finish_look(look, sight and sight._replace(committers=frozenset()), now)


class IgnoresAFailedLook(Gate):
    def finish_look(self, look, sight, now):
        return super().finish_look(look, sight, now) if sight else []


class LooksNeedNoLease(Gate):
    def finish_look(self, look, sight, now):
        return super().finish_look(look, sight, now) + ([] if self._cancels else self._release_before(look))


class ALookReleasesAll(Gate):
    def finish_look(self, look, sight, now):
        return super().finish_look(look._replace(held_count=1_000), sight, now)


class ALookCoversOnlyEarlierCancels(Gate):
    def finish_look(self, look, sight, now):
        later = {cancel: cancel.may_have_exposed for cancel in self._cancels.values() if cancel not in look.cancels}
        released = super().finish_look(look, sight, now)
        for cancel, may_have_exposed in later.items():
            cancel.may_have_exposed = may_have_exposed
        return released


class ANewCancelIsHarmless(Gate):
    def begin_cancel(self, pid, now, stage):
        cancel = super().begin_cancel(pid, now, stage)
        cancel.may_have_exposed = False
        return cancel


class LooksIgnoreUnknownCommits(Gate):
    def finish_look(self, look, sight, now):
        return super().finish_look(look, sight and sight._replace(has_other_commits=False), now)


SEEDS = range(3_000)


@pytest.mark.slow
def test_no_reply_is_stale_or_shows_a_row_that_the_standby_lacks():
    assert sum(World(Gate(), seed).run() for seed in SEEDS) > len(SEEDS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "finding"),
    [
        (NoGateForCancels, "removes the row"),
        (NoLease, "another primary"),
        (LeaseFromTheAcknowledgement, "another primary"),
        (LeaseFromTheGrant, "another primary"),
        (GrantsReplaceTheFirstBarrier, "removes the row"),
        (GrantsEndCancels, "removes the row"),
        (AnyBarrierReleasesAll, "removes the row|another primary"),
        (LooksBeforeTheSignal, "removes the row"),
        (TrustsAnUntrackedBackend, "removes the row"),
        (TrustsAWaitForTheClient, "removes the row"),
        (LooksIgnoreCommits, "removes the row"),
        (LooksIgnoreUnknownCommits, "removes the row"),
        (IgnoresAFailedLook, "removes the row"),
        (LooksNeedNoLease, "removes the row|another primary"),
        (ALookReleasesAll, "removes the row"),
        (ALookCoversOnlyEarlierCancels, "removes the row"),
        (ANewCancelIsHarmless, "removes the row"),
    ],
)
def test_the_model_finds_a_planted_bug(bug, finding):
    with pytest.raises(AssertionError, match=finding):
        sum(World(bug(), seed).run() for seed in SEEDS)
