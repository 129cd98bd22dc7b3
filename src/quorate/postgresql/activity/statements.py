"""Reads the totals of `pg_stat_statements`, and returns what has been added since the reading before.

The extension is not created in any database. So it is in no dump, no upgrade or restore needs its package, and a user
can create it anywhere and in any version. The reader's session declares the library's functions as temporary ones. The
library keeps those of its version 1.9 in all later ones, because `pg_upgrade` relies on that.

Only that declaration writes. A reading uses no transaction id and no WAL, so the backups still see an idle cluster.
"""

import heapq
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.postgresql.activity.queries import LIMITS, read_json
from quorate.postgresql.activity.redaction import without_secrets
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Session, SqlFailed, quoted_text
from quorate.postgresql.statement_library import LIBRARY, TRACKING

Key: TypeAlias = str
"""The ids of a database, a role and a query."""

STATEMENT_COUNT_MAX: Final = 100
"""Of a reading, and of a minute. The others count only for the total time."""
TEXT_LENGTH_MAX: Final = 2_000
# The conditions of an ORM's statement follow a long list of columns, so the middle of a long text is left out.
_READ_LENGTH_MAX: Final = 10_000

_SETTINGS: Final = f"""SELECT json_build_array((SELECT setting FROM pg_settings WHERE name = '{LIBRARY}.track'),
current_setting('compute_query_id'), current_setting('{TRACKING}', true), current_setting('server_version_num'),
to_regprocedure('pg_temp.info()') IS NOT NULL)"""
# Neither this commit nor the one at the end of the session waits for a standby. As a replica, it runs no event trigger.
_DECLARE: Final = f"""{LIMITS} SET synchronous_commit = local; SET session_replication_role = replica;
CREATE FUNCTION pg_temp.entries(boolean) RETURNS SETOF record LANGUAGE c STRICT AS '{LIBRARY}', '{LIBRARY}_1_9';
CREATE FUNCTION pg_temp.info(OUT dealloc int8, OUT reset timestamptz) LANGUAGE c AS '{LIBRARY}', '{LIBRARY}_info';
"""
# The supervisor also works with the operator's role, but only in that one database.
_ENTRIES: Final = f"""SELECT concat_ws('.', dbid, userid, queryid) AS key, * FROM pg_temp.entries({{}}) AS (
  userid oid, dbid oid, toplevel bool, queryid int8, query text,
  plans int8, total_plan float8, min_plan float8, max_plan float8, mean_plan float8, stddev_plan float8,
  calls int8, total_exec float8, min_exec float8, max_exec float8, mean_exec float8, stddev_exec float8, row_count int8,
  shared_hit int8, shared_read int8, shared_dirtied int8, shared_written int8,
  local_hit int8, local_read int8, local_dirtied int8, local_written int8, temp_read int8, temp_written int8,
  read_time float8, write_time float8, wal_records int8, wal_fpi int8, wal_bytes numeric
) WHERE toplevel AND calls > 0 AND userid <> '{OWN_ROLE}'::regrole
  AND (userid, dbid) <> ('{OPERATOR_ROLE}'::regrole, (SELECT oid FROM pg_database WHERE datname = 'postgres'))"""
_TOTALS: Final = f"""SELECT json_build_array(reset, dealloc, (
  SELECT coalesce(json_object_agg(key, json_build_array(
    calls, total_plan + total_exec, row_count, shared_hit + shared_read)), json_build_object())
  FROM ({_ENTRIES.format("false")}) AS entries
)) FROM pg_temp.info()"""
# With the argument `true`, the server reads its whole file of texts.
_LABELS: Final = f"""SELECT coalesce(json_object_agg(key, json_build_array(
  coalesce(datname, ''), coalesce(rolname, ''), coalesce(left(query, {_READ_LENGTH_MAX}), ''))), json_build_object())
FROM ({_ENTRIES}) AS entries LEFT JOIN pg_database d ON d.oid = dbid LEFT JOIN pg_roles r ON r.oid = userid
WHERE key = ANY ({{}})"""


class Work(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What some runs of a statement have cost."""

    call_count: int
    total_ms: float
    row_count: int
    page_count: int

    def plus(self, other: "Work", factor: int = 1) -> "Work":
        """Return the sum, or with -1 the difference."""
        return Work(
            self.call_count + factor * other.call_count,
            self.total_ms + factor * other.total_ms,
            self.row_count + factor * other.row_count,
            self.page_count + factor * other.page_count,
        )


class Label(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a key stands for."""

    database: str
    user: str
    text: str


class _Settings(NamedTuple):
    # None if the library is not loaded.
    track: str | None
    compute_query_id: str
    tracking: str | None
    version_number: str
    has_functions: bool


class Totals(NamedTuple):
    """The counters of the library."""

    reset_at: str | None
    eviction_count: int
    entries: dict[Key, Work]


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """The work of an interval."""

    costliest: dict[Key, Work] = {}
    # Those of `costliest` that were not known, as far as the server has them.
    labels: dict[Key, Label] = {}
    total_ms: float = 0.0
    has_evictions: bool = False
    # Why the server counts no statements; empty if it does.
    obstacle: str = ""


def costliest_of(entries: Mapping[Key, Work]) -> dict[Key, Work]:
    """Return as many as a reading may have."""
    return dict(heapq.nlargest(STATEMENT_COUNT_MAX, entries.items(), key=lambda entry: entry[1].total_ms))


def work_between(former: Totals, present: Totals) -> dict[Key, Work]:
    """Return what has been added. An entry that was reset or evicted meanwhile has begun again at zero."""
    known = former.entries if former.reset_at == present.reset_at else {}
    added = {}
    for key, total in present.entries.items():
        before = known.get(key)
        if before == total:
            continue
        if before is None or before.call_count >= total.call_count or before.total_ms > total.total_ms:
            added[key] = total
        else:
            added[key] = total.plus(before, -1)
    return added


class StatementReader:
    """The readings of one primary in one epoch. One thread at a time may use it."""

    def __init__(self) -> None:
        self._former: Totals | None = None

    def read(self, session: Session, labelled: Collection[Key]) -> Reading:
        """Return the work since the last call. Raise SqlFailed.

        The first reading is empty: the totals may be from months ago, or from a time as a standby. So is one after a
        failure, which may have lasted for hours.
        """
        former, self._former = self._former, None
        settings = read_json(session, _SETTINGS, _Settings)
        if obstacle := _obstacle(settings):
            return Reading(obstacle=obstacle)
        if not settings.has_functions:
            session.rows(_DECLARE)
        self._former = present = read_json(session, _TOTALS, Totals)
        if former is None:
            return Reading()
        added = work_between(former, present)
        costliest = costliest_of(added)
        return Reading(
            costliest=costliest,
            labels=_read_labels(session, [key for key in costliest if key not in labelled]),
            total_ms=sum(work.total_ms for work in added.values()),
            has_evictions=present.eviction_count > former.eviction_count,
        )


def _obstacle(settings: _Settings) -> str:
    track, compute_query_id, tracking, version_number, _has_functions = settings
    if track is None and tracking == "on":
        return (
            f"The primary has not loaded {LIBRARY}. If its machine lacks that library, install the contrib package of "
            f"PostgreSQL {int(version_number) // 10_000} on all nodes. Then run: quorate rollout restart"
        )
    if track is None:
        return (
            "This cluster does not count its statements. To turn that on, with a restart of each server and a "
            f"switchover, run: quorate postgresql settings {TRACKING}=on"
        )
    if track == "none" or compute_query_id == "off":
        name = f"{LIBRARY}.track" if track == "none" else "compute_query_id"
        return (
            f"The setting {name} keeps statements from being counted. Run: quorate postgresql settings --reset {name}"
        )
    return ""


def _read_labels(session: Session, keys: list[Key]) -> dict[Key, Label]:
    if not keys:
        return {}
    wanted = quoted_text(f"{{{','.join(keys)}}}")
    try:
        found = read_json(session, _LABELS.format("true", wanted), dict[Key, Label])
    except SqlFailed:  # the library fails if one text is invalid in this database's encoding
        session.rows(_DECLARE)
        found = read_json(session, _LABELS.format("false", wanted), dict[Key, Label])
    return {key: Label(label.database, label.user, _shortened(label.text)) for key, label in found.items()}


def _shortened(text: str) -> str:
    is_cut, text = len(text) >= _READ_LENGTH_MAX, without_secrets(text)
    if len(text) > TEXT_LENGTH_MAX:
        text = f"{text[: TEXT_LENGTH_MAX // 4]} … {text[-(TEXT_LENGTH_MAX * 3 // 4 - 5) :]}"
    return f"{text} …" if is_cut else text
