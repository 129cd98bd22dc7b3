"""Histories of migrations around an index, trigger or view that SQL has made. Each must succeed and keep the row."""

from decimal import Decimal
from functools import partial

from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState
from outcomes import check

DEFINITIONS = [
    "CREATE INDEX {0}_own ON {0}_item (note, count)",
    "CREATE UNIQUE INDEX {0}_own ON {0}_item (lower(note))",
    "CREATE TRIGGER {0}_own AFTER INSERT ON {0}_item BEGIN SELECT new.note; END",
    "CREATE VIEW {0}_own AS SELECT price FROM {0}_item",
]


def history_of(random, app):
    worth = models.F("price") * models.F("count")
    definition = migrations.RunSQL([random.choice(DEFINITIONS).format(app)])
    rebuilds = [
        migrations.AddField("item", "size", models.IntegerField(default=1)),
        migrations.AlterField("item", "count", models.BigIntegerField(null=True)),
        migrations.AddConstraint("item", models.CheckConstraint(condition=models.Q(price__lt=worth), name=app)),
    ]
    endings = [
        definition,  # Django's own backend loses it in a rebuild, so projects create it again
        migrations.RemoveField("item", "note"),
        migrations.RenameField("item", "note", "remark"),
        migrations.AddIndex("item", models.Index(worth, name=f"{app}_worth")),
    ]
    generated = models.GeneratedField(
        expression=worth, output_field=models.DecimalField(max_digits=12, decimal_places=4), db_persist=True
    )
    fields = {
        "id": models.AutoField(primary_key=True),
        "price": models.DecimalField(max_digits=9, decimal_places=2),
        "count": models.IntegerField(),
        "note": models.TextField(db_index=random.choice([False, True])),
        "worth": generated,
    }
    return [
        migrations.CreateModel("item", list(fields.items())),
        definition,
        *random.sample(rebuilds, random.randint(1, 2)),
        random.choice(endings),
    ]


def migrate(app, history, price):
    state = ProjectState()
    try:
        for operation in history:
            migration = migrations.Migration("step", app)
            migration.operations = [operation]
            with connection.schema_editor() as editor:
                state = migration.apply(state, editor)
            items = state.apps.get_model(app, "item").objects
            if operation is history[0]:
                items.create(price=price, count=3)
        return items.get().worth
    finally:
        for table in connection.introspection.get_table_list(connection.cursor()):
            if table.name.startswith(app):
                connection.cursor().execute(f"DROP {'VIEW' if table.type == 'v' else 'TABLE'} {table.name}")


def run(random, count):
    for number in range(count // 2):
        history = history_of(random, f"app{number}")
        price = Decimal(random.randrange(1, 10**5)).scaleb(-random.choice([2, 2, 3]))
        case = (price, history[1].sql, [one.describe() for one in history[2:]])
        check("migration", case, partial(migrate, f"app{number}", history, price), price * 3)
