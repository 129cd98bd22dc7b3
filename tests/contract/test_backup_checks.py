"""The checks of a restore test call a backup damaged only if they have found damage."""

import signal
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.allowance import Allowance
from quorate.node.backups.postgresql.folders import admit_server
from quorate.node.backups.postgresql.recovery import Recovery
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import remove_shared_memory
from quorate.postgresql.session import OWN_ROLE, Session

pytestmark = [pytest.mark.real, pytest.mark.slow]

FUNCTION = """CREATE OR REPLACE FUNCTION public.rank_of(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql
AS $$BEGIN {}; END$$"""
FAULTS = """CREATE FUNCTION public.die() RETURNS void LANGUAGE sql AS $$COPY (SELECT) TO PROGRAM 'kill -9 $PPID'$$;
CREATE FUNCTION public.kill_postmaster(signal int) RETURNS void LANGUAGE plpgsql
AS $$BEGIN EXECUTE format('COPY (SELECT) TO PROGRAM %L', format('kill -%s $(head -n 1 postmaster.pid)', signal)); END$$;
CREATE FUNCTION public.load() RETURNS void LANGUAGE sql AS $$LOAD 'postgis-99'$$"""


@pytest.fixture
def recovery():
    """It has an empty server in place of a recovered one."""
    with tempfile.TemporaryDirectory(prefix="quorate-checks-") as scratch:
        admit_server(Path(scratch))
        programs = Programs()
        recovery = Recovery(programs, Path(scratch, "postgresql"), "secret", Allowance())
        home = recovery.home
        programs.give(home.path)
        programs.create_throwaway(home.data, "", "--data-checksums")
        programs.run("postgres", "--single", "-D", home.data, given=f"CREATE USER {OWN_ROLE} SUPERUSER\n".encode())
        home.write(home.path / "pg_hba.conf", "host all all 127.0.0.1/32 scram-sha-256\n")
        home.write(home.path / "pg_ident.conf", "")
        recovery._change_passwords()
        yield recovery
        remove_shared_memory(home.data)


@pytest.mark.parametrize(
    ("body", "kind", "words"),
    [
        ("RETURN -n", Corrupt, "lacks matching index tuple"),
        ("COPY (SELECT) TO PROGRAM 'kill -SEGV $PPID'", Corrupt, "pg_amcheck of PostgreSQL reports"),
        ("PERFORM public.die()", UsageError, "was killed"),
        ("PERFORM public.kill_postmaster(9); RETURN n", UsageError, "was killed"),
        ("PERFORM public.kill_postmaster(15); RETURN n", UsageError, "cannot finish on this machine"),
        ("PERFORM public.kill_postmaster(2); RETURN n", UsageError, "cannot finish on this machine"),
        ("PERFORM pg_terminate_backend(pg_backend_pid()); RETURN n", UsageError, "cannot finish on this machine"),
        ("PERFORM public.load()", UsageError, "cannot finish on this machine.*postgis-99"),
    ],
)
def test_a_fault_of_the_machine_is_not_damage(recovery, body, kind, words):
    """Damage makes the next backup a full one, and raises an alert on all nodes."""
    with recovery.running() as login, Session(login, None) as sql:
        sql.rows(f"{FAULTS}; {FUNCTION.format('RETURN n')}")
        sql.rows("CREATE TABLE public.t AS SELECT 1 AS n; CREATE INDEX ON public.t (public.rank_of(n))")
        sql.rows(FUNCTION.format(body))
    with pytest.raises(kind, match=words):
        recovery.check_contents()


def test_a_postmaster_that_is_killed_during_its_recovery_is_not_damage(recovery):
    with pytest.raises(UsageError, match="terminated by signal 9"):
        recovery._start({}, wait=lambda _pause_s: recovery._server.signal(signal.SIGKILL))


def test_a_database_that_accepts_no_connection_is_checked_too(recovery):
    with recovery.running() as login, Session(login, None) as sql:
        sql.rows("CREATE DATABASE archive STRATEGY FILE_COPY")
        with Session(replace(login, database="archive"), None) as archive:
            archive.rows(FUNCTION.format("RETURN n"))
            archive.rows("CREATE TABLE public.t AS SELECT 1 AS n; CREATE INDEX ON public.t (public.rank_of(n))")
            archive.rows(FUNCTION.format("RETURN -n"))
        sql.rows("ALTER DATABASE archive ALLOW_CONNECTIONS false")
    with pytest.raises(Corrupt, match="lacks matching index tuple"):
        recovery.check_contents()
