"""Reports on the standbys of a cluster with TLS: the login, the fence, the dead rows, and the primary's work."""

import contextlib
import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import psycopg
import pytest
import sqlalchemy

from tests.bounds import check_bound
from tests.contract.supervisor.rig import new_rig, send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def module_rig(programs):
    """The port is added to a cluster that has files already."""
    with new_rig(3, programs) as rig:
        rig.cli(f"quorate init {rig.directory} --postgresql-read-port 5433")
        rig.heal()
        with rig.connect() as sql:
            sql.execute("CREATE TABLE orders AS SELECT g AS id, 0 AS amount FROM generate_series(1, 100000) g")
        yield rig


@pytest.fixture
def threads():
    with ThreadPoolExecutor(4) as pool:
        yield pool


def reader(machine, route="own standby"):
    def attempt():
        if machine.info().read_route == route:
            with contextlib.suppress(psycopg.OperationalError):
                sql = psycopg.connect(machine.url().replace(":5432", ":5433"), autocommit=True)
                if value(sql, "SELECT pg_is_in_recovery()"):
                    return sql
                sql.close()
        return None

    return contextlib.closing(wait_until(attempt, "a reader on a standby"))


def chosen_standby(rig):
    def find():
        return next((machine for machine in rig.machines.values() if machine.info().read_route == "own standby"), None)

    return wait_until(find, "a standby that takes readers")


def value(sql, statement):
    return sql.execute(statement).fetchone()[0]


def processor_s(machine):
    """Return the time of all processes of a node, including those that have ended."""
    while True:
        with contextlib.suppress(psutil.NoSuchProcess):
            return sum(sum(process.cpu_times()[:4]) for process in machine.processes())


def test_one_command_makes_a_login_that_reads_later_tables_on_a_standby(rig, primary):
    owner_url = rig.cli("quorate postgresql create shop").partition("\n")[0]
    with psycopg.connect(owner_url, autocommit=True) as owner:
        owner.execute("CREATE TABLE earlier AS SELECT 1 AS n")
        url, _, code = rig.cli("quorate postgresql reader shop").partition("\n")
        owner.execute("CREATE SCHEMA sales; CREATE TABLE sales.later AS SELECT 2 AS n")
    exec(code, settings := {"DATABASES": {}, "create_engine": sqlalchemy.create_engine})
    alias = settings["DATABASES"]["reports"]
    assert (alias["USER"], alias["PORT"], alias["TEST"]) == ("shop_reader", "5433,5433,5433", {"MIRROR": "default"})
    wait_until(lambda: primary.info().read_route == "another standby", "a usable standby")
    for text in (url, settings["REPORTS_URL"]):
        with psycopg.connect(text) as sql:
            assert value(sql, "SELECT earlier.n + later.n FROM earlier, sales.later") == 3
    with settings["reports"].connect() as connection:
        assert connection.exec_driver_sql("SELECT user").scalar() == "shop_reader"
    settings["reports"].dispose()
    with psycopg.connect(url, port=5432, autocommit=True) as sql:
        sql.execute("SET default_transaction_read_only = off")
        for statement in ("DELETE FROM earlier", "CREATE TABLE own ()", "TABLE pg_authid"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                sql.execute(statement)

    assert "replace PASSWORD" in rig.cli("quorate postgresql reader shop")
    psycopg.connect(url).close()
    assert "was not made by this command" in rig.cli("quorate postgresql reader shop --name shop", status=1)
    assert "there is no database nothing" in rig.cli("quorate postgresql reader nothing", status=1)
    assert "app" in rig.cli('psql "$QUORATE_POSTGRESQL_READ_URL" -Atc "SELECT user"')
    assert f"read port of node {primary.node}: {primary.name}:5433 leads to" in rig.cli("quorate postgresql status")


def test_the_command_names_the_functions_through_which_its_login_could_write(rig, primary):
    with psycopg.connect(rig.cli("quorate postgresql create bank").partition("\n")[0], autocommit=True) as owner:
        owner.execute("""CREATE FUNCTION pay_out() RETURNS int SECURITY DEFINER RETURN 1;
            CREATE FUNCTION plain() RETURNS int RETURN 1;
            CREATE FUNCTION audit() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN END'""")
        assert "bank_reader may call public.pay_out() with" in rig.cli("quorate postgresql reader bank")
        owner.execute("REVOKE EXECUTE ON FUNCTION pay_out FROM PUBLIC")
        assert "may call" not in rig.cli("quorate postgresql reader bank")


def test_a_report_that_is_killed_on_its_standby_is_not_repeated_on_a_server_that_commits_need(rig, primary):
    standby, epoch = chosen_standby(rig), primary.info().epoch
    [other] = [machine for machine in rig.others(primary) if machine is not standby]
    with reader(other, "another standby") as report:
        backend = psutil.Process(report.info.backend_pid)
        assert backend in standby.server()
        backend.kill()

        def refusal():
            with pytest.raises(psycopg.OperationalError) as raised:
                psycopg.connect(other.url().replace(":5432", ":5433"))
            return str(raised.value)

        # The first attempts may come before the supervisor has noticed the crash.
        wait_until(lambda: "a standby recovers from a crash" in refusal())

    with reader(chosen_standby(rig)):
        assert primary.info().epoch == epoch


def test_a_migration_cancels_a_report_and_the_other_readers_go_on(rig, primary, threads):
    standby = chosen_standby(rig)
    with rig.connect() as sql, reader(standby) as report, reader(standby) as other:
        sql.execute("CREATE TABLE migrated AS SELECT 1 AS n")
        sleep = threads.submit(report.execute, "SELECT pg_sleep(600) FROM migrated")
        wait_until(lambda: value(other, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "it")
        sql.execute("ALTER TABLE migrated ADD note text")

        assert value(other, "SELECT count(*) FROM orders") == 100_000
        assert isinstance(sleep.exception(30), psycopg.errors.SerializationFailure)


def test_a_report_keeps_its_rows_and_status_shows_that(rig, primary):
    def shown():
        nodes = json.loads(rig.cli("quorate postgresql status --json"))["nodes"]
        return next(node["read_port"] for node in nodes if node["node"] == standby.node)

    def horizon_age():
        return primary.info().load.standby_xmin_age[standby.node]

    standby = chosen_standby(rig)
    with rig.connect() as sql, reader(standby) as report:
        report.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        total = value(report, "SELECT sum(amount) FROM orders")
        sql.execute("UPDATE orders SET amount = amount + 1")
        for _ in range(300):
            sql.execute("SELECT pg_current_xact_id()")
        wait_until(lambda: horizon_age() >= 300, "a horizon")
        sql.execute("VACUUM (TRUNCATE false) orders")
        assert value(report, "SELECT sum(amount) FROM orders") == total
        found = shown()
        assert (found["session_count"], found["xmin_age"] >= 300, found["oldest_report_s"] > 0) == (1, True, True)


def test_the_horizon_of_a_dead_standby_is_cleared_and_its_wal_stays(rig, primary):
    standby = chosen_standby(rig)
    slot = f"SELECT xmin IS NOT NULL, restart_lsn FROM pg_replication_slots WHERE slot_name ~ '_{standby.node}$'"
    with primary.superuser() as sql:
        wait_until(lambda: sql.execute(slot).fetchone()[0], "a horizon")
        standby.kill()
        wait_until(lambda: standby.node not in primary.info().lag_bytes, "the end of its sender")
        before = sql.execute(slot).fetchone()
        wait_until(lambda: not sql.execute(slot).fetchone()[0], "no horizon", 180)
        assert (before[0], sql.execute(slot).fetchone()[1]) == (True, before[1])
    clone_count = standby.count_in_log("cloning")
    rig.heal()
    with reader(chosen_standby(rig)):
        assert standby.count_in_log("cloning") == clone_count


def test_neither_a_long_report_nor_a_long_lag_holds_the_horizon_beyond_the_limit(rig, primary):
    def has_horizon():
        return (load := primary.info().load) is None or standby.node in load.standby_xmin_age

    def restart(limit_ms):
        standby.stop()
        standby.configure(read_transaction_ms_max=limit_ms)
        rig.heal()

    standby = chosen_standby(rig)
    restart(3_000)
    if (other := chosen_standby(rig)) is not standby:
        other.stop()
        wait_until(lambda: standby.info().read_route == "primary", "no spare standby")
        rig.heal()
    with reader(standby) as report, pytest.raises(psycopg.errors.AdminShutdown):
        report.execute("SELECT pg_sleep(600)")
    wait_until(lambda: standby.count_in_log("read_transaction_ms_max sets that limit"), "the reason")

    wait_until(has_horizon, "a horizon")
    send(replay := standby.processes(": startup"), signal.SIGSTOP)
    wait_until(lambda: not has_horizon(), "no horizon")
    send(replay, signal.SIGCONT)
    wait_until(has_horizon, "a horizon again")
    restart(3_600_000)


def test_no_reader_survives_a_promotion_and_no_server_is_restarted_for_that(rig, primary, threads):
    """The port does not know the sessions that go straight to a server, so they stand for those of a port that hangs."""

    def begin_login(standby):
        def is_asked_for_password():
            if login.status != psycopg.pq.ConnStatus.AWAITING_RESPONSE:
                login.connect_poll()
            return standby.processes(r"postgres app .* authentication")

        login = psycopg.pq.PGconn.connect_start(
            f"host={standby.host.address} port=7280 user=postgres dbname=app".encode()
        )
        stack.callback(login.finish)
        return wait_until(is_asked_for_password, "a login in progress")

    standbys, epoch = rig.others(primary), primary.info().epoch
    with contextlib.ExitStack() as stack:
        backends = []
        for standby in standbys:
            sessions = [stack.enter_context(contextlib.closing(standby.superuser())) for _ in range(2)]
            if standby is chosen_standby(rig):
                sessions.append(stack.enter_context(reader(standby)))
            backends += [psutil.Process(session.info.backend_pid) for session in sessions] + begin_login(standby)
            threads.submit(sessions[0].execute, "SELECT pg_sleep(100) FROM orders")
        postmasters = [standby.server()[0] for standby in standbys]
        primary.kill()

        rig.serving(after=epoch)
        assert [backend for backend in backends if backend.is_running()] == []
        assert [standby.server()[0] for standby in standbys] == postmasters


@pytest.mark.bounds
def test_the_machine_of_the_primary_spends_under_a_tenth_of_the_processor_time_of_a_report(rig, primary):
    """The idle load of each machine is measured before, and subtracted."""

    def used_s(work):
        def look():
            return time.monotonic(), processor_s(primary), processor_s(standby)

        before = look()
        work()
        return [later - earlier for earlier, later in zip(before, look(), strict=True)]

    def aggregate():
        sql.execute("SELECT max(md5(id::text || g)) FROM orders, generate_series(1, 80) g")

    def export():
        rows = "SELECT id, md5(id::text || g), now() + g * interval '1 s' FROM orders, generate_series(1, 30) g"
        with sql.cursor().copy(f"COPY ({rows}) TO STDOUT") as copy:
            assert sum(len(block) for block in copy) > 150 << 20

    standby = chosen_standby(rig)
    for entrance, route in ((standby, "own standby"), (primary, "another standby")):
        with reader(entrance, route) as sql:
            standby = next(
                other for other in rig.others(primary) if psutil.Process(sql.info.backend_pid) in other.server()
            )
            idle_s, *idle = used_s(lambda: time.sleep(8))
            for work in (aggregate, export):
                took_s, *total = used_s(work)
                of_primary, of_report = (
                    spent - base * took_s / idle_s for spent, base in zip(total, idle, strict=True)
                )
                print(
                    f"{work.__name__} through the port that leads to {route}: {of_report:.2f} s on the standby, "
                    f"{of_primary:.2f} s on the primary ({of_primary / of_report:.1%}); with its idle load {total[0]:.2f} s"
                )
                check_bound(of_primary < of_report / 10, f"{work.__name__}: a tenth on the primary")


def test_a_report_on_a_standby_is_listed_with_its_machine_and_can_be_cancelled_or_ended(rig, primary, threads):
    def listed(state):
        found = json.loads(rig.access(primary).ask(b"POSTGRESQL", b"ACTIVITY", b"SESSIONS"))["on_standbys"]
        own = [session for session in found if (session["node"], session["pid"]) == (standby.node, pid)]
        return own and own[0]["machine"] and own[0]["state"] == state and own[0]

    standby = chosen_standby(rig)
    with reader(standby) as sql:
        pid = sql.info.backend_pid
        sql.execute("BEGIN")
        earlier = wait_until(lambda: listed("idle in transaction"))["id"]
        report = threads.submit(sql.execute, "SELECT pg_sleep(300)")
        running = wait_until(lambda: (session := listed("active")) and "Sleep" in session["waits_for"] and session)

        assert running["id"] in rig.cli("quorate postgresql sessions").partition(f"standby of node {standby.node}:")[2]
        assert "nothing was done" in rig.cli(f"quorate postgresql cancel {earlier}", status=1)
        assert not report.done()
        rig.cli(f"quorate postgresql cancel {running['id']}")
        assert isinstance(report.exception(60), psycopg.errors.QueryCanceled)

        rig.cli(
            f"quorate postgresql cancel --end-session {wait_until(lambda: listed('idle in transaction (aborted)'))['id']}"
        )
        wait_until(lambda: not listed("idle in transaction (aborted)"))
        with pytest.raises(psycopg.OperationalError):
            sql.execute("ROLLBACK")
