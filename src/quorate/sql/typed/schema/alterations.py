"""Runs ALTER TABLE. Only a new primary key, a generated column or a type with other stored values copies the rows."""

from typing import Any, Final

from msgspec.structs import replace

from quorate.sql.typed.loose_names import misspelled
from quorate.sql.typed.routines import trigger_definitions
from quorate.sql.typed.routines.sources import SWITCHES
from quorate.sql.typed.schema import identities
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.schema.conversions import change_type, drop_not_null
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.errors import violation
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.indexes import add_index, drop_index, find_index, relabel_index
from quorate.sql.typed.schema.native_changes import drop_field, rename_column, rename_table
from quorate.sql.typed.schema.new_values import NewValues
from quorate.sql.typed.schema.resolution import (
    column_in,
    has_key,
    refuse_keyword_columns,
    with_column,
    with_compiled_values,
    with_constraint,
    with_resolved_type,
)
from quorate.sql.typed.schema.sequence_owners import (
    allow_drop,
    drop_owned,
    follow_ids,
    nextval_places,
    rename_owner,
    sequence_users,
)
from quorate.sql.typed.schema.tables import drop_reference, rebuild, separate_ids, validate, without_constraint
from quorate.sql.typed.schema.views import (
    drop_key_users,
    drop_users,
    refuse_dependent,
    refuse_materialized_users,
    rename_in_sources,
    users_of,
)
from quorate.sql.typed.sequences import all_sequences
from quorate.sqlbase.core import folded, messages, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, ConstraintDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import columns_of, mentioned, renamed
from quorate.sqlbase.values import needs_postgresql, sql_error, uncertain

FILLED_ROW_COUNT_MAX: Final = 1_000
"""In a larger table, DROP DEFAULT leaves SQLite the default of a required column, for the rows that lack the column."""


class Alteration:
    """The changes to one locked table."""

    def __init__(self, editor: Editor, name: str) -> None:
        self._editor, self._name = editor, editor.find(name, "table", "virtual").name
        # The folded names of converted columns, each with the column that has its earlier values.
        self._copies: dict[str, str] = {}
        # See `new_values.py`. The constraints wait for those values.
        self._new_values = NewValues(editor, self._name)
        self._waiting_constraints: list[ConstraintDefinition] = []

    @property
    def _table(self) -> TableDefinition:
        return self._editor.find(self._name)

    def _check_spelling(self, name: str) -> str:
        """Return the name of a column, unless a strict session has written it in another case."""
        column = self._table.column(name) if self._editor.site.is_strict else None
        if column is not None and column.is_typed and column.name != name:
            raise misspelled("column", name, column.name)
        return name

    def run(self, parser: DefinitionParser) -> None:
        """Read and run one action."""
        parser.constraints.clear()
        trigger_definitions.refuse_pending_events(self._editor, self._name)
        if switch := parser.take(*SWITCHES):
            trigger_definitions.switch_triggers(self._editor, self._name, parser, switch)
        elif parser.take("add"):
            self._add(parser)
        elif word := parser.take("drop constraint", "drop column", "drop"):
            may_lack, name, cascades = parser.take("if exists"), parser.name(), parser.cascades()
            if word != "drop constraint":
                self._check_spelling(name)
            parts = self._table.constraints if word == "drop constraint" else self._table.columns
            if not may_lack or any(folded(one.name) == folded(name) for one in parts):
                (self._drop_constraint if word == "drop constraint" else self.drop_column)(name, cascades=cascades)
        elif parser.take("rename"):
            self._rename(parser)
        elif parser.take("validate constraint"):
            constraint = self._constraint(parser.name())
            if constraint.parent:
                self._editor.lock(keys=[constraint.parent + messages.REMOVALS])
            validate(self._editor, self._name, constraint)
            self.relabel(constraint.name, is_valid=True)
        elif parser.take("alter constraint"):
            if not self._constraint(name := parser.name()).parent:
                raise sql_error("42809", f'constraint "{name}" is not a foreign key')
            self.relabel(name, **parser.timing())
        elif parser.take("alter column", "alter"):
            self._alter_column(parser, column_in(self._table, self._check_spelling(parser.name())))
        elif parser.has("set schema"):
            raise needs_postgresql("SET SCHEMA", "a database has only the schema public")
        elif not parser.maybe_tuning():
            raise unsupported(f"ALTER TABLE with {parser.source(parser.place, parser.place + 4) or 'no action'}")
        while self._copies and parser.word != ",":
            self.drop_column(self._copies.popitem()[1], cascades=False)

    # -- columns --------

    def _add(self, parser: DefinitionParser) -> None:
        if not parser.maybe_constraint():
            _, may_exist, column = parser.take("column"), parser.take("if not exists"), parser.column()
            if may_exist and self._table.column(column.name):
                parser.constraints.clear()
            else:
                keys = [one for one in parser.constraints if one.kind == "primary key"]
                self._add_column(column, keys)
                parser.constraints = [one for one in parser.constraints if one not in keys]
        self._waiting_constraints += parser.constraints
        if not (self._new_values.is_waiting and parser.has(", add")):
            self._new_values.fill()
            while self._waiting_constraints:
                self._add_constraint(self._waiting_constraints.pop(0))

    def _require_free(self, column: str) -> None:
        if found := self._table.column(column):
            error = sql_error("42701", f'column "{column}" of relation "{self._name}" already exists')
            raise error if found.name == column else uncertain(error)

    def _add_column(self, column: ColumnDefinition, keys: list[ConstraintDefinition]) -> None:
        self._require_free(column.name)
        editor, old = self._editor, self._table
        column = with_compiled_values(editor, old, with_resolved_type(editor, column))
        has_rows, is_volatile = editor.has_row(self._name), column.stored.default.startswith("(")
        table = replace(old, columns=(*old.columns, replace(column, is_sparse=has_rows and not is_volatile)))
        for key in keys:
            table = with_constraint(editor, table, key)
        if keys or column.identity or column.generated or not old.columns:
            self._new_values.fill()
            rebuild(editor, table)
            self._new_values.note_filled([column_in(self._table, column.name)])
            return
        if has_rows and not column.is_nullable and not column.default:
            raise self._has_nulls(column)
        editor.rewrite_table(table)
        if has_rows and is_volatile:
            self._new_values.add(column)

    def _fill(self, column: ColumnDefinition, value: str) -> None:
        self._editor.run(f"UPDATE OR ABORT {quoted(self._name)} SET {quoted(column.name)} = {value}")

    def _has_nulls(self, column: ColumnDefinition) -> Exception:
        text = f'column "{column.name}" of relation "{self._name}" contains null values'
        return violation("23502", text, self._name, column=column.name)

    def _alter_column(self, parser: DefinitionParser, column: ColumnDefinition) -> None:
        editor = self._editor
        if parser.take("set data type", "type"):
            trigger_definitions.refuse_new_type(editor, self._name, column.name)
            refuse_materialized_users(editor, self._name, column.name)
            changed = with_resolved_type(editor, parser.with_type(column))
            if changed.type.name not in INTEGER_BITS and (column.identity == "serial" or not column.is_typed):
                changed = replace(changed, identity="")
            using = parser.expression_text() if parser.take("using") else ""
            refuse_keyword_columns(editor, using, self._table)
            if self._copies:
                using = renamed(using, self._copies)
            self._keep_for_later_using(parser, column)
            change_type(editor, self._table, changed, using)
        elif word := parser.take("set default", "drop default"):
            self.set_default(column, parser.expression_text() if word == "set default" else "")
        elif parser.take("set not null"):
            if editor.has_row(self._name, f"{quoted(column.name)} IS NULL"):
                raise self._has_nulls(column)
            editor.rewrite_table(with_column(self._table, replace(column, is_nullable=False)))
        elif parser.take("drop not null"):
            if column.identity not in ("", "serial") or column.name in self._table.primary_key:
                raise sql_error("42P16", f'column "{column.name}" is in a primary key or has an identity')
            drop_not_null(editor, self._table, column)
            column = column_in(self._table, column.name)
            if column.stored.default and not column.default:
                self.set_default(column, "")
        elif column.generated and parser.take("set expression as"):
            changed = with_resolved_type(editor, replace(column, generated=parser.enclosed_text(), is_typed=True))
            change_type(editor, self._table, changed, "NULL")
        elif parser.take("drop expression if exists", "drop expression"):
            rebuild(
                editor,
                with_column(self._table, with_compiled_values(editor, self._table, replace(column, generated=""))),
            )
        elif not parser.maybe_tuning():
            self._alter_identity(parser, column)

    def _keep_for_later_using(self, parser: DefinitionParser, column: ColumnDefinition) -> None:
        """Copy a column if a later action needs its values. In PostgreSQL each USING reads the old row."""
        rest = DefinitionParser(parser.source(parser.place, parser.words.index("")) + ")")
        read = set()
        while rest.take(","):
            action = DefinitionParser(rest.item())
            if action.word == "alter" and "using" in action.words:
                read |= mentioned(action.source(action.words.index("using") + 1, action.words.index("")))
        if folded(column.name) not in read - self._copies.keys():
            return
        name = f"quorate_old_{len(self._copies)}"
        self._add_column(ColumnDefinition(name, column.type, collation=column.collation, enum=column.enum), [])
        change_type(self._editor, self._table, column_in(self._table, name), quoted(column.name))
        self._copies[folded(column.name)] = name

    def set_default(self, column: ColumnDefinition, default: str) -> None:
        """Replace or drop a default."""
        editor, table = self._editor, self._table
        if column.identity == "serial" and column.is_typed and editor.schema_of(self._name) == "main":
            self._end_serial(column, default)
            return
        if column.identity == "serial" or (column.identity and not column.is_typed):
            self._set_identity(replace(column, identity="", default=default))
            return
        if column.identity or column.generated:
            raise sql_error("42601", f'column "{column.name}" of relation "{self._name}" is generated or an identity')
        changed = with_compiled_values(editor, table, replace(column, default=default))
        if column.is_sparse and changed.stored.default != column.stored.default:
            if not (changed.default or column.is_nullable) and editor.has_row(self._name, skipped=FILLED_ROW_COUNT_MAX):
                changed = replace(column, default="")
            else:
                editor.rewrite_table(
                    replace(table, constraints=tuple(one for one in table.constraints if one.is_valid))
                )
                self._fill(column, quoted(column.name))
                changed = replace(changed, is_sparse=False)
        editor.rewrite_table(with_column(table, changed))

    def _end_serial(self, column: ColumnDefinition, default: str) -> None:
        """Replace the default of a serial column. As in PostgreSQL, the column still owns its sequence."""
        editor = self._editor
        if not identities.sequence_of(column):
            name = identities.ids_name(self._table, column)
            if nextval_places(default, name) or sequence_users(editor.catalog, name):
                separate_ids(editor, self._name)
                column = column_in(self._table, column.name)
            else:
                allow_drop(editor, name)
        self._set_identity(replace(column, identity="", identity_options="", default=default))
        if sequence := identities.sequence_of(column):
            editor.define_sequence(f"ALTER SEQUENCE {sequence} OWNED BY {quoted(self._name)}.{quoted(column.name)}")

    def drop_ids(self, key: ColumnDefinition) -> None:
        """End the ids of a serial key that is the rowid, before DROP SEQUENCE."""
        self._set_identity(replace(key, identity="", identity_options="", default=""))

    def _alter_identity(self, parser: DefinitionParser, column: ColumnDefinition) -> None:
        word = parser.expect("add", "drop identity if exists", "drop identity", "restart with", "restart", "set")
        has_identity = column.identity not in ("", "serial")
        if word == "add":
            if column.is_typed and (column.identity or column.default or column.is_nullable):
                raise sql_error("55000", f'column "{column.name}" must be NOT NULL, without a default or an identity')
            self._set_identity(parser.with_generation(column))
        elif not has_identity:
            if not word.endswith("exists"):
                raise sql_error("55000", f'column "{column.name}" of relation "{self._name}" is not an identity column')
        elif word.startswith("drop"):
            identities.drop_sequence(self._editor, column)
            self._set_identity(replace(column, identity="", identity_options="", default=""))
        elif word.startswith("restart"):
            identities.restart(
                self._editor, self._table, column, None if parser.word in (",", "", "set") else parser.integer()
            )
        elif parser.take("cache"):
            identities.set_cache_count(self._editor, self._table, column, parser.integer())
        elif when := parser.take("generated always", "generated by default"):
            self._editor.rewrite_table(with_column(self._table, replace(column, identity=when.partition(" ")[2])))
        else:
            raise unsupported("a change of the options of an identity", "drop the identity, and add it again")
        if parser.word in ("set", "restart"):
            self._alter_identity(parser, column_in(self._table, column.name))

    def _set_identity(self, column: ColumnDefinition) -> None:
        column = with_resolved_type(self._editor, replace(column, is_typed=True))
        rebuild(self._editor, with_column(self._table, with_compiled_values(self._editor, self._table, column)))

    def drop_column(self, name: str, *, cascades: bool) -> None:
        """Drop a column, with its constraints and indexes."""
        editor, column = self._editor, column_in(self._table, name)
        for other in (one for one in self._table.columns if folded(name) in mentioned(one.generated)):
            if not cascades:
                raise refuse_dependent(f'"{name}"', f'the column "{other.name}"')
            self.drop_column(other.name, cascades=True)
        trigger_definitions.drop_with_column(editor, self._name, column.name, cascades=cascades)
        drop_users(editor, self._name, column.name, cascades=cascades)
        for child, key in list(editor.catalog.referrers(self._name)):
            if folded(name) in map(folded, key.parent_columns):
                drop_reference(editor, child.name, key, name, cascades=cascades)
        for index in (one for one in self._table.all_indexes if folded(name) in columns_of(one)):
            drop_index(editor, index.name)
        identities.drop_sequence(editor, column)
        old = self._table
        table = replace(old, constraints=tuple(one for one in old.constraints if column.name not in one.columns))
        shorter = replace(table, columns=tuple(one for one in old.columns if one.name != column.name))
        if not shorter.columns or any(
            column.name in one.columns and not (one.check or one.parent) for one in old.constraints
        ):
            rebuild(editor, shorter)
        elif editor.has_row(self._name) or users_of(editor, self._name):
            editor.rewrite_table(table)
            drop_field(editor, self._name, name)
        else:  # SQLite would parse the whole schema several times
            editor.rewrite_table(shorter)
        drop_owned(editor, self._name, name)

    # -- constraints --------

    def _constraint(self, name: str) -> ConstraintDefinition:
        for one in self._table.constraints:
            if folded(one.name) == folded(name):
                return one
        # The old backends make an index for a unique constraint.
        if (
            (index := self._editor.catalog.index(name))
            and index in self._table.indexes
            and index.is_unique
            and not index.is_typed
        ):
            return ConstraintDefinition(index.name, "unique", index.columns, index=index)
        raise sql_error("42704", f'constraint "{name}" of relation "{self._name}" does not exist')

    def _add_constraint(self, one: ConstraintDefinition) -> None:
        editor = self._editor
        if one.index is not None and not one.index.parts:  # USING INDEX
            old = find_index(editor, one.index.name)
            if (
                old not in self._table.indexes
                or not old.is_unique
                or old.condition
                or len(old.columns) < len(old.parts)
            ):
                raise sql_error("42809", f'"{old.name}" is not a plain unique index of "{self._name}"')
            one = replace(one, name=one.name or old.name, columns=old.columns, index=None)
            if one.kind == "unique":
                new = replace(old, name=one.name, is_deferrable=one.is_deferrable, is_deferred=one.is_deferred)
                relabel_index(editor, old, replace(new, constraint="unique"))
                return
            drop_index(editor, old.name)
        table = with_constraint(editor, self._table, one)
        if one.index is not None:
            add_index(editor, replace(one.index, table=self._name))
        elif one.kind == "primary key":
            rebuild(editor, table)
        else:
            if one.is_valid:
                validate(editor, self._name, table.constraints[-1])
            elif one.check:  # SQLite does not look for the functions in a text that is replaced
                editor.query(f"SELECT 1 FROM {quoted(self._name)} WHERE {table.constraints[-1].stored} LIMIT 0")
            editor.rewrite_table(table)

    def release_key(self, name: str, *, cascades: bool) -> None:
        """Drop the foreign keys that need a constraint or an index."""
        table = self._table
        for child, key in list(self._editor.catalog.referrers(self._name)):
            if has_key(table, key.parent_columns) and not has_key(table, key.parent_columns, without=name):
                drop_reference(self._editor, child.name, key, name, cascades=cascades)

    def _drop_constraint(self, name: str, *, cascades: bool) -> None:
        one = self._constraint(name)
        if one.check or one.parent:
            self._editor.rewrite_table(without_constraint(self._table, one.name))
            return
        self.release_key(one.name, cascades=cascades)
        if one.kind == "primary key":
            drop_key_users(self._editor, self._name, one.name, cascades=cascades)
        if one.index is not None:
            drop_index(self._editor, one.name)
        else:
            rebuild(self._editor, without_constraint(self._table, one.name))

    def relabel(self, constraint: str, /, **fields: Any) -> None:
        """Change fields of a constraint that no row depends on."""
        old, table = self._constraint(constraint), self._table
        if (new := replace(old, **fields)).name != old.name and any(one.name == new.name for one in table.constraints):
            raise sql_error("42710", f'constraint "{new.name}" for relation "{self._name}" already exists')
        if old.index is not None:
            relabel_index(self._editor, old.index, replace(old.index, name=new.name, comment=new.comment))
        else:
            self._editor.rewrite_table(
                replace(table, constraints=tuple(new if one == old else one for one in table.constraints))
            )

    # -- names --------

    def _avoid_other_sequence(self, new_name: str) -> None:
        """Keep the name of the ids if another sequence has the one that they would get with a new name of the table."""
        table = replace(self._editor.find(self._name, "table", "virtual"), name=new_name)
        key = identities.rowid_column(table)
        if key and key.is_typed and identities.ids_name(table, key) in all_sequences(self._editor.query):
            separate_ids(self._editor, self._name)

    def _rename(self, parser: DefinitionParser) -> None:
        editor, what = self._editor, parser.take("to", "constraint", "column")
        old = self._name if what == "to" else (parser.name(), parser.expect("to"))[0]
        new = parser.name()
        if what == "constraint":
            self.relabel(old, name=new)
            return
        if what == "to" and not editor.site.is_strict:
            self._avoid_other_sequence(new)
        users = users_of(editor, self._name)
        if (table := editor.find(self._name, "table", "virtual")).kind == "table":
            editor.rewrite_table(table)  # constraints keep the names that they were given
        if what == "to":
            rename_table(editor, old, new)
        else:
            column = column_in(table, self._check_spelling(old))
            if old == new or folded(old) != folded(new):
                self._require_free(new)
            rename_column(editor, self._name, column.name, new)
        rename_in_sources(editor, users, table, old, new)
        if what == "to":
            rename_owner(editor, (old,), (new,))
            follow_ids(editor, table, editor.find(new, "table", "virtual"))
        else:
            trigger_definitions.rename_column(editor, self._name, old, new)
            rename_owner(editor, (self._name, old), (self._name, new))
            follow_ids(editor, table, self._table)
