"""Where the backend itself, and not the compiler below it, must do what PostgreSQL does."""

import io
import threading
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from unittest import mock

from django.core.exceptions import ValidationError
from django.core.management import CommandError, call_command
from django.db import DatabaseError, IntegrityError, connection, models
from django.db.models import F
from django.db.models.functions import Cast, ExtractHour, TruncDay
from django.test import override_settings

from probe.check_migrations import Migrating, sql
from probe.threads import in_threads
from quorate.django.migration_lock import migrating


class Answers(Migrating):
    def test_the_orm_and_libraries_write_for_postgresql(self):
        items = self.create(data=models.JSONField())
        items.create(data={"a?": "%s", "b": 1})
        with connection.execute_wrapper(lambda run, text, *rest: run(f"{text} /* why? */", *rest)):
            self.assertEqual(items.filter(data__has_key="a?", data__b=1).count(), 1)
        self.assertEqual(connection.vendor, "postgresql")
        assert sql("SELECT 1::text") == [("1",)]
        self.assertEqual(sql("SELECT data ? %s FROM shop_item", "b"), [(True,)])

    def test_raw_statements_take_values_as_psycopg_does(self):
        items = self.create(name=models.TextField())
        self.assertEqual(sql("SELECT 0.1 * %s, 7 %% %s, '?%%s'", 1.1, 4), [(Decimal("0.11"), 3, "?%s")])
        self.assertEqual(sql("SELECT INTERVAL %s + interval '%s days'", "2 hours", 3), [(timedelta(days=3, hours=2),)])
        sql("ALTER TABLE shop_item ALTER name SET DEFAULT %s", "it's")
        sql("INSERT INTO shop_item (id) VALUES (1-%s); INSERT INTO shop_item VALUES (7, %s)", -1, "a;b")
        found = items.raw("SELECT * FROM shop_item WHERE id IN (%(n)s, %(n)s + 5)", {"n": 2, "other": object()})
        self.assertEqual([one.name for one in found], ["it's", "a;b"])

    def test_a_raw_query_has_a_row_count_and_named_columns(self):
        text = "SELECT n FROM generate_series(1, %s) n ORDER BY abs(n - n), %s DESC"
        with connection.cursor() as cursor:
            cursor.execute(text, [3, 1])
            self.assertEqual([one.name for one in cursor.description], ["n"])
            found = [cursor.fetchone(), cursor.rowcount, cursor.fetchall(), cursor.rowcount]
            self.assertEqual(found, [(3,), 3, [(2,), (1,)], 3])
            cursor.execute(text, [0, 1])
            self.assertEqual(cursor.rowcount, 0)

    def test_without_use_tz_times_are_local_and_stored_as_instants(self):
        items = self.create(at=models.DateTimeField())
        with override_settings(USE_TZ=False, TIME_ZONE="Europe/Berlin"):
            items.create(at=datetime.fromisoformat("2024-03-31 00:30"))
            later = [F("at") + timedelta(days=1), F("at") + timedelta(hours=3)]
            row = items.filter(at__date=date(2024, 3, 31)).values_list(
                ExtractHour("at"), TruncDay("at"), Cast("at", models.TextField()), *later
            )
            self.assertEqual(
                list(map(str, row.get())),
                ["0", "2024-03-31 00:00:00", "2024-03-31 00:30:00+01", "2024-04-01 00:30:00", "2024-03-31 04:30:00"],
            )
            text = "SELECT extract(epoch FROM at), to_char(at, 'HH24') FROM shop_item WHERE at = '2024-03-31 00:30'"
            self.assertEqual(sql(text), [(1_711_841_400, "00")])
            text = "SELECT concat(at, ''), jsonb_agg(at), CAST(CAST(%s AS timestamptz[]) AS text) FROM shop_item GROUP BY 1"
            self.assertEqual(
                sql(text, ["2024-07-01", None]),
                [("2024-03-31 00:30:00+01", '["2024-03-31T00:30:00+01:00"]', '{"2024-07-01 00:00:00+02",NULL}')],
            )
            self.assertEqual(sql("SELECT to_timestamp('2024', 'YYYY')::text"), [("2024-01-01 00:00:00+01",)])
        self.assertEqual(items.get().at, datetime(2024, 3, 30, 23, 30, tzinfo=UTC))

    def test_the_shell_has_the_dialect_of_the_project(self):
        items = self.create(name=models.TextField())
        call_command("dbshell", "--", "INSERT INTO shop_item (name) VALUES (upper('é'))")
        self.assertEqual(items.get().name, "É")

    def test_the_order_of_bytes_is_an_option(self):
        for options, expected in [({"collation": "C"}, "Baä"), ({}, "aäB")]:
            with mock.patch.dict(connection.settings_dict["OPTIONS"], options):
                connection.close()
                items = self.create(name=models.TextField())
                items.bulk_create(items.model(name=name) for name in "äBa")
                self.assertEqual("".join(one.name for one in items.order_by("name")), expected)
                self.doCleanups()

    def test_the_operations_of_contrib_postgres_run(self):
        from django.contrib.postgres import indexes, operations

        self.create(name=models.TextField())
        index = indexes.GinIndex(fields=["name"], opclasses=["gin_trgm_ops"], name="alike")
        self.migrate(operations.TrigramExtension(), operations.AddIndexConcurrently("item", index), atomic=False)
        self.assertEqual(
            connection.introspection.get_constraints(connection.cursor(), "shop_item")["alike"]["type"], "gin"
        )
        self.assertRaisesMessage(
            DatabaseError, "ltree is not supported", self.migrate, operations.CreateExtension("ltree")
        )

    def test_an_hstore_field_has_dictionaries(self):
        from django.contrib.postgres import fields, operations

        self.create(name=models.TextField())
        self.migrate(operations.HStoreExtension())
        self.doCleanups()
        items = self.create(
            tags=fields.HStoreField(db_default={"a": "1"}), many=fields.ArrayField(fields.HStoreField())
        )
        tags = {'q"': None, "é": "\\"}
        items.create(tags=tags, many=[tags, {}])
        self.assertEqual(items.create(many=[]).tags, {"a": "1"})
        found = items.filter(tags__has_key="é", tags__contained_by=tags).values_list("tags", "many", "tags__keys")
        self.assertEqual(list(found), [(tags, [tags, {}], list(tags))])
        self.assertIn("Rows: 1", found.explain(analyze=True, verbose=True))

    def test_validation_agrees_with_an_exclusion_constraint(self):
        from django.contrib.postgres import constraints, fields

        span = models.Func(
            "start", "end", fields.RangeBoundary(), function="INT4RANGE", output_field=fields.IntegerRangeField()
        )
        rule = constraints.ExclusionConstraint(name="free", expressions=[(span, "&&")])
        items = self.create(rule, start=models.IntegerField(), end=models.IntegerField(null=True))
        items.create(start=3, end=5)
        for item in (items.model(start=4, end=9), items.model(start=1)):
            self.assertRaises(ValidationError, item.validate_constraints)
            self.assertRaises(IntegrityError, item.save)
        for item in (items.model(start=5), items.model(start=4, end=4), items.model(start=1, end=3)):
            item.validate_constraints()
            item.save()

    def test_migrate_waits_for_another_command_and_unlocks_after_a_failure(self):
        output, is_waiting = io.StringIO(), threading.Event()
        output.write = lambda text: "Waiting" in text and is_waiting.set()
        other = threading.Thread(target=in_threads, args=[lambda: call_command("migrate", stdout=output)])
        with migrating(connection, self.fail):
            other.start()
            self.assertTrue(is_waiting.wait(120))
        other.join()
        self.assertRaises(CommandError, call_command, "migrate", "missing")
        self.assertEqual(in_threads(migrating(connection, self.fail)(lambda: 7)), [7])
