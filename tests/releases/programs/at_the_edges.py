"""`python at_the_edges.py DIRECTORY` tries `quorate.django.db` with large values and statements, and an upgrade."""

import operator
import sys
from datetime import timedelta
from decimal import Decimal
from functools import reduce
from random import Random

import django
import pytest
from django.apps import AppConfig
from django.conf import settings
from django.core.management import call_command
from django.db import NotSupportedError, connection, connections, models
from django.db.models import Avg, Case, F, Subquery, Sum, When
from django.db.models.functions import Abs, Cast, Round

import quorate.sql


class Shop(AppConfig):
    name = "__main__"
    label = "shop"
    path = sys.argv[1]


URL = f"quorate:///app?directory={sys.argv[1]}"
settings.configure(
    DATABASES={
        "default": {"ENGINE": "quorate.django.db", "NAME": URL},
        "new": {"ENGINE": "quorate.django", "NAME": URL},
    },
    INSTALLED_APPS=["__main__.Shop", "quorate.django"],
)
django.setup()


class Entry(models.Model):
    amount = models.DecimalField(max_digits=15, decimal_places=2, null=True)
    wide = models.DecimalField(max_digits=30, decimal_places=8, null=True)
    wait = models.DurationField(null=True)

    class Meta:
        indexes = (models.Index(F("amount") - F("wide"), name="by_difference"),)
        constraints = (models.CheckConstraint(condition=models.Q(amount__lt=F("amount") + 1), name="grows"),)


entries = Entry.objects


def only(**values):
    entries.all().delete()
    return entries.create(**values)


def value_of(node):
    return entries.values_list(node, flat=True).get()


def check_sums_that_cancel():
    random = Random(0)
    units = [Decimal(random.randrange(4 * 10**14)) for _ in range(1_000)]
    units += [-(one + other) for one, other in zip(units[::2], units[1::2], strict=True)] + [Decimal(7)]
    entries.bulk_create(Entry(amount=one.scaleb(-2), wide=one.scaleb(-8)) for one in units)
    some = Case(When(id__gt=0, then="amount"), default=Decimal(0))
    found = entries.aggregate(a=Sum("amount"), b=Sum("amount", distinct=True), c=Sum(some), d=Sum("wide") * 10**6)
    assert found == dict.fromkeys("abcd", Decimal("0.07")), found


def check_large_and_small_values():
    only(amount=Decimal("9999999999999.99"), wide=2**62 + 1)
    assert value_of(F("amount") - Decimal("9999999999999.98")) == Decimal("0.01")
    assert value_of(F("amount") * Decimal("1e-40")) == Decimal("9999999999999.99e-40")
    assert value_of(Round(F("wide") + 2) - 1) == 2**62 + 2
    assert value_of(Cast(F("amount") + Decimal("0.01"), models.TextField())) == "10000000000000"
    assert entries.aggregate(sum=Sum("wide")) == {"sum": 2**62 + 1}
    entries.create(wide=2**62 + 1)
    assert entries.aggregate(mean=Avg("wide"))["mean"] == pytest.approx(2**62, rel=Decimal("1e-14"))


def check_large_statements():
    only(amount=Decimal("0.1"))
    assert value_of(reduce(operator.add, [F("amount")] * 80)) == 8
    assert value_of(reduce(lambda node, _: Abs(Round(node / 3 * 3 + 1, 2)), range(12), F("amount"))) == Decimal("12.1")
    assert value_of(Case(When(id__in=range(20_000), then="amount")) * 3) == Decimal("0.3")
    assert value_of(Round(Subquery(entries.none().values("amount")))) is None


def check_what_releases_have_stored():
    only(amount=Decimal("100.1"))
    connection.cursor().execute("UPDATE shop_entry SET amount = amount - 100")
    assert str(entries.aggregate(sum=Sum("amount"))["sum"]) == "0.10"
    connection.cursor().execute("CREATE VIEW totals AS SELECT quorate_decimal_sum(quorate_decimal('*', 0.1, 3))")
    assert quorate.sql.open(connection.location.url).execute("SELECT * FROM totals").fetchall() == [(0.3,)]


def check_view_through_the_new_engine():
    only(amount=Decimal("0.1"))
    query = entries.values("wait").annotate(total=Sum(F("amount") * 3)).query
    with connection.schema_editor() as editor:
        editor.execute(f"CREATE VIEW report AS {query}")
    found = connections["new"].cursor().execute("SELECT total FROM report").fetchall()
    assert [str(total) for (total,) in found] == ["0.3"], found
    connection.cursor().execute("DROP VIEW report")


def check_upgrade():
    only(amount=Decimal("1.1"), wide=Decimal("10.5"), wait=timedelta(seconds=5))
    assert entries.using("new").update(amount=F("amount") * 1) == 1
    call_command("quorate_upgrade", database="new")
    short = entries.filter(wait__lt=timedelta(seconds=1))
    for call in (lambda: short.update(amount=0), short.delete, short.count, entries.get):
        with pytest.raises(NotSupportedError, match=r'shop_entry.wait .* "ENGINE": "quorate.django.postgresql"'):
            call()
    entries.filter(wide__gt=9).update(wide=F("wide") + F("amount"))
    assert value_of("wide") == entries.using("new").get().wide == Decimal("11.6")
    assert entries.aggregate(sum=Sum("wide")) == {"sum": Decimal("11.6")}


with connection.schema_editor() as editor:
    editor.create_model(Entry)
check_sums_that_cancel()
check_large_and_small_values()
check_large_statements()
check_what_releases_have_stored()
check_view_through_the_new_engine()
check_upgrade()
print("finished")
