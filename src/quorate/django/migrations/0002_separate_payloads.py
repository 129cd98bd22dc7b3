"""Makes PostgreSQL store the payloads of tickets apart from their rows. No model changes, and no row is rewritten."""

# ruff: noqa: D101, RUF012

from collections.abc import Callable

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from quorate.services import tickets


def _on_postgresql(statement: str) -> Callable[[object, BaseDatabaseSchemaEditor], None]:
    def run(_apps: object, editor: BaseDatabaseSchemaEditor) -> None:
        if editor.connection.display_name == "PostgreSQL":
            editor.execute(statement)

    return run


class Migration(migrations.Migration):
    dependencies = [("quorate", "0001_tickets")]

    operations = [
        migrations.RunPython(
            _on_postgresql(tickets.statements.SEPARATE_PAYLOADS),
            _on_postgresql(tickets.statements.JOIN_PAYLOADS),
            hints={"model_name": "ticket"},
        )
    ]
