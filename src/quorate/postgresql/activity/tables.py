"""Reads the notable tables and indexes of a few databases.

It reads only the catalogs and the counters. `pg_relation_size` and `pg_get_indexdef` would lock each table, and so wait
behind a migration. The server does the sorting, so the number of statements and the size of the answer do not depend on
the number of tables.
"""

import contextlib
import heapq
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from quorate.kernel.errors import Refused
from quorate.postgresql.activity.facts import Index, Statement, Table, Tables
from quorate.postgresql.activity.index_hints import ScannedTable, missing_indexes, tables_named_by
from quorate.postgresql.activity.queries import LIMITS, SILENCE_S, read_json
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_text

DATABASE_COUNT_MAX: Final = 5
ROW_COUNT_MAX: Final = 20
# No further database or standby is asked after this time.
_BUDGET_S: Final = 3.0
_STANDBY_SILENCE_S: Final = 1.0
_NAME_COUNT_MAX: Final = 1_000
# The server scans a smaller table faster than an index.
_SCANNED_PAGE_COUNT_MIN: Final = 20
_SCANNED_COUNT_MAX: Final = 50
# Such an index costs nothing, and its table may need it later. Those of tickets and receipts are not listed either.
_EMPTY_INDEX_PAGE_COUNT: Final = 2

# The cluster's own sessions make `postgres` look busy.
_DATABASES: Final = """SELECT coalesce(json_agg(datname
  ORDER BY datname = 'postgres', pg_stat_get_db_tuples_returned(oid) DESC, datname), '[]')
FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2"""
_RELATIONS: Final = f"""WITH own AS MATERIALIZED (
  SELECT oid, relname, relkind, relpages::int8, reltuples, reltoastrelid FROM pg_class
  WHERE oid >= 16384 AND relpersistence <> 't' AND relkind IN ('r', 'm', 't', 'i')
), indexes AS (
  SELECT indrelid AS oid, sum(relpages) AS pages FROM pg_index JOIN own ON own.oid = indexrelid GROUP BY 1
), measured AS MATERIALIZED (
  SELECT t.oid, t.relpages, coalesce(i.pages, 0) AS index_pages,
    t.relpages + coalesce(i.pages, 0) + coalesce(toast.relpages, 0) AS pages,
    greatest(t.reltuples::int8, pg_stat_get_live_tuples(t.oid)) AS live, pg_stat_get_dead_tuples(t.oid) AS dead,
    pg_stat_get_numscans(t.oid) AS scans, pg_stat_get_tuples_returned(t.oid) AS scanned
  FROM own t LEFT JOIN indexes i USING (oid) LEFT JOIN own toast ON toast.oid = t.reltoastrelid
  WHERE t.relkind IN ('r', 'm')
), notable AS (
  (SELECT *, false AS is_scanned FROM measured ORDER BY pages DESC, live DESC LIMIT {ROW_COUNT_MAX})
  UNION ALL (SELECT *, false FROM measured WHERE dead > 0 ORDER BY dead DESC LIMIT {ROW_COUNT_MAX})
  UNION ALL (SELECT *, true FROM measured
    WHERE (relpages >= {_SCANNED_PAGE_COUNT_MIN} OR live >= 5000) AND scans > 0 AND scanned > 0
    ORDER BY oid IN (SELECT oid FROM pg_class WHERE relname = ANY ({{names}})) DESC, scanned DESC
    LIMIT {_SCANNED_COUNT_MAX})
), unused AS (
  SELECT indexrelid, indrelid, relpages FROM pg_index JOIN own ON own.oid = indexrelid
  WHERE NOT (indisunique OR indisexclusion) AND indisvalid AND pg_stat_get_numscans(indexrelid) = 0
    AND relpages > {_EMPTY_INDEX_PAGE_COUNT} AND NOT starts_with(relname, 'quorate_')
  ORDER BY relpages DESC LIMIT {ROW_COUNT_MAX}
), page AS (SELECT current_setting('block_size')::int8 AS bytes)
SELECT json_build_object('tables', (SELECT coalesce(json_agg(json_build_object(
  'table', json_build_object('database', current_database(), 'name', n.oid::regclass::text,
    'size_bytes', pages * bytes, 'index_bytes', index_pages * bytes, 'row_count', live, 'dead_row_count', dead,
    'vacuumed_s_ago', abs(round(extract(epoch FROM
      now() - greatest(pg_stat_get_last_vacuum_time(n.oid), pg_stat_get_last_autovacuum_time(n.oid))))),
    'scan_count', scans, 'scanned_row_count', scanned),
  'page_count', relpages, 'is_scanned', is_scanned,
  'names', ARRAY(SELECT relname FROM pg_class WHERE oid IN (n.oid, pg_partition_root(n.oid))),
  'columns', (SELECT coalesce(json_object_agg(attname, quote_ident(attname)), '{{{{}}}}') FROM pg_attribute
    WHERE is_scanned AND attrelid = n.oid AND attnum > 0 AND NOT attisdropped),
  'in_expressions', ARRAY(SELECT attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid
    WHERE is_scanned AND indrelid = n.oid AND indisvalid AND indpred IS NULL
      AND strpos(indexprs::text, ':varattno ' || attnum || ' ') > 0),
  'indexes', ARRAY(SELECT (
    SELECT json_agg(coalesce(attname, '') ORDER BY place) FROM unnest(indkey) WITH ORDINALITY AS key (number, place)
      LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = number WHERE place <= indnkeyatts
  ) FROM pg_index WHERE is_scanned AND indrelid = n.oid AND indisvalid AND indpred IS NULL)
)), '[]') FROM notable n, page), 'unused', (SELECT coalesce(json_object_agg(indexrelid, json_build_object(
  'database', current_database(), 'name', indexrelid::regclass::text, 'table', indrelid::regclass::text,
  'size_bytes', relpages * bytes, 'unused_s', least({{primary_s}}, abs(round(extract(epoch FROM
    now() - (SELECT stats_reset FROM pg_stat_database WHERE datname = current_database())))))
)), '{{{{}}}}') FROM unused, page))"""
_SCANNED_INDEXES: Final = "SELECT oid FROM unnest('{{{}}}'::oid[]) AS oid WHERE pg_stat_get_numscans(oid) > 0"


class _Relations(msgspec.Struct, frozen=True):
    # A table may be here more than once.
    tables: list[ScannedTable]
    # By their OIDs.
    unused: dict[int, Index]


def read_tables(
    primary: Login,
    standbys: Sequence[Login],
    wanted: str,
    statements: Sequence[Statement],
    primary_s: float,
    *,
    has_absent_standby: bool = False,
) -> Tables:
    """Return the tables of one database, or of the busiest ones. Raise SqlFailed, or Refused for an unknown name.

    Args:
        primary: the login at its server.
        standbys: the servers whose reports may use an index.
        wanted: the name of a database, or "".
        statements: the costliest ones.
        primary_s: for how long the server has been the primary.
        has_absent_standby: whether a further standby does not replicate, and so is not asked.
    """
    deadline_s = time.monotonic() + _BUDGET_S
    with Session(primary, SILENCE_S) as session:
        names = read_json(session, _DATABASES, list[str])
    if wanted and wanted not in names:
        raise Refused(f"there is no database {wanted[:70]!r} that accepts connections")
    costs_ms = Counter[str]()
    for statement in statements:
        costs_ms[statement.database] += round(statement.total_ms)
    names.sort(key=lambda name: -costs_ms[name])
    examined, notes, tables, unused = [], [], [], []
    for name in [wanted] if wanted else names[:DATABASE_COUNT_MAX]:
        if time.monotonic() > deadline_s:
            break
        try:
            with Session(replace(primary, database=name), SILENCE_S) as session:
                found = read_json(session, _relations_query(name, statements, primary_s), _Relations)
        except SqlFailed as cause:
            notes.append(f"The database {name} cannot be examined now: {cause}")
            continue
        examined.append(name)
        tables += found.tables
        scans = [_used_on_standby(found.unused, replace(login, database=name), deadline_s) for login in standbys]
        unused += [index for oid, index in found.unused.items() if not any(oid in used for used in scans if used)]
        if found.unused and (None in scans or has_absent_standby):
            notes.append(f"A standby has not answered, so its reports may use indexes of {name} that seem unused.")
    scanned = [table for table in tables if table.is_scanned]
    return Tables(
        databases=examined,
        other_databases=sorted([name for name in names if name not in examined][:_NAME_COUNT_MAX]),
        missing_indexes=missing_indexes(scanned, statements)[:ROW_COUNT_MAX],
        largest=_first(tables, lambda table: table.size_bytes + 1),
        most_scanned=_first(scanned, lambda table: table.scanned_row_count),
        most_dead=_first(tables, lambda table: table.dead_row_count),
        unused_indexes=heapq.nlargest(ROW_COUNT_MAX, unused, key=lambda index: index.size_bytes),
        notes=notes,
    )


def _relations_query(database: str, statements: Sequence[Statement], primary_s: float) -> str:
    """The counters of scans may cover years, so the tables of the last hour's statements come first."""
    own = [statement for statement in statements if statement.database == database]
    names = ", ".join(quoted_text(name) for name in tables_named_by(own))
    return _RELATIONS.format(names=f"ARRAY[{names}]::name[]", primary_s=round(primary_s))


def _first(tables: Sequence[ScannedTable], weight: Callable[[Table], int]) -> list[Table]:
    distinct = dict.fromkeys(scanned.table for scanned in tables if weight(scanned.table))
    return heapq.nlargest(ROW_COUNT_MAX, distinct, key=weight)


def _used_on_standby(indexes: dict[int, Index], standby: Login, deadline_s: float) -> set[int] | None:
    """Each server counts only its own scans. Return None without an answer."""
    if indexes and time.monotonic() < deadline_s:
        with contextlib.suppress(SqlFailed), Session(standby, _STANDBY_SILENCE_S) as session:
            return {int(oid) for (oid,) in session.rows(LIMITS + _SCANNED_INDEXES.format(",".join(map(str, indexes))))}
    return None
