"""A cluster that can be upgraded in place to the version of NEWER_POSTGRESQL, and the checks of its copies."""

import contextlib
import subprocess

import pytest

from quorate.postgresql.in_place import FIRST_VERSION
from tests.contract.supervisor.gates import Gates
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.test_upgrade import CONVERSION_S, ask, upgradable_rig, version_in

SHOP = """CREATE EXTENSION pg_trgm;
CREATE TABLE people (id serial PRIMARY KEY, email text, note text);
INSERT INTO people (email, note) SELECT 'P' || n, (SELECT string_agg(md5(n || '.' || m), '')
  FROM generate_series(1, CASE WHEN n % 100 = 0 THEN 200 ELSE 1 END) AS m) FROM generate_series(1, 2000) AS n;
CREATE UNIQUE INDEX emails ON people (lower(email));
CREATE INDEX stems ON people USING gin (to_tsvector('english', email));
INSERT INTO people (email) VALUES ('added');
CREATE UNLOGGED TABLE scratch (n int PRIMARY KEY); INSERT INTO scratch VALUES (1);
SELECT lo_from_bytea(4711, 'large'); ANALYZE people"""
DIGEST = "SELECT count(*), md5(string_agg(p::text, '' ORDER BY id)), lo_get(4711) FROM people p"


@contextlib.contextmanager
def in_place_rig(prepare=lambda _rig: None, node_count=3):
    """Its database sorts by bytes, because the two versions may have been built with different versions of ICU."""

    def with_gates(rig):
        rig.gates = Gates(rig)
        prepare(rig)

    with upgradable_rig(with_gates, node_count=node_count, schema="SELECT") as rig:
        if rig.new < FIRST_VERSION:
            pytest.skip(f"NEWER_POSTGRESQL is older than version {FIRST_VERSION}")
        with rig.serving()[0].superuser("postgres") as sql:
            sql.execute("DROP DATABASE app WITH (FORCE)")
            sql.execute("CREATE DATABASE app OWNER app")
        with rig.connect() as sql:
            sql.execute(SHOP)
            rig.digest = sql.execute(DIGEST).fetchone()
        rig.serving()[0].stop()  # a primary looks for new programs only every 30 s
        rig.heal()
        wait_until(lambda: all(rig.new in versions for versions in ask(rig)["versions"].values()))
        yield rig


def upgrade(rig, options="", **more):
    return rig.cli(f"quorate postgresql upgrade {rig.new} --in-place {options}", timeout_s=CONVERSION_S, **more)


def stage_of(rig):
    return ask(rig)["upgrade"]["stage"]


def begin(rig, *words):
    """Rehearse, and begin the upgrade without waiting for it."""
    ask(rig, b"REHEARSE", b"%d" % rig.new, b"IN-PLACE")
    wait_until(lambda: stage_of(rig) != "rehearsing", timeout_s=CONVERSION_S)
    return ask(rig, b"PERFORM", b"%d" % rig.new, b"IN-PLACE", *words)["upgrade"]


def assert_whole(rig, version):
    """Each member has a copy of that version with the same rows, and no other copy."""
    assert rig.heal()[1].version == version
    assert {version_in(machine) for machine in rig.running()} == {version}
    folders = ("kept/*/*", "in-place", "trash-*")
    wait_until(lambda: not [path for machine in rig.running() for name in folders for path in machine.home.glob(name)])
    for machine in rig.running():
        with machine.superuser() as sql:
            assert sql.execute(DIGEST).fetchone() == rig.digest


def assert_sound(rig):
    """Check the checksums of each member, and its tables and indexes as the primary. This stops the nodes."""
    programs = rig.directory / "newer"
    for machine in rig.running():
        rig.make_primary(machine)
        login = f"host={machine.host.address} port=7280 user=postgres password={rig.superuser_password} dbname=app"
        subprocess.run([programs / "pg_amcheck", "--install-missing", "--heapallindexed", login], check=True)
    for machine in rig.running():
        machine.stop()
        subprocess.run([programs / "pg_checksums", "--check", "-D", machine.home / "data"], check=True)
