"""Views that 0.3.0 has made of queries with decimals: `python views.py STEP DIRECTORY`.

Its engines wrote the functions `quorate_decimal`, `quorate_decimal_sum` and `quorate_decimal_avg` into such queries.
"""

import io
import re
import sys
from contextlib import closing
from decimal import Decimal

import django
import sqlalchemy as sa
from django.apps import AppConfig
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models
from django.db.models import Avg, F, Sum

import quorate.sql
from quorate.django import client

STEP, DIRECTORY = sys.argv[1:]
URL = f"quorate:///app?directory={DIRECTORY}/data"
# In floats, the results would be 0.9000000000000001 and 0.15000000000000002.
REPORT = [("tea", "0.9", "0.15")]


class Shop(AppConfig):
    name = "__main__"
    label = "shop"
    path = DIRECTORY


settings.configure(
    DATABASES={
        "default": {"ENGINE": "quorate.django.db" if STEP == "write" else "quorate.django.postgresql", "NAME": URL}
    },
    INSTALLED_APPS=["__main__.Shop", "quorate.django"],
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
)
django.setup()


class Sale(models.Model):
    item = models.TextField()
    amount = models.DecimalField(max_digits=9, decimal_places=2)


def write():
    query = Sale.objects.values("item").annotate(total=Sum(F("amount") * 3), mean=Avg("amount")).query
    with connection.schema_editor() as editor:
        editor.create_model(Sale)
        editor.execute(f"CREATE VIEW report AS {query}")
    Sale.objects.bulk_create(Sale(item="tea", amount=Decimal(text)) for text in ("0.10", "0.20"))


def check_report():
    query = "SELECT item, total, mean FROM report"
    engine = sa.create_engine("postgresql+quorate:///app", connect_args={"source": client()}, poolclass=sa.NullPool)
    with (
        connection.cursor() as cursor,
        engine.connect() as alchemy,
        closing(quorate.sql.open(client(), "app")) as plain,
    ):
        for result in (cursor.execute(query), alchemy.exec_driver_sql(query), plain.execute(query)):
            found = [tuple(map(str, row)) for row in result.fetchall()]
            assert found == REPORT, found
    assert [str(sale.amount) for sale in Sale.objects.order_by("id")] == ["0.10", "0.20"]


def verify():
    with closing(quorate.sql.open(client(), "app")) as plain:
        [(definition,)] = plain.execute("SELECT sql FROM sqlite_schema WHERE name = 'report'").fetchall()
    check_report()
    call_command("quorate_upgrade", stdout=io.StringIO())
    assert any(column.is_typed for column in connection.introspection.describe("shop_sale").columns)
    check_report()
    print(*sorted(set(re.findall(r"quorate_decimal\w*", definition))))


{"write": write, "verify": verify}[STEP]()
