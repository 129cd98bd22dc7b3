"""All machines get another ICU, and the operator follows the manual."""

import re
import subprocess
from pathlib import Path

import psycopg
import pytest

from quorate.lab.processes import program
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def allow_update(rig):
    """Return the file whose creation is the update."""
    library, flag = rig.directory / "updated_icu.so", rig.directory / "updated"
    name = re.search(rb"ucol_getVersion\w*", Path(rig.programs.path("postgres")).read_bytes())[0].decode()
    source = Path(__file__).with_name("updated_icu.c")
    command = [program("gcc", package="gcc"), "-shared", "-fPIC", f"-DGET_VERSION={name}", "-o", library, source]
    subprocess.run(command, check=True)
    for machine in rig.machines.values():
        machine.environment = {"LD_PRELOAD": str(library), "UPDATED_ICU": str(flag)}
    return flag


def test_only_the_database_that_uses_icu_is_closed_and_one_command_opens_it(programs):
    with new_rig(3, programs) as rig:
        update = allow_update(rig)
        primary, _info = rig.heal()
        with primary.superuser("postgres") as sql:  # the load needs a database that sorts by code points
            sql.execute("DROP DATABASE app WITH (FORCE)")
            sql.execute("CREATE DATABASE app OWNER app")
        with rig.connect() as sql:
            sql.execute("CREATE DATABASE words TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'")
        with rig.connect("words") as sql:
            sql.execute("CREATE TABLE names (name text PRIMARY KEY, n int UNIQUE)")
        with checked_load(rig, is_heavy=False):
            update.touch()
            for standby in rig.others(primary):
                rig.cli(f"quorate rollout restart --node {standby.node}")
            wait_until(lambda: primary.problems().count("repair-collations") == 2)
            assert "no standby can take over" in rig.cli("quorate postgresql switchover", status=1)
            psycopg.connect(rig.url("words")).close()

            printed = rig.cli("quorate postgresql repair-collations", timeout_s=120)

            assert f"only node {primary.node}, the primary" in printed
            assert "words: rebuilding 1 indexes" in printed
            psycopg.connect(rig.url("words")).close()
        wait_until(lambda: not any("lacks" in machine.problems() for machine in rig.running()))
