"""Compares two databases. Each server hashes its own rows, so none crosses the network again."""

import json
from collections.abc import Sequence
from typing import Final

from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.session import quoted_text

# The first query writes one query for each table and sequence, and `\gexec` runs them. The settings give a row the
# same text on any server. Columns are sorted by name, because a dump may move the inherited ones. Of the tables of an
# extension, a dump has only the rows that the extension has marked as the user's. A generated `tsvector` is left out:
# the copy computes it again, with the stemmers and the lower case that its own queries use.
_SCRIPT: Final = r"""SET search_path = pg_catalog; SET row_security = off; SET statement_timeout = 0;
SET TimeZone = 'UTC'; SET DateStyle = 'ISO, YMD'; SET IntervalStyle = 'postgres'; SET bytea_output = 'hex';
SET lc_monetary = 'C'; SET extra_float_digits = {digit_count};
SELECT CASE relkind
  WHEN 'S' THEN format('SELECT json_build_array(%L, ''the value '' || last_value || CASE WHEN is_called THEN '''' '
    'ELSE '' unused'' END) FROM %s', 'the sequence ' || c.oid::regclass, c.oid::regclass)
  ELSE format('SELECT json_build_array(%L, count(*) || '' rows'', '
    'sum((''x'' || left(md5(ROW(%s)::text), 15))::bit(60)::bigint)) FROM ONLY %s %s', 'the table ' || c.oid::regclass,
    (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname::text COLLATE "C") FROM pg_attribute a
     WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
       AND (atttypid <> 'tsvector'::regtype OR coalesce(to_json(a) ->> 'attgenerated', '') = '')),
    c.oid::regclass, extcondition[array_position(extconfig, c.oid)]) END
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  LEFT JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'
  LEFT JOIN pg_extension e ON e.oid = refobjid
WHERE relkind IN ('r', 'S') AND nspname !~ '^pg_' AND nspname <> ALL (ARRAY[{schemas}]::name[])
  AND (e.oid IS NULL OR c.oid = ANY (extconfig) AND extname <> ALL (ARRAY[{extensions}]::name[]))
\gexec
SELECT json_build_array('the large objects', count(*) || ' objects',
  sum(('x' || left(md5(oid || md5(lo_get(oid))), 15))::bit(60)::bigint)) FROM pg_largeobject_metadata;
"""


def script_of(*, source_version: int, excluded_schemas: Sequence[str], excluded_extensions: Sequence[str]) -> str:
    """Return the script that `contents` runs on both sides."""
    return _SCRIPT.format(
        # Before version 12, the same float has other digits beyond those that are certain.
        digit_count=3 if source_version >= 12 else 0,
        schemas=", ".join(map(quoted_text, ["information_schema", *excluded_schemas])),
        extensions=", ".join(map(quoted_text, excluded_extensions)),
    )


def contents(clients: Clients, place: Place, script: str) -> dict[str, list[object]]:
    """Return for each table and sequence, and for the large objects: a description, and the hash if there is one."""
    rows = map(json.loads, clients.query(place, script).split("\n")[:-1])
    return {name: values for name, *values in rows}


def differences(source: dict[str, list[object]], copy: dict[str, list[object]]) -> list[str]:
    """Return a sentence for each thing that differs."""
    found = []
    for name in sorted(source.keys() | copy.keys()):
        if name not in source or name not in copy:
            found.append(f"{name} is only in the {'source' if name in source else 'copy'}")
        elif source[name][0] != copy[name][0]:
            found.append(f"{name} has {source[name][0]} in the source, and {copy[name][0]} in the copy")
        elif source[name] != copy[name]:
            found.append(f"{name} has other values in the source than in the copy")
    return found
