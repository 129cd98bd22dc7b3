"""Writes and reads names as PostgreSQL does."""

import json
import re
from typing import Final

from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import sql_error

_KEYWORD_TEXT: Final = (
    "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case "
    "cast char character check coalesce collate collation column concurrently constraint create cross "
    "current_catalog current_date current_role current_schema current_time current_timestamp current_user dec "
    "decimal default deferrable desc distinct do else end except exists extract false fetch float for foreign freeze "
    "from full grant greatest group grouping having ilike in initially inner inout int integer intersect interval "
    "into is isnull join lateral leading least left like limit localtime localtimestamp national natural nchar none "
    "normalize not notnull null nullif numeric offset on only or order out outer overlaps overlay placing position "
    "precision primary real references returning right row select session_user setof similar smallint some substring "
    "symmetric table tablesample then time timestamp to trailing treat trim true union unique user using values "
    "varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest "
    "xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable"
)
_KEYWORDS: Final = frozenset(_KEYWORD_TEXT.split())
_PLAIN: Final = re.compile(r"[a-z_][a-z0-9_]*+")
# Every character beyond ASCII counts as a letter.
_PART: Final = re.compile(
    r'\s*+(?:"((?:[^"]|"")++)"|([A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*+))\s*+(\.?)', re.ASCII
)


@function("quote_ident(text) -> text", is_storable=False)
def quote_ident(name: str) -> str:
    """Return a name as SQL, with quotes only if it needs them."""
    if _PLAIN.fullmatch(name) and name not in _KEYWORDS:
        return name
    return '"' + name.replace('"', '""') + '"'


@function("pg_get_keywords() -> word text", role="set", is_storable=False)
def _keywords() -> str:
    return json.dumps(sorted(_KEYWORDS))


@function("parse_ident(text) -> text[]", "parse_ident(text, bool) -> text[]", is_storable=False)
def _parse_ident(text: str, is_strict: int = 1) -> str:
    parts = []
    offset = 0
    while found := _PART.match(text, offset):
        in_quotes, bare, dot = found.groups()
        parts.append(in_quotes.replace('""', '"') if in_quotes else bare.encode().lower().decode())
        offset = found.end()
        if not dot:
            if is_strict and offset < len(text):
                break
            return json.dumps(parts, ensure_ascii=False, separators=(",", ":"))
    raise sql_error("22023", f'string is not a valid identifier: "{text:.200}"')
