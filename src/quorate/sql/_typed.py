"""What Django and the command line need of typed connections. Importing it loads the compiler."""

from quorate.sql.dbapi.statements import words_of
from quorate.sql.typed.float_literals import FloatLiteral
from quorate.sql.typed.plain_statements import COMPILED_VERBS
from quorate.sql.typed.schema.catalog import Catalog, Hints
from quorate.sql.typed.schema.model import TableDefinition
from quorate.sql.typed.schema.upgrade import lock_database, untyped_columns, upgrade
from quorate.sql.typed.schema.upgrade_checks import keeping_generated_values, row_key, unfit_row
from quorate.sql.typed.syntax import TYPE_NAMES, Reader, literal, unsupported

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
