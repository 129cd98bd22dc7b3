"""Creates the tables of tickets."""

# ruff: noqa: D101, FBT001, FBT002, RUF012

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import migrations, models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

from quorate.services import tickets


def _name_database(_apps: object, editor: BaseDatabaseSchemaEditor) -> None:
    """Give it its id now, so that every backup has it."""
    if editor.connection.display_name == "PostgreSQL":
        editor.execute(tickets.statements.CREATE_BINDING)


@contextmanager
def _storable_order(editor: BaseDatabaseSchemaEditor) -> Iterator[None]:
    """Use the order of bytes in SQL format 1, which has no other. These tables must not force `quorate_upgrade`."""
    if editor.connection.display_name != "Quorate":
        yield
        return
    from quorate.django.postgresql.wrappers import TypedWrapper
    from quorate.sqlbase.core import formats

    assert isinstance(editor.connection, TypedWrapper)
    database = editor.connection._database
    collation = database._text_collation
    [(mark,)] = database.execute("PRAGMA application_id").fetchall()
    if mark not in formats.MARKED_FORMATS:
        database._text_collation = "C"
    try:
        yield
    finally:
        database._text_collation = collation


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.CreateModel(
            name="ClusterBinding",
            fields=[
                ("id", models.IntegerField(primary_key=True, serialize=False)),
                ("source", models.TextField()),
                ("cluster", models.TextField()),
                ("name", models.TextField()),
                ("database", models.TextField()),
            ],
            options={
                "db_table": "quorate_binding",
                "default_permissions": (),
                "base_manager_name": "objects",
            },
        ),
        migrations.CreateModel(
            name="Receipt",
            fields=[
                ("key", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("owner", models.TextField()),
                ("result", models.BinaryField()),
                ("due_at", models.DateTimeField()),
            ],
            options={
                "db_table": "quorate_receipts",
                "default_permissions": (),
                "base_manager_name": "objects",
                "indexes": [models.Index(fields=["due_at"], name="quorate_receipts_due")],
            },
        ),
        migrations.CreateModel(
            name="Ticket",
            fields=[
                ("number", models.BigIntegerField()),
                ("id", models.CharField(max_length=22, primary_key=True, serialize=False)),
                ("line", models.CharField(max_length=32)),
                ("call", models.BinaryField()),
                ("payload", models.BinaryField()),
                ("state", models.CharField(max_length=16)),
                ("error", models.TextField()),
                ("made_at", models.DateTimeField()),
                ("due_at", models.DateTimeField()),
            ],
            options={
                "db_table": "quorate_tickets",
                "default_permissions": (),
                "base_manager_name": "objects",
                "indexes": [
                    models.Index(fields=["state", "due_at"], name="quorate_tickets_due"),
                    models.Index(condition=models.Q(("state", "new")), fields=["number"], name="quorate_tickets_new"),
                    models.Index(
                        condition=models.Q(("line__gt", ""), ("state", "new")),
                        fields=["line", "number"],
                        name="quorate_tickets_line",
                    ),
                ],
            },
        ),
        migrations.RunPython(_name_database, migrations.RunPython.noop, hints={"model_name": "clusterbinding"}),
    ]

    def apply(
        self, project_state: ProjectState, schema_editor: BaseDatabaseSchemaEditor, collect_sql: bool = False
    ) -> ProjectState:
        """Create the tables."""
        with _storable_order(schema_editor):
            return super().apply(project_state, schema_editor, collect_sql)
