"""Migrations that lose nothing.

For SQLite, Django leaves out unique constraints with options of PostgreSQL. And when it rebuilds a table, it drops the
indexes and triggers that SQL has made, and fails if a view reads the table.
"""

import logging
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from django.db import NotSupportedError, OperationalError, models, transaction
from django.db.backends.ddl_references import Columns, Statement
from django.db.backends.sqlite3 import schema as sqlite
from django.db.backends.utils import strip_quotes

from quorate.base.sqlcore import folded
from quorate.django import internals
from quorate.django.db import deferred_keys

_log: Final = logging.getLogger(__name__)
_REMOVED: Final = "quorate_removed_column"
# The index of a field or of `unique_together`. Its name cannot be computed, because it stays when they are renamed.
_AUTOMATIC: Final = re.compile(
    r'CREATE (UNIQUE )?INDEX "[^"]+_[0-9a-f]{8}(_uniq|_idx)?" ON "[^"]+" \(("[^"]+"(, )?)+\)'
)

internals.require_overridden(internals.RebuildHooks, sqlite.DatabaseSchemaEditor)


def has_options_of_postgresql(constraint: Any) -> bool:
    """Return whether Django's own backend for SQLite leaves a unique constraint out."""
    return isinstance(constraint, models.UniqueConstraint) and bool(
        constraint.deferrable or constraint.include or constraint.nulls_distinct is not None  # type: ignore[attr-defined]  # not in the stubs
    )


class DatabaseSchemaEditor(internals.RebuildHooks, sqlite.DatabaseSchemaEditor):
    """See the module."""

    @property
    def _survivors(self) -> set[tuple[str, str]]:
        return self.connection._survivors  # type: ignore[attr-defined, no-any-return]  # its module imports this one

    def unique_clause(
        self, usual: Callable[..., object], model: type[models.Model], fields: Any, name: str, **options: Any
    ) -> object:
        """Return the part of CREATE TABLE for a unique constraint, or None if it needs a statement."""
        if options.get("deferrable") or options.get("include") or options.get("nulls_distinct") is not None:
            self.deferred_sql.append(self.create_unique(model, fields, name, **options))
            return None
        return usual(model, fields, name, **options)

    def unique_statement(
        self, usual: Callable[..., Any], model: type[models.Model], fields: Any, name: str | None = None, **options: Any
    ) -> Any:
        """Return the statement that creates a unique constraint."""
        deferrable, nulls_distinct, _ = (options.pop(key, None) for key in ("deferrable", "nulls_distinct", "include"))
        columns = Columns(model._meta.db_table, [field.column for field in fields], self.quote_name)
        if nulls_distinct is False:
            options["expressions"], fields = _with_equal_nulls(fields, options.get("expressions")), []
        statement = usual(model, fields, name, **options)
        if deferrable:
            statement.parts |= {
                "key": columns,
                "timing": deferrable,
                "equals": "IS" if nulls_distinct is False else "=",
            }
        return statement

    def execute(self, sql: Any, params: Any = ()) -> None:
        """Run or collect a statement. The unique index of a deferrable constraint only checks the existing rows."""
        super().execute(sql, params)
        parts: Mapping[str, object] = sql.parts if isinstance(sql, Statement) else {}
        if "timing" in parts and isinstance(key := parts["key"], Columns):
            name = strip_quotes(str(parts["name"]))
            is_deferred = parts["timing"] == models.Deferrable.DEFERRED
            texts = deferred_keys.creation(
                name, strip_quotes(key.table), key.columns, is_deferred=is_deferred, equals=str(parts["equals"])
            )
            for text in (*deferred_keys.removal(name), *texts):
                super().execute(text, None)

    def add_constraint(self, model: type[models.Model], constraint: Any) -> None:
        """Add a constraint."""
        if has_options_of_postgresql(constraint):
            self.execute(constraint.create_sql(model, self), None)
        else:
            super().add_constraint(model, constraint)

    def remove_constraint(self, model: type[models.Model], constraint: Any) -> None:
        """Remove a constraint, which an earlier release may have left out."""
        if has_options_of_postgresql(constraint):
            name = self.quote_name(constraint.name)
            self.deferred_sql[:] = [one for one in self.deferred_sql if getattr(one, "parts", {}).get("name") != name]
            for text in deferred_keys.removal(constraint.name):
                self.execute(text, None)
        else:
            super().remove_constraint(model, constraint)
            if getattr(constraint, "opclasses", ()):  # its index has survived as one that the model does not know
                self.execute(f"DROP INDEX IF EXISTS {self.quote_name(constraint.name)}", None)

    def remove_field(self, model: type[models.Model], field: Any) -> None:
        """Remove a field. SQLite cannot drop a column that an index or trigger uses, so that needs a rebuild."""
        try:
            super().remove_field(model, field)
        except OperationalError as error:
            users = [
                f"error in {kind} {name} after drop column"
                for kind, name, _ in self._made_by_sql(model)
                if kind == "index" or (kind, folded(name)) in self._survivors
            ]
            if not str(error).startswith(tuple(users)):
                raise
            self.remake_table(model, delete_field=field)

    def _parts_of(self, model: type[models.Model]) -> set[tuple[str, str]]:
        """Return kind and name of the indexes and triggers that are dropped with a table."""
        with self.connection.cursor() as cursor:
            query = "SELECT type, name FROM sqlite_schema WHERE tbl_name = %s COLLATE NOCASE"
            return set(cursor.execute(query, [strip_quotes(model._meta.db_table)]).fetchall())

    def rebuild(
        self,
        usual: Callable[..., None],
        model: type[models.Model],
        create_field: Any = None,
        delete_field: Any = None,
        alter_fields: Any = None,
    ) -> None:
        """Make a table again, with what SQL has added to it."""
        if self.collect_sql or not self._made_by_sql(model):
            usual(model, create_field, delete_field, alter_fields)
            return
        renames = {old.column: new.column for old, new in alter_fields or () if old.column != new.column}
        renames |= {delete_field.column: _REMOVED} if delete_field else {}
        with transaction.atomic(self.connection.alias):
            # SQLite knows which words of a definition name a column, and shows it by renaming them.
            self._rename(model, renames)
            kept = self._made_by_sql(model)
            self._rename(model, {new: old for old, new in renames.items()})
            own = self._parts_of(model)
            for kind, name, text in reversed(kept):
                if _REMOVED in text and (kind, name) not in own:
                    raise NotSupportedError(
                        f"the {kind} {name!r} uses the column {delete_field.column!r}; drop it first"
                    )
                if _REMOVED in text and kind == "trigger":
                    _log.warning("the trigger %r is dropped with the column %r", name, delete_field.column)
                self.execute(f"DROP {kind} IF EXISTS {self.quote_name(name)}", None)
            usual(model, create_field, delete_field, alter_fields)
            survivors = self._survivors | {(kind, folded(name)) for kind, name, _ in kept if (kind, name) in own}
            for _, _, text in kept:
                if _REMOVED not in text and not any(_ends_index(old, new, text) for old, new in alter_fields or ()):
                    self.execute(text, None)
            self._survivors.update(survivors)

    def _rename(self, model: type[models.Model], renames: dict[str, str]) -> None:
        for pair in renames.items():
            table, old, new = map(self.quote_name, (model._meta.db_table, *pair))
            self.execute(f"ALTER TABLE {table} RENAME COLUMN {old} TO {new}", None)

    def _made_by_sql(self, model: type[models.Model]) -> list[tuple[str, str, str]]:
        """Return kind, name and SQL of all views and triggers, and of the table's indexes that Django does not make."""
        table = strip_quotes(model._meta.db_table).lower()
        known = {one.name for one in (*model._meta.indexes, *model._meta.constraints)}
        self.connection.ensure_connection()
        with self.connection.wrap_database_errors:
            rows = self.connection.connection.execute(
                "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE type <> 'table' AND sql NOT NULL"
                " ORDER BY type = 'trigger', rowid"
            ).fetchall()
        return [
            (kind, name, text)
            for kind, name, owner, text in rows
            if not name.startswith(deferred_keys.TABLE)
            and (kind != "index" or (owner.lower() == table and name not in known and not _AUTOMATIC.fullmatch(text)))
        ]


def _ends_index(old: Any, new: Any, text: str) -> bool:
    """Return whether a field gives up an index. As on PostgreSQL, the name of that index does not matter."""
    found = re.fullmatch(r'CREATE (UNIQUE )?INDEX [^(]+\("?([^"]+)"?\)', text)
    if found is None or found[2] != new.column:
        return False
    return bool(old.unique and not new.unique if found[1] else old.db_index and not new.db_index)


def _with_equal_nulls(fields: Any, expressions: Any) -> Any:
    """Return the parts of an index in which NULL equals NULL, and no other value."""
    values = [one.get_source_expressions()[0] for one in expressions.get_source_expressions()] if expressions else []
    parts = []
    for one in values or [models.expressions.Col(None, field) for field in fields]:  # type: ignore[arg-type]  # None omits the table
        value = one.expression if isinstance(one, models.OrderBy) else one
        collation = getattr(value, "collation", None) or getattr(getattr(value, "target", None), "db_collation", None)
        for template in (f"ifnull(%(expressions)s, 0) COLLATE {collation or 'binary'}", "(%(expressions)s) IS NULL"):
            parts.append(models.Func(value, template=template, output_field=models.Field()))  # noqa: PERF401
    return models.expressions.ExpressionList(*parts)
