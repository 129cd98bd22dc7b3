"""Finds the enum types of the columns of a query, for CREATE TABLE AS.

The compiler knows only the labels of a value, and two types can have the same labels. In that case the query is
compiled once more, for a schema in which each type has its own name as an additional, last label.
"""

from msgspec.structs import replace

from quorate.sql.typed.prepared import TypedSchema
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.views import compiled_for
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.values import labels_of


class _TracingSchema(TypedSchema):
    def __init__(self, editor: Editor) -> None:
        super().__init__(b"", 0, editor.catalog)
        self._editor = editor
        self.enums = {name: (*labels, name) for name, labels in editor.catalog.enums().items()}.copy

    def relation(self, name: str) -> Relation | None:
        """See `Relations`."""
        relation = super().relation(name)
        table = self.catalog.describe(name)
        if relation is None or table is None or not any(one.labels for one in table.columns):
            return relation
        origins = [one.enum for one in table.columns]
        if table.kind == "view" and table.is_typed:
            origins = self.origins(table.query)
        enums = self.enums()
        pairs = zip(table.columns, origins, strict=False)
        columns = tuple(replace(column, labels=enums.get(origin, ())) for column, origin in pairs)
        return relation._replace(columns=relation_of(replace(table, columns=columns)).columns)

    def origins(self, query: str) -> list[str]:
        """See `enum_types_of`."""
        names = {labels: name for name, labels in self.enums().items()}
        return [names.get(labels_of(one.collation), "") for one in compiled_for(self, self._editor, query).columns]


def enum_types_of(editor: Editor, query: str, columns: tuple[ColumnDefinition, ...]) -> list[str]:
    """Return the name of the enum type of each column of a query, or the empty text."""
    enums = editor.catalog.enums()
    names = []
    for column in columns:
        candidates = [name for name, labels in enums.items() if labels and labels == column.labels]
        if len(candidates) > 1:
            return _TracingSchema(editor).origins(query)
        names.append(candidates[0] if candidates else "")
    return names
