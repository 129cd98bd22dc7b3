"""A program that fills a table through `quorate.django.db`, and one that then switches to `quorate.django`.

The arguments are a step, a directory, and the kind of times. An earlier release can run the step `fill`.
"""

import io
import pickle
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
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

STEP, DIRECTORY, TIMES = sys.argv[1:]
SAVED = Path(DIRECTORY, "read.pickle")
OLD = {"ENGINE": "quorate.django.db", "NAME": f"quorate:///app?directory={DIRECTORY}/data"}
if TIMES == "zoned":
    OLD["TIME_ZONE"] = "Europe/Berlin"


class Shop(AppConfig):
    name = "__main__"
    label = "shop"
    path = DIRECTORY


settings.configure(
    DATABASES={"default": OLD if STEP == "fill" else OLD | {"ENGINE": "quorate.django"}, "old": OLD},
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


def read(alias="default"):
    """Python calls no time equal to one in another zone if its clock shows it twice, so these are compared in UTC."""
    rows = list(Thing.objects.using(alias).order_by("id").values())
    for row in rows:
        if row["at"] and settings.USE_TZ:
            row["at"] = row["at"].astimezone(UTC)
    return rows


def assert_reads(expected):
    for found, row in zip(read(), expected, strict=True):
        assert found == row, (found, row)


def upgrade(**options):
    call_command("quorate_upgrade", stdout=io.StringIO(), **options)


def fill():
    with connections["default"].schema_editor() as editor:
        editor.create_model(Thing)
        editor.create_model(Visit)
    Thing.objects.bulk_create(Thing(**{name: one}) for name, some in values().items() for one in some)
    Thing.objects.filter(id=Thing.objects.create(span=timedelta(seconds=2)).id).update(span=F("span") / 3)
    Thing.objects.create(body="a\0b", name="É")
    SAVED.write_bytes(pickle.dumps(read()))


def check_that_the_old_engine_finds_new_rows():
    for name, some in values().items():
        for value in [Decimal(12)] if isinstance(some[0], Decimal) else some:
            row = Thing.objects.create(**{name: value})
            found = Thing.objects.using("old").filter(id=row.id, **{name: value})
            assert found.exists(), ("create", value)
            Thing.objects.get(id=row.id).save()
            assert found.exists(), ("save", value)
            found.update(**{name: None})
            Thing.objects.bulk_update([row], [name])
            assert found.exists(), ("bulk_update", value)
            row.delete()


def check_that_odd_rows_are_read_and_named():
    odd = [("count", F("id") + 0.5), ("count", 2**40), ("code", "abcd  "), ("address", "unknown")]
    odd += [("document", {"colour": "a\0"}), ("document", {"colour": "\ud83d"})]
    odd += [("name", "é"), ("price", Decimal("0.001"))]
    if TIMES == "naive":
        odd.append(("at", datetime.fromisoformat("2024-03-31 02:30")))
    for name, value in odd:
        number = Thing.objects.create().id
        Thing.objects.using("old").filter(id=number).update(**{name: value})
        assert_reads(read("old"))
        assert Thing.objects.filter(document__colour="é😀").count() == 1
        with TestCase().assertRaisesRegex(CommandError, f'"shop_thing".*"id" = {number}, column "{name}"'):
            upgrade()
        Thing.objects.filter(id=number).delete()


def check_that_large_integers_are_found():
    """The old engine allows 64 bits in any field. The validators of the new one do not."""
    number = Thing.objects.using("old").create(count=2**40).id
    for lookup in ({"count": 2**40}, {"count__gt": 2**39}, {"count__gte": 2**40}, {"count__in": [2**40]}):
        assert [thing.id for thing in Thing.objects.filter(**lookup)] == [number], lookup
    assert not Thing.objects.filter(id=number, count__lt=2**39).exists()
    assert not Thing.objects.filter(count=2**70).exists()
    with TestCase().assertRaises(ValidationError):
        Thing._meta.get_field("count").run_validators(2**40)
    assert Thing.objects.filter(count=2**40).update(name="large") == 1
    assert Thing.objects.filter(count=2**40).delete()[0] == 1


def upgrade_beside_an_old_writer():
    def write():
        count = 0
        while not is_done.is_set():
            Visit.objects.using("old").create(page="home")
            has_written.set()
            count += 1
        connections.close_all()
        return count

    is_done = threading.Event()
    has_written = threading.Event()
    Visit.objects.create(page="É")
    with TestCase().assertRaisesRegex(CommandError, '"id" = 1, column "key" is generated.*--recompute'):
        upgrade()
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(write)
        try:
            assert has_written.wait(60)
            upgrade(recompute=True)
        finally:
            is_done.set()
    assert Visit.objects.filter(key__in=["home", "é"]).count() == written.result() + 1


def switch():
    expected = pickle.loads(SAVED.read_bytes())
    assert_reads(expected)
    check_that_the_old_engine_finds_new_rows()
    check_that_large_integers_are_found()
    check_that_odd_rows_are_read_and_named()
    upgrade_beside_an_old_writer()
    assert connections["default"].introspection.describe("shop_thing").is_typed
    assert_reads(expected)


{"fill": fill, "switch": switch}[STEP]()
