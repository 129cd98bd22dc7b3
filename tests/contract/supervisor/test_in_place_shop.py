"""The shop of the journey gets a new major version under load, with backups, on disks that are 70 % full."""

import json
import os
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest

from tests.contract.drill.postgresql_rig import PATIENCE_S, wait_for_archive
from tests.contract.journey.deployment import PLACED, STOCK, Shop
from tests.contract.journey.test_journey import lose_the_primary, wait_until_idle
from tests.contract.supervisor.in_place_rig import in_place_rig, upgrade
from tests.contract.supervisor.rig import wait_until
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

BULK = """CREATE TABLE bulk (text text) WITH (autovacuum_enabled = off);
ALTER TABLE bulk ALTER text SET STORAGE PLAIN;
INSERT INTO bulk SELECT repeat(md5(n::text), 250) FROM generate_series(1, {} * 128) AS n"""


def with_small_disks(rig):
    for machine in rig.machines.values():
        machine.host.run("mount", "-t", "tmpfs", "-o", "size=2g,mode=755", "tmpfs", machine.disk)


def fill_disks(rig):
    """In the soak, the rows alone are larger than the free room."""
    with rig.connect() as sql:
        sql.execute(BULK.format(sized(quick=20, soak=650)))
    for machine in rig.running():
        disk = shutil.disk_usage(machine.data)
        with (machine.data.parent / "other-files").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, max(1, round(0.7 * disk.total) - disk.used))


def restore(rig, before_us):
    for machine in rig.machines.values():
        machine.kill()
        shutil.rmtree(machine.data)
        (machine.data.parent / "other-files").unlink(missing_ok=True)
    out, before = rig.directory / f"out-{before_us}", datetime.fromtimestamp(before_us / 1e6, UTC).isoformat()
    configs = " ".join(f"--config {machine.config}" for machine in rig.machines.values())
    options = f"{configs} --dir {out} --before {before} --stop-old-nodes"
    rig.cli(f"quorate backup restore {rig.directory}/backups {options}", timeout_s=PATIENCE_S)
    for machine in rig.machines.values():
        subprocess.run(["cp", "-r", out / f"node-{machine.node}", machine.data], check=True)
    shutil.rmtree(out)
    return rig.heal()[1].version


def assert_right_books(rig, shop, placed):
    with shop.worker():
        wait_until_idle(rig, shop)
    orders = shop.orders()
    assert placed - orders == set()
    assert shop.invoices() == dict.fromkeys(orders, 1)
    assert shop.column("SELECT stock FROM shop_product") == [STOCK - len(orders)]


def test_a_shop_on_full_disks_is_upgraded_loses_its_primary_and_is_restored_to_both_versions():
    def status():
        return json.loads(rig.access().ask(b"STATUS"))

    with in_place_rig(with_small_disks) as rig:
        shop = Shop(rig, "--locale C")
        shop.stock_up()
        shop.cure_the_race()
        fill_disks(rig)
        for machine in rig.running():
            machine.edit('repository = ""', f'repository = "{rig.directory}/backups"')
        rig.cli("quorate cluster reload")
        wait_until(lambda: "with PostgreSQL;" in status()["backups"], timeout_s=PATIENCE_S)
        assert "With --in-place, it needs no second copy" in rig.cli(f"quorate postgresql upgrade {rig.new}", status=1)

        with shop.worker(), shop.customers():
            shop.wait_for_orders()
            of_old, old_us = shop.answered(PLACED), wait_for_archive(status)
            began = time.monotonic()
            print(upgrade(rig))
            calls = shop.calls(began)
            print(f"{sum(call.has_failed for call in calls)} of {len(calls)} requests and tasks have failed")
            lose_the_primary(rig, shop)
            of_new, new_us = shop.answered(PLACED), wait_for_archive(status)
        assert_right_books(rig, shop, shop.answered(PLACED))

        for machine in rig.machines.values():
            machine.kill()
            machine.edit(f'repository = "{rig.directory}/backups"', 'repository = ""')
        for before_us, version, placed in ((new_us, rig.new, of_new), (old_us, rig.old, of_old)):
            assert restore(rig, before_us) == version
            assert_right_books(rig, shop, placed)
        assert of_new - shop.orders()
