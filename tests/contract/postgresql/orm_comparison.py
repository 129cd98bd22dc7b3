"""Runs generated programs of the ORM on both databases: QUORATE_URL POSTGRESQL_URL SEED COUNT. It prints differences."""

import datetime as dt
import random
import re
import sys
from decimal import Decimal

import django
from django.conf import settings
from django.contrib.postgres import aggregates, fields, indexes, search
from django.core.exceptions import FieldError
from django.db import DataError, Error, IntegrityError, connections, models, transaction
from django.db.models import functions
from django.db.models.fields.json import KT
from psycopg.conninfo import conninfo_to_dict

from tests.contract.postgresql.orm_programs import FIELDS, VALUES, expand

# With these, the plan decides whether an expression that fails is computed at all.
MAY_SKIP = re.compile(r"filter|exclude|Q\(|Coalesce|bulk_update").search


def database_at(url):
    if not url.startswith("postgresql:"):
        return {"ENGINE": "quorate.django.postgresql", "NAME": url}
    options = {key.upper().removeprefix("DB"): value for key, value in conninfo_to_dict(url).items()}
    return {"ENGINE": "django.db.backends.postgresql", **options}


def set_up(url, peer_url):
    databases = {"default": database_at(url), "peer": database_at(peer_url)}
    settings.configure(DATABASES=databases, INSTALLED_APPS=["django.contrib.postgres"], TIME_ZONE="Europe/Berlin")
    django.setup()
    models.Field.register_lookup(functions.Lower)

    class Shelf(models.Model):
        label = models.TextField()

        class Meta:
            app_label = "shop"

    class Item(models.Model):
        shelf = models.ForeignKey(Shelf, models.CASCADE, null=True)
        small, count, big = (
            models.SmallIntegerField(null=True),
            models.IntegerField(default=1),
            models.BigIntegerField(null=True),
        )
        price = models.DecimalField(max_digits=7, decimal_places=2, null=True, db_index=True)
        rate = models.DecimalField(max_digits=30, decimal_places=12, null=True, db_index=True)
        name, body = models.CharField(max_length=8, null=True, db_index=True), models.TextField(default="")
        weight, sold = models.FloatField(null=True), models.BooleanField(null=True)
        made, due = models.DateTimeField(null=True, db_index=True), models.DateField(null=True)
        span, data = models.DurationField(null=True, db_index=True), models.JSONField(null=True)
        tags = fields.ArrayField(models.CharField(max_length=4), null=True)

        class Meta:
            app_label = "shop"
            indexes = (
                models.Index(functions.Upper("name"), name="by_upper"),
                indexes.GinIndex(fields=["tags", "data"], name="by_terms"),
                indexes.GinIndex(fields=["body"], opclasses=["gin_trgm_ops"], name="by_trigrams"),
            )

    Shelf._meta.apps.app_configs["shop"] = config = django.apps.AppConfig("shop", sys.modules[__name__])
    config.apps, config.models = Shelf._meta.apps, Shelf._meta.apps.all_models["shop"]
    config.apps.clear_cache()
    for alias in databases:
        with connections[alias].schema_editor() as editor:
            editor.execute("CREATE EXTENSION pg_trgm; CREATE EXTENSION unaccent")
            editor.create_model(Shelf)
            editor.create_model(Item)
        Shelf.objects.using(alias).bulk_create(Shelf(label=label) for label in ("b", "Ä", "C"))
    names = {
        name: value
        for module in (fields, search, models, functions, aggregates, dt)
        for name, value in vars(module).items()
    }
    return names | {"Item": Item, "KT": KT, "Decimal": Decimal}


def fill(rng, names):
    """The last value of some kinds is too large for the first field."""
    too_large = {"small", "price", "name"}
    choices = {name: VALUES[kind][: -(name in too_large) or None] for kind in FIELDS for name in FIELDS[kind]} | {
        "shelf_id": "123"
    }
    rows = [
        {name: eval(rng.choice(some), names) for name, some in choices.items() if rng.random() < 0.85}
        for _ in range(rng.choice([3, 12]))
    ]
    for alias in connections:
        names["Item"].objects.using(alias).all().delete()
        names["Item"].objects.using(alias).bulk_create(
            names["Item"](id=number, **row) for number, row in enumerate(rows, 1)
        )


def outcome(program, alias, names):
    rows = names["Item"].objects.using(alias)
    try:
        with transaction.atomic(alias):
            found = eval(program, names | {"rows": rows, "table": lambda: list(rows.order_by("id").values_list())})
            found = list(found) if isinstance(found, models.QuerySet) else found
            transaction.set_rollback(True, alias)
    except (Error, FieldError, TypeError, ValueError, ArithmeticError) as error:
        return error
    return repr(found)


def with_total_order(program):
    """A join in an annotation makes copies of a row, which its id alone would leave in any order."""
    if "shelf__item" not in program or not program.startswith(("rows.annotate(x=", "rows.values(by=")):
        return program
    return re.sub(r"(order_by\(|, )'id'(?=[\])])", r"\1'id', 'shelf__item__id'", program)


def main(url, peer_url, seed, count):
    names, rng, answer_count = set_up(url, peer_url), random.Random(int(seed)), 0
    for number in range(int(count)):
        if number % 50 == 0:
            fill(rng, names)
        program = with_total_order(expand(rng, "program"))
        own, expected = outcome(program, "default", names), outcome(program, "peer", names)
        answer_count += isinstance(own, str) and own == expected
        if isinstance(expected, Exception) and (
            type(own) is type(expected) or expected.__class__.__name__ == "ProgrammingError"
        ):
            continue  # no project that ran on PostgreSQL has a statement that can never run there
        if ".update(" in program and {type(own), type(expected)} == {DataError, IntegrityError}:
            continue  # the plan decides which of two failing rows comes first
        if own != expected and not (MAY_SKIP(program) and isinstance(expected, DataError)):
            pairs = [
                pair
                for pair in zip(*(repr(one).split("), (") for one in (own, expected)), strict=False)
                if len({*pair}) > 1
            ]
            print(f"{number}: {program}\n  here:  {pairs[0][0]:.400}\n  there: {pairs[0][1]:.400}")
    print(answer_count)


if __name__ == "__main__":
    main(*sys.argv[1:])
