"""What clients and nodes both know about SQL databases. It is internal, and loads SQLite."""

from quorate.sqlbase.core import formats, free_pages, messages, versions
from quorate.sqlbase.core.block_index import EMPTY_NODE, BlockIndex, find_block, find_tag
from quorate.sqlbase.core.changes import ZEROS, Changes, View, read_blocks, write_blocks
from quorate.sqlbase.core.error_codes import temporary_failure, with_code
from quorate.sqlbase.core.exclusions import DEFERS, EXCLUSION_PREFIX, Exclusion, exclusion_of
from quorate.sqlbase.core.holders import CLIENT_BYTES, describe_holder, holder_name
from quorate.sqlbase.core.layout import (
    BLOCK_BYTES,
    FANOUT,
    FORMAT,
    HEADER_BYTES,
    LAST_PART,
    NAME_BYTES,
    NO_TAG,
    PREFIX,
    SCHEMA_COOKIE,
    TAG_BYTES,
    Head,
    Layout,
    ReaderNote,
    Record,
    block_count,
    decode,
    encode,
    format_of,
    page_name,
    tag_at,
)
from quorate.sqlbase.core.lexer import (
    POSTGRESQL,
    SQLITE,
    TYPED_SOURCE,
    LexicalRules,
    SqlToken,
    lex,
)
from quorate.sqlbase.core.listing import database_sizes
from quorate.sqlbase.core.row_log import (
    ROW_LOGS,
    RowChange,
    RowDiffersError,
    Values,
    added_references,
    broken_reference,
    children_clause,
    conflicts_of,
    has_orphan,
    identity_of,
    picked,
    read_row,
    removed_parents,
    replay,
)
from quorate.sqlbase.core.schema import (
    ROWID_NAMES,
    TERMS_PREFIX,
    ColumnFacts,
    ForeignKey,
    Schema,
    TableFacts,
    pragma_rows,
)
from quorate.sqlbase.core.schema_listing import SchemaEntry, SchemaListing
from quorate.sqlbase.core.statement_ends import StatementEnds, split_script
from quorate.sqlbase.core.tokens import Tokens, folded, quoted, without_literals
from quorate.sqlbase.core.versions import NewVersion
