"""The indexes that a new major version must rebuild, and their mark after an upgrade in place.

Such an upgrade makes them invalid before any server sees their files, so no query uses them. The mark is a second flag,
which tells them from what a failed CREATE INDEX CONCURRENTLY has left. It is in the catalog, so it outlasts a failover
and a restore, and the commit of a rebuild removes it.
"""

import re
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from quorate.kernel.errors import Refused
from quorate.postgresql.session import Session, SqlFailed

# A function is immutable only within one version: the stemmers, the rules of `unaccent` and the tables of Unicode all
# change, and an index on their results would miss rows in silence. So would one of pg_trgm, which from version 18 on
# folds case by the locale of the database. Source of the latter: "Migration to Version 18" in the release notes.
IS_COMPUTED: Final = r"""indexprs IS NOT NULL OR pg_get_expr(indpred, indrelid) ~ '[\w"]\('
  OR EXISTS (SELECT FROM pg_opclass o WHERE o.oid = ANY (indclass) AND opcname LIKE '%trgm_ops')
    AND (SELECT datlocprovider <> 'c' FROM pg_database WHERE datname = current_database())"""
# An interrupted DROP INDEX CONCURRENTLY can leave the same flags, so they count only for kinds that may be computed.
IS_MARKED: Final = """NOT indisvalid AND indcheckxmin AND indislive AND (indexprs IS NOT NULL OR indpred IS NOT NULL
  OR EXISTS (SELECT FROM pg_opclass o WHERE o.oid = ANY (indclass) AND opcname LIKE '%trgm_ops'))"""
DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1"

# Unlogged tables are empty after an upgrade.
_WILL_BE_MARKED: Final = f"c.relkind = 'i' AND c.relpersistence = 'p' AND indisvalid AND ({IS_COMPUTED})"
MARK: Final = f"""UPDATE pg_index SET indisvalid = false, indcheckxmin = true
FROM pg_class c WHERE c.oid = indexrelid AND {_WILL_BE_MARKED}"""
_IS_CONSTRAINT: Final = "indisunique OR indisexclusion"
_PLANNED: Final = f"""SELECT indexrelid::regclass, {_IS_CONSTRAINT}, pg_relation_size(indexrelid), indrelid::regclass,
  c.relowner::regrole, pg_relation_size(indrelid) / current_setting('block_size')::int, pg_table_size(indrelid),
  substr(pg_get_indexdef(indexrelid), length(format('CREATE %sINDEX %I ON %s ',
    CASE WHEN indisunique THEN 'UNIQUE ' END, c.relname, indrelid::regclass))), t.relispopulated
FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_class t ON t.oid = indrelid
WHERE {_WILL_BE_MARKED} ORDER BY 3 DESC"""
# The functions of an index run with the rights of its table's owner, and here without a search path, as they will in
# the new version. No event trigger fires.
_SAMPLE: Final = """BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL lock_timeout = '30s';
CREATE TEMPORARY TABLE sample AS SELECT * FROM ONLY {table} WHERE ctid < '({page_count},0)' WITH {data};
ALTER TABLE pg_temp.sample OWNER TO {owner}"""
_WHOLE_ROW: Final = re.compile(r'[\w"]\.\*[,)]')
_STAND_IN: Final = "((sample IS NULL))"
_TIMED_BYTES: Final = 32 << 20
_TRIED_BYTES: Final = 64 << 10

_MARKED: Final = f"""SELECT indexrelid::regclass, indisexclusion FROM pg_index JOIN pg_class t ON t.oid = indrelid
WHERE {IS_MARKED} AND ({{condition}}) ORDER BY {_IS_CONSTRAINT} DESC, relpages"""
# An interrupted REINDEX CONCURRENTLY leaves its new index, or else the old one, which has the mark.
_LEFTOVERS: Final = f"""SELECT indexrelid::regclass FROM pg_index i JOIN pg_class c ON c.oid = indexrelid
WHERE NOT indisvalid AND relname ~ '_cc(new|old)[0-9]*$' AND indcheckxmin = (relname ~ '_ccold[0-9]*$') AND EXISTS (
  SELECT FROM pg_index j WHERE j.indrelid = i.indrelid AND j.indkey = i.indkey AND j.indclass = i.indclass
    AND j.indexrelid <> i.indexrelid AND CASE WHEN i.indcheckxmin THEN j.indisvalid ELSE {IS_MARKED} END)"""


class PlannedIndex(NamedTuple):
    """An index that an upgrade in place will rebuild."""

    name: str
    size_bytes: int
    # Whether it enforces a constraint, and so is rebuilt before the new version serves. Only then is it timed.
    is_in_pause: bool
    duration_s: float


def plan(session: Session) -> Iterator[PlannedIndex]:
    """Build each index of a database on a sample of its rows, and undo that. Raise Refused if one cannot be built."""
    for name, is_constraint, size, table, owner, pages, table_size, definition, has_rows in session.rows(_PLANNED):
        share = min(1.0, (_TIMED_BYTES if is_constraint == "t" else _TRIED_BYTES) / max(1, int(table_size)))
        page_count = max(1, round(share * int(pages)))
        try:
            data = "DATA" if has_rows == "t" else "NO DATA"
            session.rows(_SAMPLE.format(table=table, page_count=page_count, data=data, owner=owner))
            began_s = time.monotonic()
            # The sample has another type than a whole row of its table, so an index on whole rows gets a stand-in.
            session.rows(f"CREATE INDEX ON pg_temp.sample {_STAND_IN if _WHOLE_ROW.search(definition) else definition}")
        except SqlFailed as cause:
            if cause.is_passing:
                raise
            raise Refused(
                f"the index {name} of the database {session.login.database} could not be rebuilt: {cause}. If its "
                "function names another one without a schema, give that function SET search_path"
            ) from cause
        duration_s = (time.monotonic() - began_s) * max(1.0, int(pages) / page_count)
        session.rows("ROLLBACK")
        yield PlannedIndex(name, int(size), is_constraint == "t", duration_s if is_constraint == "t" else 0.0)


def marked_names(session: Session) -> list[str]:
    """Return the indexes of a database that wait for their rebuild."""
    return [name for name, _is_exclusion in session.rows(_MARKED.format(condition="true"))]


def rebuild(session: Session, *, is_serving: bool) -> list[str]:
    """Rebuild the marked indexes of a database; before it serves, only those of constraints. Raise SqlFailed.

    Returns:
        A sentence for each one that cannot be rebuilt, and so keeps its mark.
    """
    failures = []
    _drop_leftovers(session)
    for name, is_exclusion in session.rows(_MARKED.format(condition="true" if is_serving else _IS_CONSTRAINT)):
        try:  # PostgreSQL cannot rebuild the index of an exclusion constraint concurrently
            session.rows(f"REINDEX INDEX {'CONCURRENTLY' if is_serving and is_exclusion == 'f' else ''} {name}")
        except SqlFailed as cause:
            if cause.is_passing:
                raise
            failures.append(f"{session.login.database}.{name}: {cause}")
            _drop_leftovers(session)
    return failures


def _drop_leftovers(session: Session) -> None:
    for (name,) in session.rows(_LEFTOVERS):
        session.rows(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
