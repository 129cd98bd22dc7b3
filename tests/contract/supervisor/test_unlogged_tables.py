"""Unlogged tables keep their rows through a clean restart of the primary, and lose them in any other case."""

import pytest

from quorate.postgresql.record import Readiness
from tests.contract.supervisor.rig import WAIT_S, new_rig, wait_until
from tests.contract.supervisor.test_one_server import first_copy, member  # noqa: F401

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

FILL = """SET search_path = public; CREATE UNLOGGED TABLE IF NOT EXISTS visits (id serial PRIMARY KEY, place point);
CREATE INDEX IF NOT EXISTS by_place ON visits USING gist (place);
INSERT INTO visits (place) SELECT point(n % 100, n / 100) FROM generate_series(1, 20000) AS n"""
COUNTS = """SET search_path = public; SET enable_seqscan = off; SET enable_bitmapscan = off;
SELECT count(*) FROM visits WHERE id > 0;
SELECT count(*) FROM visits WHERE place <@ box '(-1, -1), (999, 999)'"""


def counts(member):
    return [int(count) for (count,) in member.rows(COUNTS)]


def wait_as_standby(member):
    member.start()
    wait_until(lambda: member.instance.readiness() is Readiness.READY)


def test_a_clean_restart_keeps_rows_indexes_and_sequences_and_a_later_crash_empties_them(member):
    member.rows(FILL)
    member.instance.stop(WAIT_S)
    wait_as_standby(member)  # the next fence kills it
    member.promote()
    assert counts(member) == [20_000] * 2
    member.rows(FILL)
    assert counts(member) == [40_000] * 2

    member.promote()

    assert counts(member) == [0, 0]


def test_a_copy_that_may_get_other_wal_loses_them(member):
    member.rows(FILL)
    member.instance.stop(WAIT_S)
    member.start()
    assert member.instance.expect_foreign_wal()
    wait_as_standby(member)
    assert not member.instance.expect_foreign_wal()

    member.promote()

    assert counts(member) == [0, 0]


def test_old_rows_do_not_return_with_a_former_primary(rig, primary):
    with rig.connect() as sql:
        sql.execute(FILL)
    rig.make_primary(rig.others(primary)[0])
    rig.make_primary(primary)

    with rig.connect() as sql:
        assert sql.execute("SELECT count(*) FROM visits").fetchone() == (0,)


def test_a_single_node_keeps_them_through_its_restart(programs):
    with new_rig(1, programs) as rig:
        rig.heal()
        with rig.connect() as sql:
            sql.execute(FILL)

        rig.cli("quorate rollout restart --allow-downtime")

        with rig.connect() as sql:
            assert sql.execute("SELECT count(*) FROM visits").fetchone() == (20_000,)
