"""`manage.py quorate_upgrade`."""

import sqlite3
from contextlib import ExitStack
from typing import Any

from django.apps import apps
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import DEFAULT_DB_ALIAS, DatabaseError, IntegrityError, connections, models, router, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.executor import MigrationExecutor
from django.db.models.functions import RowNumber
from django.db.models.lookups import IsNull

import quorate.sql
from quorate.django import internals
from quorate.django.column_types import hints_of
from quorate.django.migration_lock import migrating
from quorate.django.postgresql import deferred_keys
from quorate.django.postgresql.wrappers import TypedWrapper
from quorate.sql import _typed


class Command(BaseCommand):
    """Brings tables up to date, wholly or not at all."""

    help = "Gives the tables of SQLite and quorate.django.db the types, checks and constraints of PostgreSQL."

    def add_arguments(self, parser: CommandParser) -> None:
        """Declare the options."""
        parser.add_argument("--database", default=DEFAULT_DB_ALIAS, choices=tuple(connections), help="An alias.")
        parser.add_argument("--recompute", action="store_true", help="Allow generated fields to get other values.")

    def handle(self, *, database: str, recompute: bool = False, **_: object) -> None:
        """Run the command."""
        connection = connections[database]
        if not isinstance(connection, TypedWrapper):
            raise CommandError(f'DATABASES[{database!r}] needs "ENGINE": "quorate.django.postgresql"')
        try:
            with migrating(connection, self.stdout.write):
                changed = _upgrade(connection, may_recompute=recompute)
        except (DatabaseError, sqlite3.DatabaseError) as cause:  # Django wraps only the errors of psycopg
            raise CommandError(f"{cause}. The database is unchanged.") from cause
        self.stdout.write(f"Upgraded {', '.join(changed)}." if changed else "All tables are up to date.")


def _upgrade(connection: TypedWrapper, *, may_recompute: bool) -> list[str]:
    # The models as the database has them. Those of the code may be ahead, and would round or refuse values.
    state = internals.applied_state(MigrationExecutor(connection))
    known = [
        one for one in state.apps.get_models(include_auto_created=True) if one._meta.app_label not in state.real_apps
    ]
    known += [one for one in apps.get_models(include_auto_created=True) if one._meta.app_label in state.real_apps]
    found = [
        model
        for model in known
        if model._meta.can_migrate(connection) and router.allow_migrate_model(connection.alias, model)
    ]
    hints = hints_of(tuple(found), has_utc=not connection._database._time_zone)
    with connection.schema_editor() as editor, connection.wrap_database_errors, ExitStack() as checks:
        editor.execute("SELECT 1")  # begins the transaction
        _typed.lock_database(connection._database)
        if not may_recompute:
            connection._database._type_hints = hints
            checks.enter_context(_typed.keeping_generated_values(connection._database, "give --recompute to allow it"))
        tables = {model: table for model in found if (table := connection.introspection.describe(model._meta.db_table))}
        parts = [(model, part) for model, table in tables.items() for part in _without_old_parts(editor, model, table)]
        editor.execute(f"DROP TABLE IF EXISTS {deferred_keys.TABLE}")
        connection._database._type_hints = hints
        changed = _typed.upgrade(connection._database)
        changed += [table.name for model, table in tables.items() if _renew_expressions(editor, model, table)]
        connection._database._type_hints = hints  # each new cursor sets those of the code
        changed += _typed.upgrade(connection._database)  # the columns that the old expressions have held back
        for table in tables.values():
            for column in table.columns:
                if column.type.name == "timestamp" and not (column.is_typed or column.generated):
                    _convert_local_times(connection._database, editor, table, column.name)
        for model, part in parts:
            if isinstance(part, models.Index):
                editor.add_index(model, part)
            else:
                _add_constraint(editor, model, tables[model], part)
    return sorted({*changed, *(tables[model].name for model, _ in parts)})


def _add_constraint(
    editor: BaseDatabaseSchemaEditor,
    model: type[models.Model],
    table: _typed.TableDefinition,
    constraint: models.BaseConstraint,
) -> None:
    """Add a constraint of a model, or name a row that violates it."""
    alias = editor.connection.alias
    try:
        with transaction.atomic(alias):
            editor.add_constraint(model, constraint)
    except IntegrityError as cause:
        parts: list[Any]  # conditions, references and expressions have no common class
        rows: models.QuerySet[models.Model] = models.QuerySet(model, using=alias).order_by()
        if isinstance(constraint, models.CheckConstraint):
            parts = [constraint.condition]
            is_met = models.ExpressionWrapper(parts[0], models.BooleanField())
            rows = rows.alias(quorate_is_met=is_met).filter(quorate_is_met=False)
        elif isinstance(constraint, models.UniqueConstraint):
            parts = [*map(models.F, constraint.fields)]
            parts += [
                one.get_expression_for_validation() if hasattr(one, "get_expression_for_validation") else one
                for one in constraint.expressions
            ]
            rows = rows.filter(constraint.condition or models.Q())
            if constraint.nulls_distinct is not False:
                rows = rows.filter(*(IsNull(one, rhs=False) for one in parts))
            rows = rows.annotate(quorate_place=models.Window(RowNumber(), parts)).filter(quorate_place=2)
        else:
            raise
        names = sorted({path[0] for one in parts for path in internals.references_in(model, one)})
        for key in rows.values_list(*(one.attname for one in model._meta.pk_fields))[:1]:
            raise _typed.unfit_row(table, key, '", "'.join(names), f'violates "{constraint.name}"') from cause
        raise


def _convert_local_times(
    database: quorate.sql.Database, editor: BaseDatabaseSchemaEditor, table: _typed.TableDefinition, column: str
) -> None:
    """Turn the times on the connection's clock into instants, also in the hours in which that clock is changed."""
    name = editor.quote_name(column)
    source = editor.quote_name(table.name)
    instant = f"CAST({name} AS timestamptz)"
    if editor.connection.timezone is None:
        key_names = ", ".join(_typed.row_key(table))
        skipped = f"SELECT {name}, {key_names} FROM {source} WHERE CAST({instant} AS timestamp) <> {name} LIMIT 1"
        for value, *key in database.execute(skipped).fetchall():
            reason = f"has {value}, which does not exist in {editor.connection.timezone_name}"
            raise _typed.unfit_row(table, key, column, reason)
    else:
        # Of two instants with the same time on the clock, Django has read the first, and a cast gives the second.
        first = f"CAST({name} - interval '24 hours' AS timestamptz) + interval '24 hours'"
        instant = f"""CASE WHEN {name} < '1800-01-01' THEN {instant}
            WHEN CAST({first} AS timestamp) = {name} THEN {first} ELSE {instant} END"""
    editor.execute(f"ALTER TABLE {source} ALTER COLUMN {name} TYPE timestamptz USING {instant}", None)


def _renew_expressions(
    editor: BaseDatabaseSchemaEditor, model: type[models.Model], table: _typed.TableDefinition
) -> bool:
    """Replace the defaults and generations that have SQLite's meaning, and return whether there were any."""
    actions = []
    for field in model._meta.local_concrete_fields:
        if field.column and (column := table.column(field.column)) and not column.is_typed:
            if isinstance(field, models.GeneratedField):
                actions.append((field.column, "EXPRESSION AS", *field.generated_sql(editor.connection)))
            elif column.default and field.db_default is not models.NOT_PROVIDED:
                actions.append((field.column, "DEFAULT", *editor.db_default_sql(field)))
    for name, what, sql, params in actions:
        editor.execute(
            f"ALTER TABLE {editor.quote_name(table.name)} ALTER {editor.quote_name(name)} SET {what} ({sql})", params
        )
    return bool(actions)


def _without_old_parts(
    editor: BaseDatabaseSchemaEditor, model: type[models.Model], table: _typed.TableDefinition
) -> list[Any]:
    """Remove the constraints and indexes that have SQLite's meaning. Return them, and those that were left out."""
    existing = {one.name: one for one in table.constraints} | {one.name: one for one in table.indexes}
    parts = []
    for part in (*model._meta.constraints, *model._meta.indexes):
        if (old := existing.get(part.name)) and not old.is_typed:
            (editor.remove_index if isinstance(part, models.Index) else editor.remove_constraint)(model, part)
        if not (old and old.is_typed):
            parts.append(part)
    return parts
