"""A cluster loses each of its machines in turn, and then all at once. The shop's settings never change.

The commands are those of docs/operations/machines.md. The needs are those of `test_deploy.py`.
"""

import contextlib
import re
import tempfile
import time
from pathlib import Path

import pytest

from tests.acceptance.deploy.machines import Machine, image_in
from tests.acceptance.deploy.shell import Operator, bucket
from tests.acceptance.deploy.shop import Shop, printed_settings
from tests.contract.supervisor.names import own_names
from tests.contract.supervisor.network import host_of, own_network
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.real]

NAME = "db.test"


class Site:
    def __init__(self, stack, directory, image):
        self.stack, self.directory, self.image, self.machines = stack, directory, image, {}
        stack.enter_context(own_network())
        self.names = stack.enter_context(own_names())
        stack.enter_context(bucket(directory))
        self.operator = Operator(directory)

    def rent(self, *numbers):
        key = (self.directory / "key.pub").read_text()
        for number in numbers:
            self.machines[number] = Machine(number, self.image, self.directory, key, has_name_server=True)
        for number in numbers:
            wait_until(lambda number=number: "up\n" in self.operator.on(number, "echo up", status=None), timeout_s=120)

    def lose(self, *numbers):
        for number in numbers:
            self.machines[number].host.unplug()
        for number in numbers:
            self.machines.pop(number).close()

    def deploy(self, options="", status=0):
        hosts = ",".join(f"db{number}" for number in self.machines)
        return self.operator.run(f"{self.operator.deploy} --hosts {hosts} {options}", status)

    def close(self):
        for number in self.machines:
            self.operator.on(number, "journalctl -u 'quorate-node@*' -n 40 -o cat --no-pager", status=None)
        self.lose(*self.machines)


@pytest.fixture(scope="module")
def site():
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-machines-")))
        site = Site(stack, directory, image_in(directory))
        stack.callback(site.close)
        site.rent(1, 2, 3)
        options = f"--run-postgresql --dns-name {NAME} --backups s3://acme/quorate --copy-s3-keys"
        site.operator.run(f"quorate init cluster --hosts db1,db2,db3 {options}")
        yield site


def test_the_first_deployment_prints_the_record_and_the_settings_have_only_the_name(site):
    assert f"{NAME}. 60 IN A {host_of(2)}" in site.deploy(status=1)
    site.names.records[NAME] = [1, 2, 3]
    assert "restore tested at" in site.deploy()

    settings = printed_settings(site.operator)

    assert f"@{NAME}/shop?" in settings["SHOP_POSTGRESQL"]
    assert settings["SHOP_CLUSTER"] == f"quorate://{NAME}:6380/shop"
    site.shop = Shop(site.stack, settings)
    site.shop.order("first")
    site.shop.check()
    assert "still serves" in site.deploy("--restore", status=1)


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_one_command_replaces_a_dead_machine(site, lost):
    site.lose(lost)
    site.shop.order(f"without-{lost}")
    site.rent(lost + 3)
    if lost == 1:
        assert f"{NAME} lacks db4 and has {host_of(1)}, which is not a member" in site.deploy(status=1)
    site.names.records[NAME] = list(site.machines)

    assert "The cluster is ready" in site.deploy()

    site.shop.order(f"with-{lost + 3}")
    site.shop.check()
    site.operator.run(". cluster/env; quorate postgresql status")


def test_one_command_restores_to_new_machines_and_can_be_repeated(site):
    operator, ordered_at = site.operator, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))

    def is_archived():
        site.shop.order("late")
        site.shop.orders.pop()
        spans = re.search(
            r"PostgreSQL: restorable from \S+ to (\S{19})", operator.run(". cluster/env; quorate status", None)
        )
        return spans and spans[1] > ordered_at

    wait_until(is_archived, timeout_s=180, interval_s=2)
    lost = ", ".join(f"{number} (db{number}:6380)" for number in site.machines)
    site.lose(*site.machines)
    site.rent(7, 8, 9)
    site.names.records[NAME] = [7, 8, 9]
    # The disk of one host is too small for its copy.
    operator.on(9, "mkdir /var/lib/quorate; mount -t tmpfs -o size=4g,nr_inodes=200 tmpfs /var/lib/quorate")
    assert "No space left on device" in site.deploy("--restore", status=1)
    assert "a restore has begun" in operator.run(operator.deploy, status=1)
    operator.on(9, "mount -o remount,nr_inodes=100000 /var/lib/quorate")

    printed = site.deploy("--restore")

    assert "has been fetched already" in printed
    assert f"the old nodes {lost}" in printed
    assert "restore tested at" in printed
    assert operator.on(7, "ls /var/lib/quorate | grep -c restored", status=1) == "0\n"
    site.shop.order("restored")
    site.shop.check()
    assert "still serves" in site.deploy("--restore", status=1)


def test_emptied_machines_found_no_cluster_and_the_named_command_restores_it(site):
    operator = site.operator
    for number in site.machines:
        operator.on(number, "systemctl stop 'quorate-node@*'")
    assert "has the data of node" in operator.run(f"{operator.deploy} --restore", status=1)
    for number in site.machines:
        operator.on(number, "rm -rf /var/lib/quorate/*")
    assert "quorate deploy cluster --restore" in operator.run(operator.deploy, status=1)

    operator.run(f"{operator.deploy} --restore")

    site.shop.orders.remove("restored")  # the archive may not have got it
    site.shop.order("again")
    site.shop.check()
