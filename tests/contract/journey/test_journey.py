"""One Django shop with Celery takes all three steps, on three machines with TLS and encrypted backups.

Each step has its own tests. This one finds what fails only when they are used together.
"""

import json
import shutil
import subprocess
import time

import pytest

import quorate.sync
from tests.contract.drill.postgresql_rig import PATIENCE_S, wait_for_archive
from tests.contract.journey.deployment import DECLINED, PLACED, STOCK, Shop, start_cluster, wait_for_tested_backup
from tests.contract.supervisor.rig import new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

SEARCH = "pytest shop/suite.py --find-races --races-budget=inf"


def find_and_cure_the_race(shop):
    """Customers buy at the same time, so the stock at the end shows whether the cure works."""
    assert "race POST /buy/<int:product_id> -> shop_product" in shop.run(SEARCH, status=1)
    shop.cure_the_race()


def lose_a_worker_within_a_task(shop):
    with shop.worker():
        shop.wait_for_orders()
        shop.wait_for_invoices()
        (shop.folder / "hold").touch()
        wait_until((shop.folder / "held").exists)
    (shop.folder / "hold").unlink()


def switch_over_without_a_failed_request(rig, shop):
    former, _info = rig.heal()
    began = time.monotonic()
    rig.cli("quorate postgresql switchover")
    shop.wait_for_orders()
    assert rig.serving()[0] is not former
    assert [call for call in shop.calls(began) if call.has_failed] == []


def lose_the_primary(rig, shop):
    rig.heal()
    lost = json.loads(rig.cli("quorate postgresql status --json"))["primary"]
    rig.machines[lost].kill()
    shop.wait_for_orders()
    shop.wait_for_invoices()
    status = json.loads(rig.cli("quorate postgresql status --json"))
    assert status["primary"] != lost
    assert [node["node"] for node in status["nodes"] if node["state"] == "no answer"] == [lost]


def restore_to_empty_machines(rig):
    for machine in rig.machines.values():
        shutil.rmtree(machine.data)
        machine.edit(f"{rig.directory}/backups", f"{rig.directory}/later-backups")
    configs = " ".join(f"--config {machine.config}" for machine in rig.machines.values())
    options = f"{configs} --dir {rig.directory}/out --stop-old-nodes"
    rig.cli(f"quorate backup restore {rig.directory}/backups {options}", timeout_s=PATIENCE_S)
    for machine in rig.machines.values():
        subprocess.run(["cp", "-r", rig.directory / f"out/node-{machine.node}", machine.data], check=True)
    rig.heal()


def wait_until_idle(rig, shop):
    access = rig.access()
    with quorate.sync.connect(f"quorate://{access.at}", timeout=PATIENCE_S, **access.login) as db:
        queue = db.queue("shop:celery:celery")
        wait_until(lambda: shop.orders() <= shop.invoices().keys(), "an invoice for each order", PATIENCE_S)
        wait_until(lambda: not any(queue.counts()[:4]), "no job and no dead letter", PATIENCE_S)
        assert queue.counts().done > 0


@pytest.mark.promise("If and only if", "Rows once", "No acknowledged commit is lost")
@pytest.mark.promise("A restore from the cluster's backups ends at one moment")
def test_a_shop_is_searched_loses_a_worker_and_the_primary_and_is_restored_with_right_books():
    def status():
        return json.loads(rig.access().ask(b"STATUS"))

    with new_rig(3) as rig:
        start_cluster(rig)
        shop = Shop(rig)
        shop.stock_up()
        find_and_cure_the_race(shop)
        wait_for_tested_backup(rig)

        with shop.customers():
            lose_a_worker_within_a_task(shop)
            with shop.worker():
                switch_over_without_a_failed_request(rig, shop)
                lose_the_primary(rig, shop)
            shop.wait_for_orders()  # their tasks wait in the backup
            restorable = shop.answered(PLACED)
            wait_for_archive(status)
            for machine in rig.running():
                machine.kill()

        restore_to_empty_machines(rig)
        assert 0 < len(shop.invoices()) < len(shop.orders())
        declined = shop.answered(DECLINED)
        shop.answers.clear()  # the last orders may be after the restorable time
        with shop.worker():
            with shop.customers():
                shop.wait_for_orders()
            wait_until_idle(rig, shop)

        orders = shop.orders()
        assert (restorable | shop.answered(PLACED)) - orders == set()
        assert declined
        assert (declined | shop.answered(DECLINED)) & orders == set()
        assert shop.invoices() == dict.fromkeys(orders, 1)
        assert shop.column("SELECT stock FROM shop_product") == [STOCK - len(orders)]
