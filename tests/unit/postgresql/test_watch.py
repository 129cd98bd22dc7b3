"""What counts as evidence against the primary. `test_addresses.py` has the troubles with names and descriptors."""

import ssl
import threading
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.base.env import Address
from quorate.postgresql.record import Record
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor.watch import Watch, Watches
from tests.unit.postgresql.test_addresses import Clock
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

PRIMARY, OWN = Address("127.0.0.2", 7280), Address("127.0.0.1", 7280)
RECORD = Record(secret="", primary=2, system_id=7)
DISTRUSTED, REFUSED = ssl.SSLCertVerificationError("certificate has expired"), ConnectionRefusedError()


@pytest.fixture
def member(monkeypatch):
    """A member whose sessions fail with the errors that `causes` has for their servers."""
    member = SimpleNamespace(causes={PRIMARY: REFUSED}, clock=Clock(), is_linked=True, question_count=0)

    def rows(session, _statement):
        member.question_count += session.login.address == PRIMARY
        if cause := member.causes.get(session.login.address):
            raise SqlFailed(str(cause)) from cause
        return [["7", "1", "0/1", ""]]

    def begin(record):
        options = {"own_server": OWN, "on_history": threading.Event(), "is_linked": lambda: member.is_linked}
        return Watch(record, Login(PRIMARY, "", ""), member.clock, suspect_after_s=0.1, **options)

    monkeypatch.setattr(Session, "rows", rows)
    member.watches, threads = Watches(begin), {*threading.enumerate()}
    yield member
    member.watches.current.close()
    for thread in {*threading.enumerate()} - threads:
        if thread.name == "watch":
            thread.join()


def is_suspected_after_a_while(member):
    member.clock.now_s += 100
    goal = member.question_count + 3  # one of its two threads has then finished a question
    wait_until(lambda: member.question_count >= goal)
    return member.watches.suspects_primary()


def test_a_certificate_that_the_own_server_shares_counts_only_if_the_primarys_node_is_lost_too(member):
    """All certificates may expire together, and an election would only end the sessions that still work."""
    member.causes = {PRIMARY: DISTRUSTED, OWN: DISTRUSTED}
    member.watches.follow(RECORD, is_cut_off=False)

    member.clock.now_s += 100
    wait_until(lambda: member.watches.current.own_trouble and not member.watches.suspects_primary(), timeout_s=10)

    assert "certificate has expired" in member.watches.current.own_trouble
    member.is_linked = False
    is_suspected_after_a_while(member)  # a question from before may still be in progress
    assert is_suspected_after_a_while(member)


@pytest.mark.parametrize("own_cause", [None, REFUSED], ids=["own server works", "own server is down"])
def test_a_certificate_that_only_the_primary_has_counts_against_it(member, own_cause):
    member.causes = {PRIMARY: DISTRUSTED, OWN: own_cause}
    member.watches.follow(RECORD, is_cut_off=False)

    assert is_suspected_after_a_while(member)
    assert not member.watches.current.own_trouble


def test_the_silence_while_a_member_was_cut_off_does_not_count_but_a_later_one_does(member):
    member.watches.follow(RECORD, is_cut_off=True)
    assert not is_suspected_after_a_while(member)

    member.watches.follow(RECORD, is_cut_off=False)
    assert not member.watches.suspects_primary()

    assert is_suspected_after_a_while(member)
    member.watches.follow(RECORD, is_cut_off=False)
    assert member.watches.suspects_primary()


def test_the_silence_of_one_primary_does_not_count_against_the_next(member):
    member.watches.follow(RECORD, is_cut_off=False)
    assert is_suspected_after_a_while(member)

    member.watches.follow(replace(RECORD.next_epoch(), primary=2), is_cut_off=False)

    assert not member.watches.suspects_primary()
