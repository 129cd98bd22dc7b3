"""The texts of defaults, constraints and indexes, in PostgreSQL's spelling."""

import json
import sqlite3
from collections.abc import Iterable
from contextlib import suppress

from msgspec.structs import replace

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.local_times import with_literals_in
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sql.typed.system.expressions import expression_text
from quorate.sql.typed.system.objects import PgRelation, SchemaObjects
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, ConstraintDefinition, IndexDefinition, IndexPart
from quorate.sqlbase.values import TEXT, labels_of, quote_ident


def _names(names: Iterable[str]) -> str:
    return f"({', '.join(map(quote_ident, names))})"


def index_columns(objects: SchemaObjects, relation: PgRelation) -> list[ColumnDefinition]:
    """Return the keys and included columns of an index, with their names and types."""
    assert relation.index is not None, "it is an index"
    columns: dict[str, ColumnDefinition] = {}
    for part in (*relation.index.parts, *map(IndexPart, relation.index.include)):
        column = relation.table.column(part.column) or ColumnDefinition("expr")
        if part.expression:
            with suppress(sqlite3.Error):  # it has SQLite's syntax
                value = compile_expression(part.expression, relation_of(relation.table), relations=objects.relations)
                column = ColumnDefinition(
                    value.name or "expr", value.type, value.is_varchar, labels=labels_of(value.collation)
                )
        names = (f"{column.name}{number or ''}" for number in range(len(columns) + 1))
        name = next(one for one in names if one not in columns)
        bare = ColumnDefinition(name, column.type, column.is_varchar, enum=column.enum, labels=column.labels)
        columns[name] = replace(bare, collation=part.collation or column.collation)
    return list(columns.values())


class DefinitionTexts:
    """Those of one table or index. A pretty text has fewer parentheses, and no schema."""

    def __init__(self, objects: SchemaObjects, relation: PgRelation, *, is_pretty: bool = False) -> None:
        self._objects = objects
        self._relation = relation
        self._is_pretty = is_pretty

    def expression(self, source: str, target: str = TEXT.name) -> str:
        """Return an expression. A literal gets the target as its type."""
        table = relation_of(self._relation.table)
        return expression_text(source, {table.name: table}, self._objects.relations, target, is_pretty=self._is_pretty)

    def default(self, column: ColumnDefinition) -> str:
        """Return the default or the generation of a column."""
        for one in self._relation.dependents:
            if column.identity and one.column is column:
                return f"nextval({literal(quote_ident(one.name))}::regclass)"
        if column.type.name == "timestamptz" and column.stored.default.startswith("'"):  # the source may lack its zone
            return self.expression(column.stored.default, column.type.name)
        return self.expression(column.generated or column.default, self._objects.type_of(column).name)

    def expressions(self, sources: list[str]) -> str:
        """Return those of an index or a check."""
        return ", ".join(map(self.expression, sources))

    def key(self, part: IndexPart) -> str:
        """Return the column or expression of a part of an index."""
        if part.column:
            return quote_ident(part.column)
        text = self.expression(part.expression)
        with suppress(sqlite3.Error):
            if isinstance(Parser(text).expression(), nodes.FunctionCall) and text.endswith(")"):
                return text
        return f"({text})"

    def _part(self, part: IndexPart) -> str:
        words = [self.key(part)]
        if part.collation:
            words.append(f"COLLATE {quote_ident(part.collation)}")
        if part.operator_class:
            words.append(part.operator_class)
        if part.is_descending:
            words.append("DESC")
        if part.nulls == ("last" if part.is_descending else "first"):
            words.append(f"NULLS {part.nulls.upper()}")
        if part.operator:
            words.append(f"WITH {part.operator}")
        return " ".join(words)

    def _method_and_parts(self, index: IndexDefinition) -> str:
        text = f"USING {index.method} ({', '.join(map(self._part, index.parts))})"
        if index.include:
            text += f" INCLUDE {_names(index.include)}"
        if not index.are_nulls_distinct:
            text += " NULLS NOT DISTINCT"
        if index.options:
            pairs = (one.split("=", 1) for one in index.options)
            options = (f"{name}={value if quote_ident(value) == value else literal(value)}" for name, value in pairs)
            text += f" WITH ({', '.join(options)})"
        return text

    def index(self) -> str:
        """Return CREATE INDEX."""
        index = self._relation.index
        owner = self._relation.owner
        assert index and owner, "it is an index"
        verb = "CREATE UNIQUE INDEX" if index.is_unique else "CREATE INDEX"
        table = quote_ident(owner.name) if self._is_pretty else owner.qualified
        plain = replace(index, parts=tuple(replace(one, operator="") for one in index.parts))
        text = f"{verb} {quote_ident(index.name)} ON {table} {self._method_and_parts(plain)}"
        return f"{text} WHERE {self.expression(index.condition)}" if index.condition else text

    def constraint(self, one: ConstraintDefinition) -> str:
        """Return what follows the name of a constraint."""
        index = one.index or IndexDefinition("")
        words = [one.kind.upper()]
        if one.check:
            with with_literals_in(zone_of_literals(one.stored)):
                words.append(f"({self.expression(one.check, 'bool')})")
        elif one.kind == "exclude":
            words.append(self._method_and_parts(index))
            if index.condition:
                words.append(f"WHERE ({self.expression(index.condition)})")
        elif one.columns:
            words.append(
                _names(one.columns) if index.are_nulls_distinct else f"NULLS NOT DISTINCT {_names(one.columns)}"
            )
            if index.include:
                words.append(f"INCLUDE {_names(index.include)}")
        clauses = {
            f"REFERENCES {quote_ident(one.parent)}{_names(one.parent_columns)}": one.parent,
            f"ON UPDATE {one.on_update.upper()}": one.on_update != "no action",
            f"ON DELETE {one.on_delete.upper()}": one.on_delete != "no action",
            "DEFERRABLE": one.is_deferrable,
            "INITIALLY DEFERRED": one.is_deferred,
            "NOT VALID": not one.is_valid,
        }
        return " ".join([*words, *(text for text, applies in clauses.items() if applies)])


def expression_cell(objects: SchemaObjects, relation: PgRelation, of: ColumnDefinition | list[str]) -> str | None:
    """Return what pg_get_expr() takes, for the default of a column or for some expressions."""
    both = [DefinitionTexts(objects, relation, is_pretty=is_pretty) for is_pretty in (False, True)]
    if isinstance(of, ColumnDefinition):
        return json.dumps([one.default(of) for one in both])
    return json.dumps([one.expressions(of) for one in both]) if any(of) else None
