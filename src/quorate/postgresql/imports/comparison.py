"""Compares two databases. Each server hashes its own rows, so none crosses the network again."""

import json
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.session import quoted_text

SETTINGS: Final = (
    "SET search_path = pg_catalog",
    "SET row_security = off",
    "SET statement_timeout = 0",
    "SET TimeZone = 'UTC'",
    "SET DateStyle = 'ISO, YMD'",
    "SET IntervalStyle = 'postgres'",
    "SET bytea_output = 'hex'",
    "SET lc_monetary = 'C'",
    "SET extra_float_digits = 3",
)
"""With these, a row has the same text on any server."""
# This writes one query for each table and sequence. Columns are sorted by name, because a dump may move the inherited
# ones. Of the tables of an extension, a dump has only the rows that the extension has marked as the user's. Each
# generated column has a hash of its own: the copy computes it again, with the lower case, the stemmers and the
# libraries that its own queries use. Names have no quotes, because the version decides which need them.
_QUERIES: Final = """SELECT {columns}CASE relkind
  WHEN 'S' THEN format('SELECT json_build_array(%L, ''the value '' || last_value || CASE WHEN is_called THEN '''' '
    'ELSE '' unused'' END) FROM %s', 'the sequence ' || title, c.oid::regclass)
  ELSE format('SELECT json_build_array(%L, count(*) || '' rows'', '
    '{hash}, json_object(ARRAY[%s]::text[])) FROM ONLY %s %s', 'the table ' || title, copied, generated,
    c.oid::regclass, extcondition[array_position(extconfig, c.oid)]) END
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  LEFT JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'
  LEFT JOIN pg_extension e ON e.oid = refobjid,
  concat(nspname, '.', relname) AS title,
  LATERAL (SELECT string_agg(quote_ident(name), ', ' ORDER BY name COLLATE "C") FILTER (WHERE NOT is_generated)
        AS copied,
      string_agg(format('%L, {hash}::text', title || '.' || name, quote_ident(name)), ', ')
        FILTER (WHERE is_generated) AS generated
    FROM (SELECT attname::text AS name, coalesce(to_json(a) ->> 'attgenerated', '') <> '' AS is_generated
      FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS attributes) AS columns
WHERE relkind IN ('r', 'S') AND nspname !~ '^pg_' AND nspname <> ALL (ARRAY[{schemas}]::name[])
  AND (e.oid IS NULL OR c.oid = ANY (extconfig) AND extname <> ALL (ARRAY[{extensions}]::name[]))"""
_LARGE_OBJECTS: Final = """SELECT json_build_array('the large objects', count(*) || ' objects',
  sum(('x' || left((WITH RECURSIVE parts (next_offset, digest) AS (SELECT 0::bigint, o.oid::text UNION ALL
    SELECT CASE length(part) WHEN {part_bytes} THEN next_offset + {part_bytes} END, md5(digest || md5(part))
    FROM parts, lo_get(o.oid, next_offset, {part_bytes}) AS part WHERE next_offset IS NOT NULL
  ) SELECT digest FROM parts WHERE next_offset IS NULL), 15))::bit(60)::bigint)) FROM pg_largeobject_metadata o;
"""
# A value has at most 1 GB, and a large object up to 4 TB. So it is read in parts.
_PART_BYTES: Final = 1 << 20
# Of some columns, inside a string of SQL.
_HASH: Final = "sum((''x'' || left(md5(ROW(%s)::text), 15))::bit(60)::bigint)"


class Content(NamedTuple):
    """What a server says about a table, a sequence or the large objects."""

    description: str
    digest: int | None = None
    # By the name of each generated column, with its table.
    generated: Mapping[str, str | None] = {}


def script_of(*, source_version: int, excluded_schemas: Sequence[str], excluded_extensions: Sequence[str]) -> str:
    """Return the script that `contents` runs on both sides."""
    # Before version 12, the same float has other digits beyond those that are certain.
    settings = [*SETTINGS] if source_version >= 12 else [*SETTINGS, "SET extra_float_digits = 0"]
    queries = _queries("", excluded_schemas, excluded_extensions)
    return f"{'; '.join(settings)};\n{queries}\n\\gexec\n{_LARGE_OBJECTS.format(part_bytes=_PART_BYTES)}"


def listing_of(excluded_schemas: Sequence[str], excluded_extensions: Sequence[str]) -> str:
    """Return a query for the schema, the name and the size of each table, and for the query of its `Content`."""
    return _queries("nspname, relname, pg_table_size(c.oid), ", excluded_schemas, excluded_extensions)


def _queries(columns: str, excluded_schemas: Sequence[str], excluded_extensions: Sequence[str]) -> str:
    return _QUERIES.format(
        columns=columns,
        hash=_HASH,
        schemas=", ".join(map(quoted_text, ["information_schema", "quorate_move", *excluded_schemas])),
        extensions=", ".join(map(quoted_text, excluded_extensions)),
    )


def contents(clients: Clients, place: Place, script: str) -> dict[str, Content]:
    """Return those of a database, by their names."""
    rows = map(json.loads, clients.query(place, script).split("\n")[:-1])
    return {name: Content(*values) for name, *values in rows}


def differences(source: dict[str, Content], copy: dict[str, Content]) -> list[str]:
    """Return a sentence for each thing that differs, apart from generated columns."""
    found = []
    for name in sorted(source.keys() | copy.keys()):
        if name not in source or name not in copy:
            found.append(f"{name} is only in the {'source' if name in source else 'copy'}")
        elif source[name].description != copy[name].description:
            found.append(
                f"{name} has {source[name].description} in the source, and {copy[name].description} in the copy"
            )
        elif source[name].digest != copy[name].digest:
            found.append(f"{name} has other values in the source than in the copy")
    return found


def other_generated_values(source: dict[str, Content], copy: dict[str, Content]) -> list[str]:
    """Return the generated columns that have other values in a copy without `differences`."""
    return sorted(
        column
        for name, content in copy.items()
        for column, digest in content.generated.items()
        if source[name].generated.get(column) != digest
    )
