"""Projects that come to the embedded tables, from PostgreSQL or from the engine `quorate.django.db` of 0.6.0."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.contract.test_django import Project
from tests.releases.trees import environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

FILL = """if True:
    from django.core.management import call_command
    from django.conf import settings
    call_command("makemigrations", "shop", verbosity=0)
    call_command("migrate", verbosity=0)
    at = "2024-07-01 12:00:00.000005" + "+02:00" * settings.USE_TZ
    Order.objects.create(customer=Customer.objects.create(), name="Émile", seat=1, data={"b": [1], "a": None}, at=at)
    Order.objects.create(name="émile", at=at)
    print(Order.objects.values_list().first())"""
UPGRADE = """if True:
    from unittest import TestCase
    from django.core.management import CommandError, call_command
    from django.db import IntegrityError, connection
    orders, test = Order.objects, TestCase()
    print(orders.filter(data__contains={"b": [1]}, at__hour=12, name__iexact="ÉMILE").values_list().get())
    before = connection._database._catalog().entries
    test.assertRaisesRegex(CommandError, "one_name", call_command, "quorate_upgrade")
    assert connection._database._catalog().entries == before
    orders.filter(name="émile").delete()
    call_command("quorate_upgrade")
    call_command("quorate_upgrade")
    print(orders.filter(at__hour=12, customer__order__seat=1).values_list().get())
    for values in ({"name": "émile"}, {"name": "b", "seat": 1}, {"name": "c", "price": -1}):
        test.assertRaises(IntegrityError, orders.create, **values)
    assert orders.get(id=orders.create(name="eÄ").id).folded == "ä"
    print(orders.get(id=orders.create(name="d", price="123456789012345678.91").id).price)"""
LARGE = """if True:
    from django.db.models import Q
    import uuid
    customers = Customer.objects.bulk_create([Customer(uuid.UUID(int=n)) for n in range(10_000)])
    Order.objects.bulk_create([Order(customer=one, name=n, seat=n) for n, one in enumerate(customers)])
    print(Order.objects.filter(id__in=range(100_000)).update(price=1))
    print(Order.objects.filter(Q(*[Q(name=n, seat=n) for n in range(10_000)], _connector="OR")).count())
    print(Order.objects.filter(Q(*[Q(seat__gt=n + 3) for n in range(10_000)], _connector="OR"), seat__lt=9).count())
    print(len({one.customer for one in Order.objects.prefetch_related("customer")}))"""


@pytest.fixture
def project(tmp_path):
    directory = shutil.copytree(Path(__file__).with_name("django_moving"), tmp_path / "project")
    return Project(directory, "settings", f"quorate:///app?directory={tmp_path}/data", tmp_path)


@pytest.mark.parametrize(
    "variables",
    [
        {},
        pytest.param({"LOCAL_TIMES": "1"}, marks=pytest.mark.long),
        pytest.param({"DATABASE_ZONE": "Asia/Tokyo"}, marks=pytest.mark.long),
    ],
)
def test_old_tables_work_and_one_command_upgrades_them(project, variables):
    today = project.environment | variables
    project.environment = today | environment_of(source_tree("f1fe693")) | {"PROBE_ENGINE": "quorate.django.db"}
    row = project.shell(FILL).replace("'b': [1], 'a': None", "'a': None, 'b': [1]")
    project.environment = today

    before, first, second, after, price = project.shell(UPGRADE).splitlines()

    assert (before, after, price) == (row, row, "123456789012345678.91")
    assert ("shop_order" in first, second) == (True, "All tables are up to date.")


def test_check_lists_what_is_not_supported(project):
    found = re.findall(r".*\(quorate\..*", project.run("check", "--database=default", status=1))

    expected = [
        "Guest.*sv-x-icu",
        "days.*daterange",
        "extras.*daterange",
        "py:16.*money",
        "0001.*stored",
        "0001.*postgis",
    ]
    assert len(found) == len(expected), found
    assert all(map(re.search, expected, found)), found


@pytest.mark.long
def test_simultaneous_commands_apply_each_migration_once(project):
    with ThreadPoolExecutor(4) as pool:
        outputs = list(pool.map(project.run, ["migrate"] * 4))

    assert sorted("No migrations to apply" in one for one in outputs) == [False, True, True, True]


@pytest.mark.long
def test_large_filters_work(project):
    project.run("migrate", "--run-syncdb")

    assert project.shell(LARGE).split() == ["10000", "10000", "5", "10000"]
