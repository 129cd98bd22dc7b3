"""Checks whether this machine has the major version, the collations and the extensions that the databases use.

Each node asks its own server, so a standby knows before it could be elected. Another version of a collation sorts
differently, which would corrupt indexes.

The catalog also has versions of collations that nothing uses, and an upgrade of the libraries outdates them unnoticed.
If a migration then begins to use one, no node has that version, and none would serve any database. But a running server
keeps its libraries. So what has come into use between two passes of one primary is sorted by that primary's version,
and the primary records it.
"""

import re
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from quorate.postgresql.programs import Programs
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor.subscriptions import WEAK_COMMIT
from quorate.postgresql.versions import find_versions

_INTERVAL_S: Final = 5.0
# A connection of a superuser makes `DROP DATABASE … WITH (FORCE)` fail, so a primary looks less often.
_PRIMARY_INTERVAL_S: Final = 30.0
_RETRY_S: Final = 0.2
# It rests this many times as long as a pass has taken, which matters with hundreds of databases.
_REST_FACTOR: Final = 20
_TIMEOUT_S: Final = 10.0
_NAME_COUNT_MAX: Final = 5

_DATABASES: Final = "SELECT datname, datallowconn AND datconnlimit <> -2 FROM pg_database ORDER BY 1"
_LOGICAL_SLOTS: Final = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1"
_MACHINE: Final = """SELECT pg_is_in_recovery(), (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
current_setting('dynamic_library_path')"""
# Each row has a kind and a name. A collation also has the statement that records this machine's version.
_USES: Final = """SET lock_timeout = '1s';
WITH used AS MATERIALIZED (
  SELECT oid, collname, collversion FROM pg_collation
  WHERE collversion IS NOT NULL AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)
), own AS MATERIALIZED (
  SELECT oid, datcollversion FROM pg_database WHERE datname = current_database() AND datcollversion IS NOT NULL
)
SELECT CASE collversion WHEN pg_collation_actual_version(oid) THEN 'collation' ELSE 'other version' END, collname::text,
  format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation) FROM used
UNION ALL SELECT CASE datcollversion WHEN pg_database_collation_actual_version(oid) THEN 'collation'
  ELSE 'other version' END, 'default', format('ALTER DATABASE %I REFRESH COLLATION VERSION', current_database())
  FROM own
UNION ALL SELECT 'extension', extname::text, '' FROM pg_extension
UNION ALL SELECT DISTINCT 'library', probin, '' FROM pg_proc WHERE probin IS NOT NULL
UNION ALL SELECT 'unlogged', oid::regclass::text, '' FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r'"""
# A subscription is among them only until the primary's supervisor can change it.
_WEAK_COMMITS: Final = f"""SELECT concat_ws(' in ', 'the role ' || rolname, 'the database ' || datname), setting
FROM pg_db_role_setting LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
  unnest(setconfig) AS setting
WHERE lower(setting) ~ '^synchronous_commit={WEAK_COMMIT}$'
UNION ALL SELECT format('the subscription %s in the database %s', subname, datname),
  'synchronous_commit=' || subsynccommit
FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE lower(subsynccommit) ~ '^{WEAK_COMMIT}$' ORDER BY 1"""


class Findings(NamedTuple):
    """The result of a pass."""

    # Why this node must not serve; empty if it may.
    lacks: str = ""
    bypasses: tuple[str, ...] = ()
    # The last value of `Inventory.request` before the pass began.
    request_count: int = 0


class _Use(NamedTuple):
    kind: str
    name: str
    refresh: str = ""


class _Baseline(NamedTuple):
    """A pass of a primary that lacked nothing."""

    request_count: int
    # By database; None if the pass could not look into it.
    uses: dict[str, list[_Use] | None]

    def is_new(self, database: str, collation: _Use) -> bool:
        """Return whether a collation has certainly come into use after that pass."""
        former = self.uses.get(database, [])
        return former is not None and all(use.refresh != collation.refresh for use in former)


class Inventory:
    """Works in a thread of its own.

    Args:
        configured: the folder of the programs; empty to search for them.
        on_change: is set after each pass.
    """

    def __init__(self, login: Login, configured: str, on_change: threading.Event) -> None:
        self.versions: dict[int, Programs] = find_versions(configured)
        self.findings = Findings()
        # Whether a pass has found that new sessions fail until the server is restarted. The supervisor resets it.
        self.has_lost_shared_memory = False
        self._login, self._configured, self._on_change = login, configured, on_change
        self._request_count = 0
        self._is_requested = threading.Event()
        self._is_standby = True
        self._baseline: _Baseline | None = None
        threading.Thread(target=self._run, name="inventory", daemon=True).start()

    def request(self) -> None:
        """Begin a pass now."""
        self._request_count += 1
        self._is_requested.set()

    @property
    def is_current(self) -> bool:
        """Whether the findings are from after the last request."""
        return self.findings.request_count == self._request_count

    def _run(self) -> None:
        rest_s = _INTERVAL_S
        while True:
            if not self._is_requested.wait(rest_s) and rest_s >= _INTERVAL_S:
                self.versions = find_versions(self._configured)
            self._is_requested.clear()
            began_s = time.monotonic()
            try:
                self.findings = self._examine(self._request_count)
            except SqlFailed as error:  # the server is down or starting, so the last findings stay
                if _is_about_shared_memory(error):
                    self.has_lost_shared_memory = True
                rest_s = _INTERVAL_S if self.is_current else _RETRY_S
                continue
            interval_s = _INTERVAL_S if self._is_standby or self.findings.lacks else _PRIMARY_INTERVAL_S
            rest_s = max(interval_s, _REST_FACTOR * (time.monotonic() - began_s))
            self._on_change.set()

    def _examine(self, request_count: int) -> Findings:
        with Session(self._login, _TIMEOUT_S) as session:
            [[is_standby, library_folder, library_path]] = session.rows(_MACHINE)
            available = {name for (name,) in session.rows("SELECT name FROM pg_available_extensions")}
            bypasses = [f"{owner} has {setting}" for owner, setting in session.rows(_WEAK_COMMITS)]
            if slots := [name for (name,) in session.rows(_LOGICAL_SLOTS)]:
                bypasses.append(f"a failover loses the logical replication slots {_listed(slots)}")
            databases = session.rows(_DATABASES)
        self._is_standby = is_standby == "t"
        lacks, unlogged = [], []
        uses = {database: self._uses_of(database) if is_open == "t" else None for database, is_open in databases}
        for database, found in uses.items():
            for use in found or ():
                kind, name, _refresh = use
                if kind == "unlogged":
                    unlogged.append(f"{database}.{name}")
                elif kind == "other version" and not self._maybe_record_version(database, use):
                    lacks.append(f"the version of the collation {name} that the database {database} uses")
                elif kind == "locale":
                    lacks.append(f"a locale of the database {database} ({name})")
                elif kind == "extension" and name not in available:
                    lacks.append(f"the extension {name} of the database {database}")
                elif kind == "library" and not _has_library(name, library_folder, library_path):
                    lacks.append(f"the library {name} of the database {database}")
        if unlogged:
            bypasses.append(f"a failover or a restart empties the unlogged tables {_listed(unlogged)}")
        self._baseline = None if self._is_standby or lacks else _Baseline(request_count, uses)
        return Findings(_listed(lacks), tuple(bypasses[: 2 * _NAME_COUNT_MAX]), request_count)

    def _uses_of(self, database: str) -> list[_Use] | None:
        try:
            with Session(replace(self._login, database=database), _TIMEOUT_S) as session:
                return [*map(_Use._make, session.rows(_USES))]
        except SqlFailed as error:
            if error.is_passing or _is_about_shared_memory(error):
                raise
            if is_about_locale(str(error)):
                return [_Use("locale", str(error))]
            return None  # it is gone, locked or damaged, which must not keep the others from being served

    def _maybe_record_version(self, database: str, collation: _Use) -> bool:
        """Return whether the collation is newly in use, and now has the version of this primary."""
        baseline = self._baseline  # each promotion requests a pass, so another count means another run of the server
        if (
            baseline is None
            or baseline.request_count != self._request_count
            or not baseline.is_new(database, collation)
        ):
            return False
        try:
            with Session(replace(self._login, database=database), _TIMEOUT_S) as session:
                session.rows(collation.refresh)
        except SqlFailed as error:
            if error.is_passing:
                raise
            return False
        return True


def is_about_locale(message: str) -> bool:
    """Return whether an error of PostgreSQL is about a locale. The names that it quotes may contain any word."""
    return re.search("locale|collat", re.sub(r'(?s)".*"', "", message)) is not None


def _is_about_shared_memory(error: SqlFailed) -> bool:
    """`RemoveIPC` of systemd deletes those files. Open sessions go on, and so do logins that need none of them."""
    return error.state == "58P01" and str(error).startswith("could not open shared memory segment")


def _has_library(name: str, library_folder: str, library_path: str) -> bool:
    paths = [name] if "/" in name else [f"{folder}/{name}" for folder in library_path.split(":")]
    files = (path.replace("$libdir", library_folder) + suffix for path in paths for suffix in ("", ".so", ".dylib"))
    return any(Path(file).is_file() for file in files)


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - _NAME_COUNT_MAX} more" if len(names) > _NAME_COUNT_MAX else ""
    return ", ".join(names[:_NAME_COUNT_MAX]) + more
