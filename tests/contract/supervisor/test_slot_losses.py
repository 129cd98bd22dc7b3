"""Where a slot cannot survive, the status says that it is lost: after a restore or an upgrade."""

import contextlib
import shutil
import subprocess

import psycopg
import pytest

from tests.contract.drill.postgresql_rig import LocalNode, quorate_command
from tests.contract.supervisor.consumers import Receiver, prepare
from tests.contract.supervisor.rig import new_rig, wait_until
from tests.contract.supervisor.test_backups import PASSWORD, new_original
from tests.contract.supervisor.test_change_streams import wait_until_safe
from tests.contract.supervisor.test_upgrade import CONVERSION_S, upgradable_rig

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

LOGICAL = {"wal_level": "logical"}
CREATE = "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')"
CREATE_WITH_FAILOVER = "SELECT pg_create_logical_replication_slot('feed', 'pgoutput', failover => true)"
COPIES = "SELECT wal_status FROM pg_replication_slots WHERE synced AND NOT temporary"


@pytest.fixture
def newer(programs):
    if programs is None:
        pytest.skip("standbys keep copies of slots from PostgreSQL 17 on")
    return programs


def test_a_restored_cluster_reports_the_slots_of_the_original_as_lost(newer):
    def losses(node):
        return {slot["name"]: bool(slot["loss"]) for slot in (node.status().get("postgresql") or {}).get("slots", ())}

    with new_original(newer) as original:
        command = quorate_command("postgresql", "settings", "wal_level=logical")
        subprocess.run(command, env=original.variables, check=True, timeout=300)
        with original.superuser() as session:
            session.rows(CREATE_WITH_FAILOVER)
        assert wait_until(lambda: losses(original.node)) == {"feed": False}
        original.site.shop("order", "later")
        original.archived_us()
        restored = LocalNode(original.directory, original.programs, PASSWORD)

        original.backup("restore", "--config", restored.config)

        with restored.running():
            assert wait_until(lambda: losses(restored)) == {"feed": True}


def test_a_major_upgrade_needs_consent_to_lose_a_slot_and_reports_it_as_lost():
    with upgradable_rig() as rig:
        rig.cli("quorate postgresql settings wal_level=logical", timeout_s=300)
        with rig.heal()[0].superuser() as sql:
            sql.execute(CREATE)

        assert "loses the replication slots feed" in rig.cli(f"quorate postgresql upgrade {rig.new}", status=1)
        rig.cli(f"quorate postgresql upgrade {rig.new} --allow-slot-loss", timeout_s=2 * CONVERSION_S)

        assert wait_until(lambda: "the replication slot feed is lost" in rig.serving()[0].problems())


def test_a_standby_whose_disk_is_tight_gives_up_a_copy_that_keeps_much_wal(newer):
    def wal_bytes():
        return standby_sql.execute("SELECT sum(size) FROM pg_ls_waldir()").fetchone()[0]

    def has_given_up():
        sql.execute("CHECKPOINT")
        with contextlib.suppress(psycopg.errors.SerializationFailure):
            standby_sql.execute("CHECKPOINT")
        return not standby_sql.execute(COPIES).rowcount

    with new_rig(3, newer) as rig:
        standby = rig.machines[3]
        standby.host.run("mount", "-t", "tmpfs", "-o", "size=700m,mode=755", "tmpfs", standby.disk)
        for machine in rig.machines.values():
            machine.configure(LOGICAL | {"max_slot_wal_keep_size": "10GB", "wal_keep_size": "0"})
        rig.heal()
        with contextlib.closing(Receiver(rig, prepare(rig), "feed")):
            primary = wait_until_safe(rig, 1)
        with primary.superuser() as sql, standby.superuser() as standby_sql:
            for _ in range(10):
                sql.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
            wait_until(lambda: wal_bytes() > 10 << 24)
            assert not has_given_up()

            # The node needs 64 MiB, and a margin has 35.
            size_bytes = shutil.disk_usage(standby.data).free - ((64 + 95) << 20)
            standby.host.run("fallocate", "-l", size_bytes, standby.disk / "other")

            wait_until(has_given_up)
            assert wait_until(lambda: wal_bytes() < 8 << 24)
        assert wait_until(lambda: [slot for slot in primary.info().slots if standby.node not in slot.copies])[0].exists
