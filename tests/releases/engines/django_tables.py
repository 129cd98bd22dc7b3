"""Tables with every kind of field: `python django_tables.py STEP DIRECTORY ENGINE TIMES`.

In the step `write`, a release fills them through one of its engines, and saves what it reads. In the step `verify`,
today's engine must read the same, before and after `quorate_upgrade`.
"""

import io
import json
import pickle
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from unittest import TestCase
from uuid import UUID

import django
from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import ValidationError
from django.core.management import CommandError, call_command
from django.db import connections, models
from django.db.models import F

import quorate.sql
from quorate.django import client

STEP, DIRECTORY, ENGINE, TIMES = sys.argv[1:]
HAS_SQLITE_TYPES = ENGINE == "quorate.django.db"
SAVED = Path(DIRECTORY, "read.pickle")
URL = f"quorate:///app?directory={DIRECTORY}/data"
DATABASE = {"ENGINE": ENGINE if STEP == "write" else "quorate.django.postgresql", "NAME": URL}
if TIMES == "zoned":
    DATABASE["TIME_ZONE"] = "Europe/Berlin"


class Shop(AppConfig):
    name = "__main__"
    label = "shop"
    path = DIRECTORY


settings.configure(
    DATABASES={"default": DATABASE},
    INSTALLED_APPS=["__main__.Shop", "quorate.django"],
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    USE_TZ=TIMES != "naive",
    TIME_ZONE="Europe/Berlin",
)
django.setup()


class Thing(models.Model):
    amount = models.DecimalField(max_digits=9, decimal_places=2, null=True)
    wide = models.DecimalField(max_digits=30, decimal_places=3, null=True)
    whole = models.DecimalField(max_digits=9, decimal_places=0, null=True)
    count = models.IntegerField(null=True)
    big = models.BigIntegerField(null=True)
    ratio = models.FloatField(null=True)
    flag = models.BooleanField(null=True)
    code = models.CharField(max_length=4, null=True)
    body = models.TextField(null=True)
    data = models.BinaryField(null=True)
    day = models.DateField(null=True)
    at = models.DateTimeField(null=True)
    clock = models.TimeField(null=True)
    span = models.DurationField(null=True)
    token = models.UUIDField(null=True)
    address = models.GenericIPAddressField(null=True)
    document = models.JSONField(null=True)
    name = models.TextField(null=True)
    price = models.DecimalField(max_digits=5, decimal_places=2, null=True)

    class Meta:
        constraints = (
            models.UniqueConstraint(models.functions.Lower("name").desc(), name="one_name"),
            models.CheckConstraint(condition=models.Q(price__gt=0), name="is_priced"),
        )


class Visit(models.Model):
    page = models.TextField()
    key = models.GeneratedField(
        expression=models.functions.Lower("page"), output_field=models.TextField(), db_persist=True
    )


def values():
    draw = random.Random(1)
    amounts = [Decimal(draw.randrange(-(10**6), 10**6) * 5).scaleb(-draw.randrange(5)) for _ in range(200)]
    moments = ["2024-01-01 00:00", "2024-06-01 10:00:00.5", "2024-10-27 00:30", "2024-10-27 02:30"]
    return {
        **dict.fromkeys(("amount", "wide", "whole"), amounts),
        "count": [0, -(2**31)],
        "big": [2**63 - 1],
        "ratio": [0.1 + 0.2, 1e300, 5e-324, 3.0, float("inf")],
        "flag": [True, False],
        "code": ["", "007", "é  ", "1e5"],
        "body": ["a\r\nb", "😀"],
        "data": [b"", b"\0\xff"],
        "day": [date.min, date.max],
        "at": [datetime.fromisoformat(one).replace(tzinfo=UTC if settings.USE_TZ else None) for one in moments],
        "clock": [time.min, time.max, time(1, 2, 3, 500_000)],
        "span": [timedelta(microseconds=-1), timedelta(400, 5)],
        "token": [UUID(int=0), UUID("12345678123456781234567812345e10")],
        "address": ["10.0.0.1", "::ffff:1.2.3.4", "2001:db8::1"],
        "document": [{"colour": "é😀", "size": [1.0, 1e-7]}, {"mass": 6.02e23}, 0.1 + 0.2, 10**30, "1", [], True],
    }


def read():
    """Python calls no time equal to one in another zone if its clock shows it twice, so these are compared in UTC."""
    rows = list(Thing.objects.order_by("id").values())
    for row in rows:
        if row["at"] and settings.USE_TZ:
            row["at"] = row["at"].astimezone(UTC)
    return rows


def assert_reads(expected):
    for found, row in zip(read(), expected, strict=True):
        assert found == row, (found, row)


def upgrade(**options):
    call_command("quorate_upgrade", stdout=io.StringIO(), **options)


def write():
    with connections["default"].schema_editor() as editor:
        editor.create_model(Thing)
        editor.create_model(Visit)
    Thing.objects.bulk_create(Thing(**{name: one}) for name, some in values().items() for one in some)
    Thing.objects.filter(id=Thing.objects.create(span=timedelta(seconds=2)).id).update(span=F("span") / 3)
    Thing.objects.create(body="a\0b" if HAS_SQLITE_TYPES else "ab", name="É")
    SAVED.write_bytes(pickle.dumps(read()))


def open_untyped():
    """Return a connection that stores what it is given, as `quorate.django.db` did."""
    return closing(quorate.sql.open(client(), "app", autocommit=True))


def add_untyped(name, value):
    with open_untyped() as sql:
        return sql.execute(f"INSERT INTO shop_thing ({name}) VALUES (?)", [value]).lastrowid


def check_that_old_and_new_rows_are_found(*, but=()):
    """Decimals are left out, because their fields have rounded them."""
    for name, some in values().items():
        for value in (one for one in some if not isinstance(one, Decimal) and one not in but):
            old_ids = list(Thing.objects.filter(**{name: value}).values_list("id", flat=True))
            assert old_ids, (name, value)
            row = Thing.objects.create(**{name: value})
            Thing.objects.get(id=row.id).save()
            Thing.objects.bulk_update([row], [name])
            assert {one.id for one in Thing.objects.filter(**{name: value})} == {*old_ids, row.id}, (name, value)
            row.delete()


def check_that_odd_rows_are_read_and_named():
    """Each case has a field, what the old engine stored in it, and what that engine read."""
    odd = [
        ("count", 1.5, 1.5),
        ("count", 2**40, 2**40),
        ("code", "abcd  ", "abcd  "),
        ("address", "unknown", "unknown"),
    ]
    odd += [("document", json.dumps(one), one) for one in ({"colour": "a\0"}, {"colour": "\ud83d"})]
    odd += [("name", "é", "é"), ("price", "0.001", Decimal("0.00"))]
    if TIMES == "naive":
        odd.append(("at", "2024-03-31 02:30:00", datetime.fromisoformat("2024-03-31 02:30")))
    for name, stored, value in odd:
        number = add_untyped(name, stored)
        assert read()[-1][name] == value, (name, read()[-1])
        assert Thing.objects.filter(document__colour="é😀").count() == 1
        with TestCase().assertRaisesRegex(CommandError, f'"shop_thing".*"id" = {number}, column "{name}"'):
            upgrade()
        Thing.objects.filter(id=number).delete()


def check_that_large_integers_are_found():
    """The old engine allowed 64 bits in any field. Today's validators do not."""
    number = add_untyped("count", 2**40)
    for lookup in ({"count": 2**40}, {"count__gt": 2**39}, {"count__gte": 2**40}, {"count__in": [2**40]}):
        assert [thing.id for thing in Thing.objects.filter(**lookup)] == [number], lookup
    assert not Thing.objects.filter(id=number, count__lt=2**39).exists()
    assert not Thing.objects.filter(count=2**70).exists()
    with TestCase().assertRaises(ValidationError):
        Thing._meta.get_field("count").run_validators(2**40)
    assert Thing.objects.filter(count=2**40).update(name="large") == 1
    assert Thing.objects.filter(count=2**40).delete()[0] == 1


def upgrade_beside_a_writer():
    def add_visits():
        count = 0
        with open_untyped() as sql:
            while not is_done.is_set():
                sql.execute("INSERT INTO shop_visit (page) VALUES ('home')")
                has_written.set()
                count += 1
        return count

    is_done = threading.Event()
    has_written = threading.Event()
    Visit.objects.create(page="É")
    with TestCase().assertRaisesRegex(CommandError, '"id" = 1, column "key" is generated.*--recompute'):
        upgrade()
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(add_visits)
        try:
            assert has_written.wait(60)
            upgrade(recompute=True)
        finally:
            is_done.set()
    assert Visit.objects.filter(key__in=["home", "é"]).count() == written.result() + 1


def verify():
    expected = pickle.loads(SAVED.read_bytes())
    assert_reads(expected)
    # Such a table has local times without an offset, and Berlin's clocks showed this one twice.
    has_local_times = HAS_SQLITE_TYPES and TIMES == "zoned"
    check_that_old_and_new_rows_are_found(but=[datetime(2024, 10, 27, 0, 30, tzinfo=UTC)] if has_local_times else [])
    assert connections["default"].introspection.describe("shop_thing").is_typed != HAS_SQLITE_TYPES
    if HAS_SQLITE_TYPES:
        check_that_large_integers_are_found()
        check_that_odd_rows_are_read_and_named()
        upgrade_beside_a_writer()
    else:
        upgrade()
    assert connections["default"].introspection.describe("shop_thing").is_typed
    assert_reads(expected)
    check_that_old_and_new_rows_are_found()
    print(len(expected), "rows")


{"write": write, "verify": verify}[STEP]()
