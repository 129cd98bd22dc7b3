"""A change stream through the port shows only commits that a majority has, and costs few barriers."""

import contextlib
import select
import time

import psycopg
import pytest

from quorate.base.env import Address
from quorate.kernel.errors import Unreachable
from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.reply_hold import ReplyHold
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

ENDLESS_LEASE = "import quorate.postgresql.channel as channel; channel.LEASE_S = 3_600"
# With an endless lease, the routine barriers would be as rare.
QUICK_BARRIERS = "import quorate.postgresql.port.primary as primary; primary._BARRIER_INTERVAL_S = 0.25"
WITHOUT_HOLD = """import quorate.postgresql.port.streams as streams
streams.StreamConnection.reply = streams.Connection.reply"""


class Stream:
    """A temporary slot with `test_decoding`, in a database where the barriers leave no changes."""

    def __init__(self, port, *, is_physical=False):
        options = port.options(user="consumer", dbname="streamed", replication="true" if is_physical else "database")
        self.session = psycopg.connect(**options, autocommit=True)
        self.link, self.received_bytes = self.session.pgconn, 0
        if is_physical:
            start = f"PHYSICAL {self.link.exec_(b'IDENTIFY_SYSTEM').get_value(0, 2).decode()}"
        else:
            slot = f"feed_{self.session.info.backend_pid}"
            self.session.execute(f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL test_decoding")
            start = f"SLOT {slot} LOGICAL 0/0"
        assert self.link.exec_(f"START_REPLICATION {start}".encode()).status == psycopg.pq.ExecStatus.COPY_BOTH

    def shows(self, text, timeout_s=PATIENCE_S):
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            size_bytes, data = self.link.get_copy_data(1)
            assert size_bytes >= 0, "the stream has ended"
            if size_bytes:
                self.received_bytes += size_bytes
                if text.encode() in bytes(data):
                    return True
            else:
                select.select([self.link.socket], [], [], 0.05)
                self.link.consume_input()
        return False

    def confirm_all(self):
        """Without an answer to its keepalive, the sender would write no further one."""
        self.link.put_copy_data(b"r" + bytes(33))
        self.link.flush()

    def close(self):
        self.session.close()


@pytest.fixture(scope="module")
def writer(pair):
    pair.admin.execute("CREATE DATABASE streamed")
    pair.admin.execute(f"CREATE ROLE consumer LOGIN REPLICATION PASSWORD '{PASSWORD}'")
    options = {"host": HOST, "port": pair.port, "user": "postgres", "password": PASSWORD, "dbname": "streamed"}
    with psycopg.connect(**options, autocommit=True) as session:
        session.execute("CREATE TABLE notes (text text); SET synchronous_commit = local")
        yield session


def stream_of(port, **options):
    return contextlib.closing(Stream(port, **options))


def write(writer, text):
    writer.execute("INSERT INTO notes VALUES (%s)", [text])


def wait_until_sent(pair, stream):
    end = pair.value("SELECT pg_current_wal_flush_lsn()")
    sent = "SELECT sent_lsn >= %s FROM pg_stat_replication WHERE pid = %s"
    wait_until(lambda: pair.value(sent, end, stream.session.info.backend_pid))


@pytest.mark.promise("A change stream shows only commits that a majority has")
@pytest.mark.parametrize(("has_tls", "relay_count", "is_forwarded"), [(True, 3, True), (False, 1, False)])
def test_a_commit_is_streamed_only_when_a_majority_has_it(pair, writer, make_port, has_tls, relay_count, is_forwarded):
    port = make_port(prelude=f"{ENDLESS_LEASE}\n{QUICK_BARRIERS}", has_tls=has_tls, relay_count=relay_count).route(1)
    with stream_of(make_port().route(1, port) if is_forwarded else port) as stream, port.connect() as session:
        with pair.frozen_standby():
            write(writer, "only on the primary")
            wait_until_sent(pair, stream)
            session.execute("SELECT 1")  # the lease lasts
            assert not stream.shows("only on the primary", 0.5)
        assert stream.shows("only on the primary")


def test_without_the_hold_that_commit_is_streamed_at_once(pair, writer, make_port):
    with stream_of(make_port(prelude=f"{ENDLESS_LEASE}\n{WITHOUT_HOLD}").route(1)) as stream, pair.frozen_standby():
        write(writer, "only on the primary")
        assert stream.shows("only on the primary")


def test_a_physical_stream_waits_for_a_majority_too(pair, writer, make_port):
    with stream_of(make_port(prelude=f"{ENDLESS_LEASE}\n{QUICK_BARRIERS}").route(1), is_physical=True) as stream:
        with pair.frozen_standby():
            write(writer, "in the WAL")
            wait_until_sent(pair, stream)
            assert not stream.shows("in the WAL", 0.5)
        assert stream.shows("in the WAL")


def test_a_new_route_drops_what_is_held(pair, writer, make_port):
    port = make_port().route(1)
    with stream_of(port) as stream:
        with pair.frozen_standby():
            write(writer, "of a former epoch")
            wait_until_sent(pair, stream)
            port.route(2)
        with pytest.raises((psycopg.OperationalError, AssertionError)):
            stream.shows("of a former epoch")


def test_no_change_passes_during_a_confirmed_cut(writer, make_port):
    port, is_confirmed, number = make_port().route(1), False, 0
    with stream_of(port) as stream:
        while not is_confirmed:  # a busy machine may take too long
            hold, number = ReplyHold(Address(HOST, port.port), 1, PASSWORD), number + 1
            with contextlib.suppress(Unreachable), contextlib.closing(hold):
                hold.begin(1)
                write(writer, f"within cut {number}")
                has_passed = stream.shows(f"within cut {number}", LEASE_S * 0.6)
                hold.confirm()
                is_confirmed = True
        assert not has_passed
        assert stream.shows(f"within cut {number}")


def test_an_idle_stream_causes_no_barrier_and_a_large_one_few(pair, writer, make_port):
    def barrier_count_during(work):
        """Return the transactions beyond the routine barriers."""
        began_s, first = time.monotonic(), pair.value("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int")
        work()
        count = pair.value("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int") - first
        return count - (time.monotonic() - began_s) / (LEASE_S / 4)

    def idle():
        for _ in range(20):
            stream.confirm_all()
            stream.shows("nothing", 0.05)

    def burst():
        writer.execute(
            "INSERT INTO notes SELECT repeat('x', 1500) FROM generate_series(1, 16000) UNION ALL SELECT 'end'"
        )
        assert stream.shows("'end'")

    with stream_of(make_port(prelude=f"{ENDLESS_LEASE}\n{QUICK_BARRIERS}").route(1)) as stream:
        assert barrier_count_during(idle) <= 3
        assert barrier_count_during(burst) <= 3 + 1 + stream.received_bytes / (4 << 20)


def test_a_full_buffer_stops_the_sender_and_hastens_a_barrier(pair, writer, make_port):
    port = make_port(prelude=ENDLESS_LEASE, stream_held_bytes_max=1 << 20).route(1)  # it has no routine barrier
    with stream_of(port) as stream:
        with pair.frozen_standby():
            writer.execute("INSERT INTO notes SELECT g || repeat('x', 1500) FROM generate_series(1, 30000) g")
            pid = stream.session.info.backend_pid
            wait_until(lambda: pair.wait_event_of(pid) in ("WalSenderWriteData", "WalsenderWriteData"))
        assert stream.shows("'29000x")


def test_a_stream_neither_prevents_a_drain_nor_ends_before_the_route(writer, make_port):
    port = make_port().route(1)
    with stream_of(port) as stream:
        drained = port.begin_drain(may_end_sessions=False)()
        assert (drained.is_abandoned, drained.notes) == (False, ())
        write(writer, "after the drain")
        assert stream.shows("after the drain")


@pytest.mark.parametrize(
    ("settings", "options", "timeout"),
    [({}, "", "1min"), ({}, "-c wal_sender_timeout=7s", "7s"), ({"wal_sender_timeout": "9s"}, "", "9s")],
)
@pytest.mark.usefixtures("writer")
def test_a_consumer_has_the_usual_timeout_unless_one_is_given(pair, make_port, settings, options, timeout):
    pair.admin.execute("ALTER ROLE consumer SET wal_sender_timeout = '9s'")  # in the place of the server's
    try:
        with (
            make_port(settings=settings)
            .route(1)
            .connect(user="consumer", replication="database", options=options) as sql
        ):
            assert sql.execute("SHOW wal_sender_timeout").fetchone() == (timeout,)
    finally:
        pair.admin.execute("ALTER ROLE consumer RESET ALL")
