"""The drain, with a model of clients and their backends whose bytes arrive in arbitrary pieces."""

import random

import pytest

from quorate.postgresql.host_order import DECLARE_RECONNECTS
from quorate.postgresql.port.dialogue import Dialogue, Finding
from quorate.postgresql.port.drain import Action, Drain, Phase, Share
from quorate.postgresql.port.frames import HEAD_BYTES_MAX, Frames
from quorate.postgresql.port.limits import Limits
from quorate.postgresql.port.messages import message, message_size

IDLE, SYNC = message(b"Z", b"I"), message(b"S", b"")
CHECK = message(b"Q", b"SELECT 1\0")
# A row may end with the same bytes as an answer.
ROW = message(b"D", IDLE)
DECLARATION = DECLARE_RECONNECTS.encode()
NOTIFICATION = message(b"A", b"news")


def simple(text):
    return message(b"Q", text + b"\0")


def prepare(name, text):
    return message(b"P", name + b"\0" + text + b"\0\0\0") + SYNC


def bind(name):
    return message(b"B", b"\0" + name + b"\0" + bytes(6)) + message(b"E", bytes(5)) + SYNC


def dialogue_after(*requests, status=b"I"):
    dialogue = Dialogue()
    dialogue.on_reply(IDLE, 0.0)
    for request in requests:
        dialogue.on_request(request)
        dialogue.on_reply(message(b"Z", status), 0.0)
    dialogue.is_draining = True
    return dialogue


@pytest.mark.parametrize("piece_bytes", [1, 2, 5, 7, 200, 10_000])
def test_frames_are_found_however_the_bytes_are_cut(piece_bytes):
    long = message(b"S", IDLE * 100)
    data, frames = ROW + IDLE + long + message(b"D", bytes(999)) + IDLE, Frames(b"ZS")

    heads = [head for at in range(0, len(data), piece_bytes) for head in frames.feed(data[at : at + piece_bytes])]

    assert heads == [IDLE, long[:HEAD_BYTES_MAX], IDLE]
    assert frames.is_between_messages


@pytest.mark.parametrize(
    ("earlier", "status", "request_", "is_check"),
    [
        ([CHECK], b"I", CHECK, True),
        ([CHECK], b"I", simple(b""), True),
        ([CHECK], b"I", simple(b" select 1; "), True),
        ([CHECK], b"I", prepare(b"", b";"), True),
        ([CHECK], b"I", simple(b"SELECT 1 /*traceparent='" + b"0" * 200 + b"'*/;"), True),
        ([CHECK], b"I", simple(b"/*service='shop'*/ SELECT 1"), True),
        ([CHECK], b"I", simple(b"/* a */ DELETE FROM visits; /* b */ SELECT 1"), False),
        ([prepare(b"a", b"SELECT 1")], b"I", bind(b"a"), True),
        ([simple(b"BEGIN;")], b"T", prepare(b"a", b";"), True),
        ([], b"I", CHECK, False),
        ([CHECK], b"I", simple(b"SELECT 10"), False),
        ([CHECK], b"I", simple(b"SELECT 1" + b" " * 200 + b"FROM visits"), False),
        ([CHECK], b"I", CHECK[:-1], False),
        ([prepare(b"", b"SELECT 1"), prepare(b"", b"DELETE FROM visits")], b"I", bind(b""), False),
        ([simple(b"BEGIN")], b"T", CHECK, False),
        ([simple(b"BEGIN"), simple(b"DELETE FROM visits"), simple(b"BEGIN")], b"T", simple(b";"), False),
    ],
)
def test_only_a_health_check_is_withheld(earlier, status, request_, is_check):
    assert dialogue_after(*earlier, status=status).on_request(request_) == (b"" if is_check else request_)


@pytest.mark.parametrize(
    ("requests", "reconnects"),
    [
        ([simple(DECLARATION + b" /* traced */"), simple(b"SELECT 2")], True),
        ([prepare(b"a", DECLARATION), bind(b"a")], True),
        ([simple(b"SELECT 2 -- " + DECLARATION)], False),
        ([simple(DECLARATION), CHECK], False),
    ],
    ids=["query", "prepared", "quoted", "passed on by a pooler"],
)
def test_a_client_declares_that_it_reconnects(requests, reconnects):
    assert dialogue_after(*requests).reconnects == reconnects


@pytest.mark.parametrize(("now", "actions"), [(1.4, [Action.RELEASE]), (1.6, []), (2.0, [Action.END])])
def test_a_session_with_state_begins_no_request_shortly_before_the_deadline(now, actions):
    """A connection of a pool keeps a temporary table that one request has left, and goes on to serve others."""
    drain, dialogue = Share(Limits(), 0.0, may_end_sessions=True), dialogue_after(CHECK)
    dialogue.finding = Finding.STATEFUL

    assert dialogue.on_request(CHECK) == b""
    assert [*drain.review({"session": dialogue}, now).values()] == actions


def test_a_silent_session_is_closed_only_at_the_last_moment():
    """Its request may be waiting for a payment service."""
    drain, dialogue = Share(Limits(), 10.0, may_end_sessions=True), dialogue_after(CHECK)
    dialogue.finding = Finding.STATELESS

    assert [[*drain.review({"session": dialogue}, now).values()] for now in (10, 11.7, 11.8)] == [
        [],
        [],
        [Action.DISMISS],
    ]


def test_a_drain_expects_cancels_once_a_statement_is_slow_and_not_for_a_login():
    limits, running = Limits(), dialogue_after()
    drain, sessions = Share(limits, 0.0, may_end_sessions=True), {"login": Dialogue(), "running": running}
    running.on_request(simple(b"SELECT pg_sleep(9)"))
    running.asked_at = 1.0

    drain.review(sessions, 1.0)
    assert not drain.expects_cancels
    drain.review(sessions, 1.0 + limits.slow_statement_s)
    assert drain.expects_cancels


class Session:
    """A client whose requests begin with a health check, and its backend."""

    def __init__(self, dialogue, rng):
        self.dialogue, self.rng = dialogue, rng
        self.to_port = self.to_server = b""
        self.from_server = self.expected = IDLE
        self.status, self.has_lock = b"I", False
        self.is_in_request = False
        self.script = []

    def piece_of(self, data):
        size_bytes = self.rng.choice([1, 6, 11, 1_000, 1_000])
        return data[:size_bytes], data[size_bytes:]

    def step(self, now):
        self.rng.choice([self.send, self.relay_request, self.execute, self.relay_reply])(now)

    def send(self, _now):
        if self.expected or self.to_port or self.to_server or self.dialogue.withheld:
            return
        if self.script:
            self.is_in_request, self.to_port = True, self.script.pop(0)
        else:
            self.is_in_request = False
            if self.rng.random() < 0.05:
                transaction = [simple(b"BEGIN"), CHECK, simple(b"COMMIT")]
                self.script = self.rng.choice([transaction, [simple(b"A") + simple(b"B")], [simple(b"LOCK")]])
                self.to_port = CHECK

    def relay_request(self, _now):
        if self.to_port:
            data, self.to_port = self.piece_of(self.to_port)
            self.to_server += self.dialogue.on_request(data)

    def execute(self, _now):
        if len(self.to_server) < 5 or len(self.to_server) < (size_bytes := message_size(self.to_server)):
            return
        request, self.to_server = self.to_server[:size_bytes], self.to_server[size_bytes:]
        if request.startswith(b"Q"):
            self.status = {simple(b"BEGIN"): b"T", simple(b"COMMIT"): b"I"}.get(request, self.status)
            self.has_lock |= request == simple(b"LOCK")
            self.from_server += ROW + message(b"Z", self.status)
            self.expected += ROW + message(b"Z", self.status)
        elif request == SYNC:  # only an inspection has one
            answer = message(b"D", b"\0\1\0\0\0\1" + (b"t" if self.has_lock else b"f"))
            notification = NOTIFICATION if self.has_lock else b""
            self.from_server += answer + notification + message(b"Z", self.status)
            self.expected += notification

    def relay_reply(self, now):
        if self.from_server:
            data, self.from_server = self.piece_of(self.from_server)
            passed = self.dialogue.on_reply(data, now)
            assert self.expected.startswith(passed), "the client gets other bytes than the answers to its requests"
            self.expected = self.expected[len(passed) :]

    def take(self, action):
        if action is Action.INSPECT:
            self.to_server += self.dialogue.inspect()
        elif action is Action.RELEASE:
            self.to_server += self.dialogue.release()
        elif action is Action.DISMISS:
            assert not self.has_lock, "a lock is lost"
            assert self.status == b"I", "a transaction is lost"
            assert not (self.to_server or self.expected), "a statement is cut off"
            assert not (self.is_in_request and (self.script or self.to_port)), "a request fails"


def run(seed, dialogue=Dialogue, share=Share):
    """Return the phase at the end. No request pauses for as long as a silence."""
    rng, now = random.Random(seed), 0.0
    sessions = [Session(dialogue(), rng) for _ in range(2)]
    for _ in range(rng.randrange(400)):
        rng.choice(sessions).step(now)
    may_end_sessions = rng.random() < 0.5
    owner, machine = (side(Limits(), now, may_end_sessions=may_end_sessions) for side in (Drain, share))
    while owner.phase is Phase.RUNNING:
        dialogues = {session: session.dialogue for session in sessions}
        if (step := owner.review([machine], now)) is not None:
            actions = machine.take(step, dialogues, now)
        else:
            actions = {} if machine.phase.is_final else machine.review(dialogues, now)
        for session, action in actions.items():
            session.take(action)
            if action in (Action.DISMISS, Action.END):
                sessions.remove(session)
        now += 0.02
        for session in sessions:
            for _ in range(rng.randrange(8)):
                session.step(now)
    if machine.phase is Phase.ABANDONED:
        assert not machine.silent_count, "it has closed a silent session in vain"
    else:
        assert not sessions, "a session is left"
    return machine.phase


class LooksAtTheLastBytes(Dialogue):
    def on_reply(self, data, now):
        passed = super().on_reply(data, now)
        self.seems_idle = passed.endswith(IDLE) or (not passed and getattr(self, "seems_idle", False))
        return passed

    def on_request(self, data):
        passed = super().on_request(data)
        self.seems_idle = getattr(self, "seems_idle", False) and not passed
        return passed

    is_answered = property(lambda self: getattr(self, "seems_idle", False))


class KeepsItsFinding(Dialogue):
    def _follow_requests(self, data):
        finding = self.finding
        super()._follow_requests(data)
        self.finding = finding


class InspectsNothing(Dialogue):
    def inspect(self):
        self.finding = Finding.STATELESS
        return b""


class ChecksInTransactions(Dialogue):
    def _is_check(self, data):
        return self.is_answered and data == CHECK


class ClosesBetweenStatements(Share):
    def _is_silent(self, dialogue, now):
        self._closing_at = now
        return dialogue.is_idle and not dialogue.withheld


SEEDS = range(400)


@pytest.mark.slow
def test_no_request_fails_and_no_client_sees_an_inspection():
    assert {run(seed) for seed in SEEDS} == {Phase.COMPLETE, Phase.ABANDONED}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "finding"),
    [
        ({"dialogue": LooksAtTheLastBytes}, "other bytes|cut off"),
        ({"dialogue": KeepsItsFinding}, "a lock is lost"),
        ({"dialogue": InspectsNothing}, "a lock is lost"),
        ({"dialogue": ChecksInTransactions}, "a transaction is lost"),
        ({"share": ClosesBetweenStatements}, "a request fails"),
    ],
)
def test_the_model_finds_a_planted_bug(bug, finding):
    with pytest.raises(AssertionError, match=finding):
        [run(seed, **bug) for seed in SEEDS]
