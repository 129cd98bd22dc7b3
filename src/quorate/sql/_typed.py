"""What Django and the command line need of typed connections. Importing it loads the compiler."""

from quorate.sql.dbapi.statements import words_of
from quorate.sql.typed.float_literals import FloatLiteral
from quorate.sql.typed.schema.catalog import Catalog, Hints
from quorate.sql.typed.schema.upgrade import lock_database, untyped_columns, upgrade
from quorate.sql.typed.schema.upgrade_checks import keeping_generated_values, row_key, unfit_row
from quorate.sqlbase.syntax.plain_statements import COMPILED_VERBS
from quorate.sqlbase.syntax.reader import TYPE_NAMES, Reader, literal, unsupported
from quorate.sqlbase.syntax.schema_model import TableDefinition

__all__ = [
    "COMPILED_VERBS",
    "TYPE_NAMES",
    "Catalog",
    "FloatLiteral",
    "Hints",
    "Reader",
    "TableDefinition",
    "keeping_generated_values",
    "literal",
    "lock_database",
    "row_key",
    "unfit_row",
    "unsupported",
    "untyped_columns",
    "upgrade",
    "words_of",
]
