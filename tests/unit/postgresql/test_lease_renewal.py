"""The primary's side of the lease by message, with standbys whose answers the test gives."""

import itertools
import queue
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorate.postgresql.channel import Lease, Route
from quorate.postgresql.record import Entry, Record
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.steps import Leading
from quorate.postgresql.supervisor import lease_renewal, router
from quorate.postgresql.supervisor.node_link import Seen
from tests.waiting import WAIT_S

pytestmark = [pytest.mark.real, pytest.mark.slow]

MEMBERS = (1, 2, 3, 4, 5)


class Standbys:
    """Node 1 is the primary. Each answer takes a second of the lease's clock."""

    def __init__(self, monkeypatch):
        self.leases, self.now_s, self._epoch, self._positions = [], 0.0, 0, itertools.count()
        self._questions = {(epoch, node): queue.Queue() for epoch in (2, 3) for node in MEMBERS}
        self._open, self.deposed_epochs, self.followed_epoch = {}, [], 0
        monkeypatch.setattr(lease_renewal, "time", self)
        monkeypatch.setattr(Session, "value", lambda session, question: self._ask(session.login, question))
        instance = SimpleNamespace(
            setup=SimpleNamespace(node=1),
            logins=SimpleNamespace(
                passfile=lambda _epoch: Path("passfile"), at=lambda record, node: (record.epoch, node)
            ),
        )
        self.renewal = lease_renewal.LeaseRenewal(
            instance, self._record, self.leases.append, self.deposed_epochs.append
        )

    def _record(self):
        return Record(secret="", epoch=self._epoch, nodes=dict.fromkeys(MEMBERS, Entry("", "")))

    def clock_gettime(self, _clock):
        return self.now_s

    def sleep(self, _span_s):
        pass

    def _ask(self, key, question):
        if "pg_ls_dir" in question:
            return str(self.followed_epoch)
        self._questions[key].put(answer := queue.Queue())
        if (position := answer.get()) is None:
            raise SqlFailed("the test has ended")
        return position

    def lead(self, epoch):
        self._epoch = epoch
        self.renewal.follow(Leading(epoch, MEMBERS))
        self._open |= {(epoch, node): self._questions[epoch, node].get(timeout=WAIT_S) for node in MEMBERS[1:]}

    def answer(self, node, position=None):
        """Return when the standby is asked again. Without a position, its WAL has advanced."""
        self.now_s += 1
        key = (self._epoch, node)
        self._open[key].put(str(next(self._positions)) if position is None else position)
        self._open[key] = self._questions[key].get(timeout=WAIT_S)

    def close(self):
        self.renewal.follow(None)
        for answer in self._open.values():
            answer.put(None)


@pytest.fixture
def standbys(monkeypatch):
    standbys, threads = Standbys(monkeypatch), {*threading.enumerate()}
    standbys.lead(2)
    yield standbys
    standbys.close()
    for thread in {*threading.enumerate()} - threads:
        if thread.name == "lease":
            thread.join(WAIT_S)


def test_a_lease_needs_a_majority_and_counts_from_the_question_however_late_the_answer_is(standbys):
    for node in (2, 3, 2):
        standbys.answer(node)
    assert standbys.leases == []

    standbys.now_s = 100
    standbys.answer(3)

    assert standbys.leases == [Lease(2, 1.0)]


@pytest.mark.parametrize("position", ["", "0/1"], ids=["fenced", "stalled"])
def test_a_standby_that_no_longer_follows_or_advances_grants_nothing(standbys, position):
    for _ in range(3):
        standbys.answer(2)
        standbys.answer(3, position)

    assert standbys.leases == []


def test_a_grant_of_a_former_epoch_does_not_count(standbys):
    for node in (2, 2):
        standbys.answer(node)

    standbys.lead(3)
    for node in (3, 3):
        standbys.answer(node)

    assert standbys.leases == []


@pytest.mark.parametrize(("followed_epoch", "deposed_epochs"), [(0, []), (2, []), (3, [2]), (20, [2])])
def test_only_a_standby_of_a_later_epoch_shows_that_the_primary_is_deposed(standbys, followed_epoch, deposed_epochs):
    standbys.followed_epoch = followed_epoch

    standbys.answer(2, "")

    assert standbys.deposed_epochs == deposed_epochs


def test_the_port_of_a_deposed_primary_closes_although_its_node_has_not_learnt_of_the_election(monkeypatch):
    routes, callbacks = [], []
    port = SimpleNamespace(set_route=routes.append, set_reach=lambda _reach: None, renew_lease=None, interrupt=None)
    port.set_roll = lambda _roll: None
    monkeypatch.setattr(router, "PortProcess", lambda *_: port)
    monkeypatch.setattr(router.Router, "_port_setup", lambda _self: None)
    renewal = SimpleNamespace(follow=lambda _role: None)
    monkeypatch.setattr(router, "LeaseRenewal", lambda *arguments: callbacks.append(arguments[-1]) or renewal)
    link = SimpleNamespace(setup=SimpleNamespace(node=1), send=None)
    routing, [on_deposed] = router.Router(link, SimpleNamespace(clock=None)), callbacks

    for epoch in (2, 4):
        link.seen = Seen(Record(secret="", epoch=epoch, primary=1, is_serving=True))
        routing.lead(Leading(epoch, MEMBERS))
        on_deposed(2)

    assert routes == [Route(2), Route(), Route(4), Route(4)]
