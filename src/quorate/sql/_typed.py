"""What Django and the command line need of typed connections. Importing it loads the compiler."""

from quorate.sql.dbapi.statements import statements_in, words_of
from quorate.sql.typed.schema.catalog import Catalog, Hints
from quorate.sql.typed.schema.model import ColumnDefinition, IndexDefinition, TableDefinition
from quorate.sql.typed.schema.upgrade import untyped_columns, upgrade
from quorate.sql.typed.syntax import Reader, literal, unsupported

__all__ = [
    "Catalog",
    "ColumnDefinition",
    "Hints",
    "IndexDefinition",
    "Reader",
    "TableDefinition",
    "literal",
    "statements_in",
    "unsupported",
    "untyped_columns",
    "upgrade",
    "words_of",
]
