"""The read port: its promises, where it leads, and what passes it."""

import asyncio
import contextlib
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import psycopg
import pytest

from quorate.postgresql.channel import LEASE_S, Crashed, Follow, Spare
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S, frozen, wait_until
from tests.contract.postgresql_port.test_port_cuts import hold_of

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

WRITE, READ = "UPDATE counter SET n = n + 1 RETURNING n", "SELECT n FROM counter"
# On a busy machine, a standby must not seem to lag.
PATIENT = {"reader_lag_s": PATIENCE_S, "reader_request_s": PATIENCE_S}


@pytest.fixture(scope="module")
def standby_admin(pair):
    pair.admin.execute("CREATE TABLE counter AS SELECT 0 AS n; GRANT ALL ON counter TO app")
    with pair.connect(pair.standby_port) as admin:
        yield admin


@pytest.fixture
def make_standby(make_port, standby_admin):
    def make(primary, route="own standby", **options):
        port = make_port(is_standby=True, has_read_port=True, **options).route(1, primary)
        port.send(Follow(1))
        return leading_to(port, route)

    return make


def leading_to(port, route):
    wait_until(lambda: port.next_report().read_route == route)
    return port


def reader(port, **options):
    return port.connect(port=port.read_port, **options)


def value(sql, statement):
    return sql.execute(statement).fetchone()[0]


@contextlib.contextmanager
def setting(admin, name, text):
    admin.execute(f"ALTER SYSTEM SET {name} = '{text}'")
    admin.execute("SELECT pg_reload_conf()")
    try:
        wait_until(lambda: value(admin, f"SHOW {name}") == text)
        yield
    finally:
        admin.execute(f"ALTER SYSTEM RESET {name}")
        admin.execute("SELECT pg_reload_conf()")


@contextlib.contextmanager
def paused_replay(admin):
    admin.execute("SELECT pg_wal_replay_pause()")
    try:
        wait_until(lambda: value(admin, "SELECT pg_get_wal_replay_pause_state()") == "paused")
        yield
    finally:
        admin.execute("SELECT pg_wal_replay_resume()")


def wait_for_sleep(admin):
    wait_until(lambda: value(admin, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))


@pytest.mark.parametrize("commit", ["on", "off"])
@pytest.mark.promise("A report on a standby is never stale")
def test_no_read_is_stale_behind_a_slow_replay(pair, make_port, make_standby, standby_admin, commit):
    primary = make_port().route(1)
    standby = make_standby(primary, **PATIENT)
    with (
        setting(standby_admin, "recovery_min_apply_delay", "20ms"),
        primary.connect(options=f"-c synchronous_commit={commit}") as writer,
        reader(standby) as sql,
    ):
        assert value(sql, "SELECT pg_is_in_recovery()")
        assert sql.info.parameter_status("quorate.primary") == f"{HOST}:{standby.read_port}"
        direct = []
        for _ in range(30):
            written = value(writer, WRITE)
            direct.append(value(standby_admin, READ) == written)
            assert value(sql, READ) == written
        assert not all(direct)
        pair.admin.execute(f"CREATE ROLE just_made_{commit} LOGIN PASSWORD '{PASSWORD}'")
        reader(standby, user=f"just_made_{commit}").close()


def test_a_reply_waits_until_a_majority_has_its_rows(pair, make_port, make_standby, standby_admin, threads):
    """As with five members, the standby has a commit that is not safe yet. The lease does not end."""
    primary = make_port(prelude="import quorate.postgresql.channel as channel; channel.LEASE_S = 3_600").route(1)
    standby = make_standby(primary, **PATIENT)
    pair.admin.execute("""CREATE OR REPLACE FUNCTION next_value(former int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
        WHILE (SELECT n FROM counter) = former LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN former + 1; END $$""")
    with reader(standby) as sql, pair.connect() as writer:
        former = value(sql, READ)
        read = threads.submit(value, sql, f"SELECT next_value({former})")
        wait_for_sleep(standby_admin)
        with setting(pair.admin, "synchronous_standby_names", "ANY 2 (*)"):
            commit = threads.submit(value, writer, WRITE)
            state = f"SELECT state FROM pg_stat_activity WHERE pid = {sql.info.backend_pid}"
            wait_until(lambda: value(standby_admin, state) == "idle")
            time.sleep(LEASE_S)
            assert not read.done()
            assert not commit.done()
        pair.admin.execute("SELECT pg_logical_emit_message(true, 'test', '')")
        assert read.result(PATIENCE_S) == commit.result(PATIENCE_S) == former + 1


def test_no_reply_during_a_cut_shows_a_commit_from_within_it(pair, make_port, make_standby, standby_admin, threads):
    primary = make_port().route(1)
    standby = make_standby(primary, **PATIENT)
    with reader(standby) as sql:
        while True:
            with contextlib.suppress(Exception), hold_of(primary) as hold:  # a busy machine may take too long
                hold.begin(1)
                pair.admin.execute(WRITE)
                read = threads.submit(value, sql, READ)
                time.sleep(LEASE_S / 2)
                has_passed = read.done()
                hold.confirm()
                break
        assert not has_passed
        assert read.result(PATIENCE_S) == pair.value(READ)


def test_each_port_leads_to_a_standby_and_without_one_to_the_primary_read_only(make_port, make_standby, standby_admin):
    def where(port):
        with reader(port, options="-c default_transaction_read_only=off") as sql:
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                sql.execute(WRITE)
            return "standby" if value(sql, "SELECT pg_is_in_recovery()") else "primary"

    primary = make_port(has_read_port=True).route(1)
    without_server = make_port(has_read_port=True).route(1, primary)
    assert [where(leading_to(port, "primary")) for port in (primary, without_server)] == ["primary"] * 2
    standby = make_standby(primary)
    ports = {standby: "own standby", primary: "another standby", without_server: "another standby"}
    assert [where(leading_to(port, route)) for port, route in ports.items()] == ["standby"] * 3
    with paused_replay(standby_admin):
        assert [where(leading_to(port, "primary")) for port in ports] == ["primary"] * 3
    assert [where(leading_to(port, route)) for port, route in ports.items()] == ["standby"] * 3


def test_readers_get_no_standby_that_commits_need(make_port, make_standby):
    primary = make_port().route(1)
    standby = make_standby(primary, reader_request_s=PATIENCE_S)

    primary.send(Spare(0))

    with reader(leading_to(standby, "primary")) as sql:
        assert not value(sql, "SELECT pg_is_in_recovery()")


def test_a_reader_waits_if_the_primary_misses_a_standby_before_that_has_told_of_its_crash(make_port, make_standby):
    primary = make_port(has_read_port=True, reader_offer_s=60, reader_lag_s=0).route(1)
    standby = make_standby(primary, **PATIENT)
    with contextlib.closing(reader(leading_to(primary, "another standby"))), ThreadPoolExecutor(1) as threads:
        primary.send(Spare(0))
        repeated = threads.submit(reader, leading_to(primary, ""))
        standby.send(Follow(0))
        standby.send(Crashed())

        assert "a standby recovers from a crash" in str(repeated.exception(30))


def test_no_server_takes_readers_while_a_standby_recovers_from_a_crash_with_readers(make_port, make_standby):
    primary = make_port(has_read_port=True).route(1)
    standby = make_standby(primary, **PATIENT)
    with contextlib.closing(reader(standby)):
        standby.send(Follow(0))
        standby.send(Crashed())
        primary.send(Spare(0))
        for port in (standby, primary):
            leading_to(port, "")
            with pytest.raises(psycopg.OperationalError, match="a standby recovers from a crash"):
                reader(port)

    standby.send(Follow(1))
    primary.send(Spare(1))

    reader(leading_to(standby, "own standby")).close()


@pytest.mark.parametrize("is_on_standby", [True, False])
def test_a_report_that_exhausts_its_memory_gets_an_error(pair, make_port, make_standby, is_on_standby):
    """The port runs as the user of the server, as it does under systemd."""
    if sys.platform != "linux":
        pytest.skip("only Linux can limit the memory of another process")
    options = {"reader_bytes_max": 100 << 20, "reader_request_s": PATIENCE_S}
    if account := pair.programs.account:
        become = f"os.setgid({account.group_id}); os.setuid({account.user_id})"
        options["prelude"] = f"import os, encodings.idna, stringprep, quorate.postgresql.port.process; {become}"
    if is_on_standby:
        port = make_standby(make_port().route(1), **options)
    else:
        port = leading_to(make_port(has_read_port=True, **options).route(1), "primary")
    with reader(port) as sql:
        with pytest.raises(psycopg.errors.OutOfMemory):
            sql.execute("SELECT cardinality(array_agg(repeat('x', 1000) || n)) FROM generate_series(1, 300000) n")

        assert value(sql, "SELECT pg_is_in_recovery()") == is_on_standby


def test_readers_get_only_half_of_the_places_of_the_primary(make_port, standby_admin):
    primary = leading_to(make_port(has_read_port=True, session_count_max=4).route(1), "primary")
    with reader(primary), reader(primary):
        with pytest.raises(psycopg.OperationalError, match="the primary takes 2 readers"):
            reader(primary)
        with primary.connect(), primary.connect():
            pass


def test_a_request_that_waits_too_long_ends_its_session_unless_that_is_in_a_transaction(
    pair, make_port, make_standby, standby_admin, threads
):
    standby = make_standby(make_port().route(1), reader_lag_s=PATIENCE_S, reader_request_s=3)
    with reader(standby) as idle, reader(standby) as export:
        export.execute("BEGIN")
        with paused_replay(standby_admin):
            written = pair.value(WRITE)
            read = threads.submit(value, export, READ)
            with pytest.raises(psycopg.errors.CannotConnectNow, match="has not caught up with the primary within 3 s"):
                idle.execute(READ)
            assert not read.done()
        assert read.result(PATIENCE_S) == written


def test_a_server_that_follows_another_epoch_serves_no_reader_and_a_new_role_ends_them(make_port, make_standby):
    standby = make_standby(make_port().route(1))
    with reader(standby) as sql:
        standby.send(Follow(2))
        with reader(leading_to(standby, "primary")) as other:
            assert not value(other, "SELECT pg_is_in_recovery()")
        with pytest.raises(psycopg.OperationalError):
            sql.execute(READ)


def test_the_readers_of_a_silent_primary_get_no_reply_and_are_ended(make_port, make_standby):
    primary = make_port().route(1)
    standby = make_standby(primary, outage_s=3, reader_request_s=PATIENCE_S)
    with reader(standby) as sql, primary.frozen(), pytest.raises(psycopg.OperationalError):
        sql.execute(READ)
    with reader(leading_to(standby, "own standby")) as sql:
        assert value(sql, "SELECT pg_is_in_recovery()")


@pytest.mark.parametrize("how", ["cancel", "cancel_safe"])
def test_a_cancel_finds_its_session_also_after_new_ones_go_elsewhere(
    pair, make_port, make_standby, standby_admin, threads, how
):
    def cancel(sql, sleep):
        getattr(sql, how)()
        assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)

    primary = leading_to(make_port(has_read_port=True).route(1), "primary")
    with reader(primary) as on_primary:
        standby = make_standby(primary)
        sleep = threads.submit(on_primary.execute, "SELECT pg_sleep(600)")
        wait_for_sleep(pair.admin)
        leading_to(primary, "another standby")
        cancel(on_primary, sleep)
    for port in (primary, standby):
        with reader(leading_to(port, "own standby" if port is standby else "another standby")) as sql:
            sleep = threads.submit(sql.execute, "SELECT pg_sleep(600)")
            wait_for_sleep(standby_admin)
            with paused_replay(standby_admin):
                leading_to(port, "primary")
                cancel(sql, sleep)


def test_a_cancel_does_not_overtake_a_held_request(make_port, make_standby, standby_admin, threads):
    standby = make_standby(make_port().route(1), **PATIENT)
    with contextlib.closing(reader(standby)) as sql:
        with paused_replay(standby_admin):
            sql.pgconn.send_query(b"SELECT pg_sleep(600)")
            cancel = threads.submit(sql.cancel_safe)
            time.sleep(LEASE_S)
        cancel.result(PATIENCE_S)
        sql.pgconn.nonblocking = 0
        assert b"user request" in threads.submit(sql.pgconn.get_result).result(PATIENCE_S).error_message


def test_large_results_and_requests_pipelines_and_cursors_pass_whole(make_port, make_standby):
    primary = make_port(has_read_port=True).route(1)
    make_standby(primary, reader_held_bytes_max=256 << 10, **PATIENT)
    with reader(leading_to(primary, "another standby")) as sql:
        with sql.cursor().copy("COPY (SELECT g, repeat('x', 990) FROM generate_series(1, 20000) g) TO STDOUT") as copy:
            assert [int(row[0]) for row in copy.rows()] == list(range(1, 20_001))
        assert sql.execute("SELECT %s::text", ["y" * 3_000_000]).fetchone() == ("y" * 3_000_000,)
        with sql.pipeline():
            cursors = [sql.execute("SELECT %s::int, repeat('z', 1000)", [number]) for number in range(2_000)]
        assert [cursor.fetchone()[0] for cursor in cursors] == list(range(2_000))
        with sql.transaction(), sql.cursor("named") as cursor:
            cursor.execute("SELECT generate_series(1, 1000)")
            assert [number for (number,) in cursor] == list(range(1, 1_001))
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction), sql.cursor().copy("COPY counter FROM STDIN"):
            pass
        assert value(sql, "SELECT pg_is_in_recovery()")


def test_asyncpg_reads_and_its_timeout_cancels(pair, make_port, make_standby):
    async def run():
        context = ssl.create_default_context(cafile=pair.authority)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        sql = await asyncpg.connect(f"postgresql://app:{PASSWORD}@{HOST}:{standby.read_port}/postgres", ssl=context)
        with pytest.raises(TimeoutError):
            await sql.execute("SELECT pg_sleep(600)", timeout=1)
        assert await sql.fetchval("SELECT $1::int WHERE pg_is_in_recovery()", 7) == 7
        await sql.close()

    standby = make_standby(make_port().route(1), **PATIENT)
    asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


def test_a_statement_costs_two_barriers_and_a_large_result_few_more(pair, make_port, make_standby):
    """The other barriers come by the clock: those of the lease, and those for bytes that have gathered."""

    def barrier_count(work):
        first, began = pair.value("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int"), time.monotonic()
        work()
        last = pair.value("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::int")
        return last - first, time.monotonic() - began

    with reader(make_standby(make_port().route(1), **PATIENT)) as sql:
        count, took_s = barrier_count(lambda: [sql.execute(READ, prepare=False) for _ in range(50)])
        assert 100 <= count <= 102 + 6 * took_s
        count, took_s = barrier_count(lambda: sql.execute("SELECT repeat('x', 1000) FROM generate_series(1, 40000)"))
        assert count <= 15 + 8 * took_s
        with sql.cursor("as_django_iterates", withhold=True) as cursor:
            cursor.execute("SELECT g, md5(g::text) FROM generate_series(1, 100000) g")
            chunks = []
            count, took_s = barrier_count(lambda: chunks.extend(iter(lambda: cursor.fetchmany(2_000), [])))
            assert [number for chunk in chunks for number, _text in chunk] == list(range(1, 100_001))
            assert count <= 3 * 51 + 8 * took_s


@pytest.mark.parametrize(
    ("options", "message"),
    [({"user": "quorate"}, "cluster's own role"), ({"replication": "database"}, "no connections for replication")],
)
def test_a_session_that_the_fence_would_spare_is_refused(make_port, make_standby, options, message):
    with pytest.raises(psycopg.OperationalError, match=message):
        reader(make_standby(make_port().route(1), **PATIENT), **options)


def test_a_standby_that_stops_drains_its_readers_and_new_ones_go_elsewhere(
    make_port, make_standby, standby_admin, threads
):
    primary = make_port(has_read_port=True).route(1)
    standby = make_standby(primary, **PATIENT)
    with reader(standby) as idle, reader(leading_to(primary, "another standby")) as busy:
        sleep = threads.submit(busy.execute, "SELECT pg_sleep(600)")
        wait_for_sleep(standby_admin)
        notes = standby.begin_drain(is_stopping=True)().notes
        assert "it was running a statement" in notes[0]
        assert isinstance(sleep.exception(PATIENCE_S), psycopg.OperationalError)
        with pytest.raises(psycopg.errors.AdminShutdown, match="planned switchover or restart"):
            idle.execute("SELECT 1")
    with pytest.raises(psycopg.OperationalError, match="refused"):
        reader(standby)
    with reader(primary) as sql:
        assert not value(sql, "SELECT pg_is_in_recovery()")


def test_a_report_neither_prevents_nor_lengthens_the_drain_of_a_switchover(
    make_port, make_standby, standby_admin, threads
):
    primary = make_port().route(1)
    standby = make_standby(primary, **PATIENT)
    with reader(standby) as report:
        sleep = threads.submit(report.execute, "SELECT pg_sleep(600)")
        wait_for_sleep(standby_admin)
        drained = primary.begin_drain(may_end_sessions=False)()
        assert (drained.is_abandoned, drained.notes) == (False, ())
        standby.route(0)
        assert isinstance(sleep.exception(PATIENCE_S), psycopg.OperationalError)


def test_a_frozen_relay_delays_no_other_reader_and_its_own_gets_no_stale_row(pair, make_port, make_standby, threads):
    standby = make_standby(make_port().route(1), relay_idle_s=PATIENCE_S, **PATIENT)
    with reader(standby) as first:
        [pid] = wait_until(lambda: [relay.pid for relay in standby.next_report().relays if relay.session_count])
        with frozen(*(process for process in standby.processes() if process.pid == pid)):
            written = pair.value(WRITE)
            read = threads.submit(value, first, READ)
            with reader(standby) as second:
                assert value(second, READ) == written
        assert read.result(PATIENCE_S) == written


@pytest.fixture(autouse=True)
def _no_sleepers(standby_admin):
    yield
    sleepers = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    wait_until(lambda: not value(standby_admin, sleepers))
