"""What clients and nodes both know about SQL databases. It is internal, and loads SQLite."""

from quorate.sqlcore.block_index import EMPTY_NODE, BlockIndex, find_block, find_tag
from quorate.sqlcore.changes import ZEROS, Changes, View
from quorate.sqlcore.error_codes import temporary_failure, with_code
from quorate.sqlcore.free_pages import page_bytes_of
from quorate.sqlcore.layout import (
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
    page_name,
)
from quorate.sqlcore.versions import NewVersion

__all__ = [
    "BLOCK_BYTES",
    "EMPTY_NODE",
    "FANOUT",
    "FORMAT",
    "HEADER_BYTES",
    "LAST_PART",
    "NAME_BYTES",
    "NO_TAG",
    "PREFIX",
    "SCHEMA_COOKIE",
    "TAG_BYTES",
    "ZEROS",
    "BlockIndex",
    "Changes",
    "Head",
    "Layout",
    "NewVersion",
    "ReaderNote",
    "Record",
    "View",
    "block_count",
    "decode",
    "encode",
    "find_block",
    "find_tag",
    "page_bytes_of",
    "page_name",
    "temporary_failure",
    "with_code",
]
