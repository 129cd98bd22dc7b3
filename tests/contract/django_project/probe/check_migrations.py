"""What our engine gets right, and Django's own backend for SQLite does not."""

from decimal import Decimal

from django.db import DatabaseError, IntegrityError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import Avg, F, Q, Sum, UniqueConstraint, Window
from django.db.models.functions import Lower, Round
from django.test import TransactionTestCase


def sql(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values or None)
        return cursor.fetchall() if cursor.description else []


class Migrating(TransactionTestCase):
    available_apps = ("quorate.django",)

    def migrate(self, *operations, atomic=True):
        migration = type("Step", (migrations.Migration,), {"operations": operations, "atomic": atomic})("step", "shop")
        with connection.schema_editor(atomic=atomic) as editor:
            self.state = migration.apply(self.state.clone(), editor)
        return self.state.apps.get_model("shop", "item").objects

    def create(self, *constraints, **fields):
        self.state = ProjectState()
        self.addCleanup(sql, "DROP TABLE IF EXISTS shop_item")
        fields = [("id", models.AutoField(primary_key=True)), *fields.items()]
        return self.migrate(migrations.CreateModel("item", fields, {"constraints": list(constraints)}))


class Definitions(Migrating):
    def test_arithmetic_on_decimals_is_exact(self):
        items = self.create(price=models.DecimalField(max_digits=12, decimal_places=2))
        price = F("price")
        for before, change, after in [
            ("10.00", price / 4, "2.50"),
            ("0.10", price + Decimal("0.20"), "0.30"),
            ("0.99", price * Decimal("1.19"), "1.18"),
            ("2.01", price / 2, "1.01"),
            ("-2.01", Round(price / 2, 2), "-1.01"),
            ("5.75", price % 2, "1.75"),
        ]:
            item = items.filter(id=items.create(price=Decimal(before)).id)
            item.update(price=change)
            self.assertEqual(item.filter(price=Decimal(after)).delete()[0], 1, change)
        for text in ("1000000.10", "0.20", "-1000000.00"):
            items.create(price=Decimal(text))
        found = items.aggregate(sum=Sum("price"), mean=Avg("price"))
        self.assertEqual((str(found["sum"]), found["mean"]), ("0.30", Decimal("0.1")))
        self.assertEqual(len(items.annotate(sum=Window(Sum("price"), order_by="id")).filter(sum=Decimal("0.3"))), 1)
        self.assertEqual(items.alias(more=price * 3).filter(more=Decimal("0.6")).count(), 1)

    def test_a_check_adds_decimals_exactly(self):
        fields = {name: models.DecimalField(max_digits=5, decimal_places=2) for name in "abc"}
        items = self.create(models.CheckConstraint(condition=Q(c=F("a") + F("b")), name="adds_up"), **fields)
        items.create(a="0.1", b="0.2", c="0.3")
        self.assertRaises(IntegrityError, items.create, a="0.1", b="0.2", c="0.31")

    def test_every_unique_constraint_is_enforced_until_it_is_removed(self):
        for value, constraint in [
            (None, UniqueConstraint(fields=["code"], nulls_distinct=False, name="one")),
            (None, UniqueConstraint(Lower("code").desc(), nulls_distinct=False, name="one")),
            ("a", UniqueConstraint(fields=["code"], nulls_distinct=True, name="one")),
            ("a", UniqueConstraint(fields=["code"], include=["id"], name="one")),
            *(("a", UniqueConstraint(fields=["code"], deferrable=when, name="one")) for when in models.Deferrable),
        ]:
            self.create(constraint, code=models.TextField(null=True)).create(code=value)
            items = self.migrate(migrations.AddField("item", "size", models.IntegerField(default=1)))
            items.create(code="0")
            self.assertRaises(IntegrityError, items.create, code=value)
            self.migrate(migrations.RemoveConstraint("item", "one")).create(code=value)
            self.assertRaises(IntegrityError, self.migrate, migrations.AddConstraint("item", constraint))
            self.doCleanups()

    def test_a_deferred_constraint_allows_duplicates_until_the_commit(self):
        constraint = UniqueConstraint(fields=["seat"], deferrable=models.Deferrable.DEFERRED, name="one")
        items = self.create(constraint, seat=models.IntegerField())
        with transaction.atomic():
            ids = [items.create(seat=1).id for _ in range(3)]
            items.filter(id=ids[0]).update(seat=2)
            items.filter(id=ids[1]).delete()
        with self.assertRaises(IntegrityError), transaction.atomic():
            items.update(seat=7)
        self.assertEqual(list(items.order_by("id").values_list("seat")), [(2,), (1,)])

    def test_a_migration_keeps_what_sql_has_made(self):
        self.create(code=models.TextField(db_index=True), old=models.IntegerField(db_index=True))
        self.addCleanup(sql, "DROP VIEW codes")
        sql("CREATE VIEW codes AS SELECT code AS shown FROM shop_item")
        sql("CREATE UNIQUE INDEX one_code ON shop_item (code)")
        sql("CREATE INDEX by_old ON shop_item (old, code)")
        sql("CREATE TRIGGER no_x BEFORE INSERT ON shop_item WHEN new.code = 'x' BEGIN SELECT RAISE(ABORT, 'x'); END")
        items = self.migrate(
            migrations.AddField("item", "size", models.IntegerField(default=1)),
            migrations.AlterField("item", "code", models.TextField(null=True, db_index=True, db_column="label")),
            migrations.RemoveField("item", "old"),
        )
        items.create(code="a")
        for code in "ax":
            self.assertRaises(DatabaseError, items.create, code=code)
        self.assertEqual(sql("SELECT shown FROM codes"), [("a",)])
