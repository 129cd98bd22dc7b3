"""The relays share the work, and one that is dead or frozen harms only its own sessions."""

import contextlib
import signal
import time

import psutil
import psycopg
import pytest

from quorate.base.env import Address
from quorate.postgresql.channel import Route
from quorate.postgresql.reply_hold import ReplyHold
from tests.contract.postgresql_port.rig import (
    HOST,
    PASSWORD,
    PATIENCE_S,
    Port,
    cancel_a_commit,
    frozen,
    log_in,
    one_session_for_each_relay,
    query,
    read_to_end,
    relay_of,
    wait_until,
)

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

LONG_LEASE = "import quorate.postgresql.channel as channel; channel.LEASE_S = 3_600"
# With these limits, only the test ends a relay.
PATIENT = {"relay_idle_s": 600, "relay_busy_s": 600, "hold_s": 60}


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def answer_of(session):
    return session.execute("SELECT 42").fetchone()[0]


def has_ended(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_during_a_lease_no_statement_involves_the_owner(make_port, stack, is_forwarded):
    port = primary = make_port(prelude=LONG_LEASE, outage_s=600).route(1)
    if is_forwarded:
        port = make_port(prelude=LONG_LEASE, outage_s=600).route(1, primary)
    sessions = one_session_for_each_relay(port, stack)

    with frozen(*{primary.processes()[0], port.processes()[0]}):
        assert [answer_of(session) for session in sessions.values()] == [42] * 3

    expected = {(relay.pid, 1) for relay in sessions}
    wait_until(lambda: {(relay.pid, relay.session_count) for relay in port.reports[-1].relays} == expected)
    assert wait_until(lambda: all(relay.processor_s > 0 for relay in port.reports[-1].relays))


@pytest.mark.parametrize(("relay_count", "is_forwarded"), [(1, False), (3, False), (3, True)])
def test_a_dead_relay_ends_only_its_own_sessions_and_is_replaced(make_port, stack, relay_count, is_forwarded):
    port = make_port(relay_count=relay_count, session_count_max=relay_count + 2).route(1)
    if is_forwarded:
        port = make_port().route(1, port)
    sessions = one_session_for_each_relay(port, stack, relay_count)
    relay, lost = sessions.popitem()

    relay.kill()

    with pytest.raises(psycopg.OperationalError):
        answer_of(lost)
    assert [answer_of(session) for session in sessions.values()] == [42] * (relay_count - 1)
    assert f"its relay {relay.pid} has ended with status -9" in wait_until(lambda: port.reports[-1].problem)
    assert port.reports[-1].session_count == relay_count - 1
    for session in sessions.values():
        session.close()
    for session in one_session_for_each_relay(port, stack, relay_count).values():
        session.cancel_safe()
        assert answer_of(session) == 42


def test_no_relay_outlives_its_owner_even_if_it_is_frozen(pair):
    port = Port(pair).route(1)
    owner, *relays = port.processes()
    with frozen(relays[0]) if psutil.LINUX else contextlib.nullcontext():  # elsewhere, the supervisor kills it
        owner.kill()

        assert wait_until(lambda: all(map(has_ended, relays)))
    assert port.stop() == (-9, "")


def test_logins_cancels_cuts_and_routes_go_on_beside_a_frozen_relay(pair, make_port, threads, stack):
    primary = make_port(**PATIENT).route(1)
    other = make_port(**PATIENT).route(1, primary)
    sessions = one_session_for_each_relay(primary, stack)
    relay, waiting = sessions.popitem()
    with frozen(relay):
        answer = threads.submit(answer_of, waiting)
        for port in (primary, other) * 2:
            session = stack.enter_context(contextlib.closing(port.connect()))
            assert answer_of(session) == 42
        sleep = threads.submit(session.execute, "SELECT pg_sleep(100)")
        wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "PgSleep")
        session.cancel_safe()
        assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
        with contextlib.closing(ReplyHold(Address(HOST, primary.port), 1, PASSWORD)) as hold:
            hold.begin(1)
    assert answer.result(PATIENCE_S) == 42

    with frozen(relay):
        primary.route(2)
        assert answer_of(stack.enter_context(primary.connect())) == 42
    with pytest.raises(psycopg.OperationalError):
        answer_of(waiting)
    assert relay.is_running()


def test_clients_are_served_while_all_relays_are_late(make_port):
    """Each answer comes while the owner is waiting for another relay."""
    answers_late = """
import asyncio
from quorate.postgresql.port.relay import Ping, _Relay
handle = _Relay._on_message
def delay(relay, message):
    asyncio.get_running_loop().call_later(0.125, handle, relay, message) if message == Ping() else handle(relay, message)
_Relay._on_message = delay"""
    port = make_port(prelude=answers_late).route(1)

    for _ in range(3):
        with port.connect() as session:
            assert answer_of(session) == 42


def test_a_cancel_and_the_report_of_a_route_wait_for_a_frozen_relay_that_has_the_lease(pair, make_port, threads, stack):
    port = make_port(prelude=LONG_LEASE, cancel_s=60, **PATIENT).route(1)
    (relay, _), (_, session), _ = one_session_for_each_relay(port, stack).items()
    sleep = threads.submit(session.execute, "SELECT pg_sleep(100)")
    wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "PgSleep")
    with frozen(relay):
        cancel = threads.submit(session.cancel_safe)
        time.sleep(0.5)
        assert not sleep.done()
    assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
    cancel.result(PATIENCE_S)

    port.route(2).connect().close()
    wait_until(lambda: port.next_report().session_count == 0)
    with frozen(relay):
        port.send(Route())
        assert [port.next_report().route for _ in range(2)] == [Route(2)] * 2
    assert wait_until(lambda: port.reports[-1].route == Route())


@pytest.mark.promise("No reply shows a row that a failover removes")
def test_a_relay_that_has_slept_through_a_cancel_shows_no_row(pair, make_port, threads, stack):
    pair.admin.execute("CREATE TABLE slept (id int); GRANT ALL ON slept TO app")
    port = make_port(has_tls=False, held_reply_s=3, cancel_s=60, **PATIENT).route(1)
    reader, _ = log_in(port)
    relay = relay_of(port, reader)
    pair.wait_for_own_sessions()  # later, the lease would end meanwhile, and the port would hold the cancel
    with frozen(relay):
        writer = stack.enter_context(contextlib.closing(port.connect()))
        stack.enter_context(pair.frozen_standby())
        cancel_a_commit(pair, writer, lambda: threads.submit(writer.execute, "INSERT INTO slept VALUES (1)"))
        wait_until(lambda: pair.value("SELECT count(*) FROM slept"))
        query(reader, "SELECT count(*) FROM slept", until=None)

    assert read_to_end(reader) == b""


@pytest.mark.parametrize("may_end_sessions", [False, True])
def test_a_drain_ends_beside_a_frozen_relay_and_names_its_sessions(make_port, stack, may_end_sessions):
    port = make_port(drain_s=1, drain_silence_s=0.1, drain_report_s=2, **PATIENT).route(1)
    sessions = one_session_for_each_relay(port, stack)
    relay, session = next(iter(sessions.items()))
    with frozen(relay):
        drained = port.begin_drain(may_end_sessions=may_end_sessions)()

    assert drained.is_abandoned != may_end_sessions
    [note] = [note for note in drained.notes if f"process {session.info.backend_pid}," in note]
    assert note.endswith(f"because its relay {relay.pid} did not answer")
    for session in sessions.values():
        with pytest.raises(psycopg.OperationalError) if may_end_sessions else contextlib.nullcontext():
            answer_of(session)


def test_a_drain_that_may_be_abandoned_closes_the_silent_sessions_of_all_relays_together(make_port, stack):
    port = make_port(drain_s=60, closing_s=60, drain_silence_s=0.1).route(1)
    busy, *silent = one_session_for_each_relay(port, stack).values()
    busy.execute("BEGIN")
    outcome = port.begin_drain(may_end_sessions=False)
    assert [answer_of(session) for session in silent] == [42, 42]

    busy.execute("COMMIT")

    assert outcome().notes == ("has closed sessions that were silent outside a transaction: 3",)


def test_a_frozen_relay_is_killed_for_the_sake_of_its_locks_and_a_busy_one_is_not(pair, make_port, stack):
    busy_for_a_while = """
import signal, time
def work(*_):
    began_s = time.monotonic()
    while time.monotonic() < began_s + 3:
        pass
signal.signal(signal.SIGUSR1, work)"""
    port = make_port(prelude=busy_for_a_while, relay_idle_s=2).route(1)
    (busy, kept), (stopped, lost), _ = one_session_for_each_relay(port, stack).items()
    lost.execute("SELECT pg_advisory_lock(11)")

    busy.send_signal(signal.SIGUSR1)
    with frozen(stopped):
        assert answer_of(kept) == 42
        wait_until(lambda: pair.value("SELECT pg_try_advisory_xact_lock(11)"))

    assert f"its relay {stopped.pid} was killed after" in wait_until(lambda: port.reports[-1].problem)
    assert answer_of(kept) == 42
