"""Checks whether this machine has the major version, the collations and the extensions that the databases use.

Each node asks its own server, so a standby knows before it could be elected. Another version of a collation sorts
differently, which would corrupt indexes.
"""

import re
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from quorate.postgresql.programs import Programs
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.versions import find_versions

_INTERVAL_S: Final = 5.0
# A connection of a superuser makes `DROP DATABASE … WITH (FORCE)` fail, so a primary looks less often.
_PRIMARY_INTERVAL_S: Final = 30.0
_RETRY_S: Final = 0.2
# It rests this many times as long as a pass has taken, which matters with hundreds of databases.
_REST_FACTOR: Final = 20
_TIMEOUT_S: Final = 10.0
_NAME_COUNT_MAX: Final = 5

_DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1"
_LOGICAL_SLOTS: Final = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1"
_MACHINE: Final = """SELECT pg_is_in_recovery(), (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
current_setting('dynamic_library_path')"""
_USES: Final = """SET lock_timeout = '1s';
WITH used AS MATERIALIZED (
  SELECT oid, collname, collversion FROM pg_collation
  WHERE collversion IS NOT NULL AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)
), own AS MATERIALIZED (
  SELECT oid, datcollversion FROM pg_database WHERE datname = current_database() AND datcollversion IS NOT NULL
)
SELECT 'collation', collname::text FROM used WHERE collversion IS DISTINCT FROM pg_collation_actual_version(oid)
UNION ALL SELECT 'collation', 'default' FROM own
  WHERE datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid)
UNION ALL SELECT 'extension', extname::text FROM pg_extension
UNION ALL SELECT DISTINCT 'library', probin FROM pg_proc WHERE probin IS NOT NULL
UNION ALL SELECT 'unlogged', oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r'"""
_WEAK_COMMITS: Final = """SELECT concat_ws(' in ', 'the role ' || rolname, 'the database ' || datname), setting
FROM pg_db_role_setting LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
  unnest(setconfig) AS setting
WHERE lower(setting) ~ '^synchronous_commit=(off|false|no|0|local|remote_write)$' ORDER BY 1"""


class Findings(NamedTuple):
    """The result of a pass."""

    # Why this node must not serve; empty if it may.
    lacks: str = ""
    bypasses: tuple[str, ...] = ()
    # The last value of `Inventory.request` before the pass began.
    request_count: int = 0


class Inventory:
    """Works in a thread of its own.

    Args:
        configured: the folder of the programs; empty to search for them.
        on_change: is set after each pass.
    """

    def __init__(self, login: Login, configured: str, on_change: threading.Event) -> None:
        self.versions: dict[int, Programs] = find_versions(configured)
        self.findings = Findings()
        self._login, self._configured, self._on_change = login, configured, on_change
        self._request_count = 0
        self._is_requested = threading.Event()
        self._is_standby = True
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
            except SqlFailed:  # the server is down or starting, so the last findings stay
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
            databases = [name for (name,) in session.rows(_DATABASES)]
        self._is_standby = is_standby == "t"
        lacks, unlogged = [], []
        for database in databases:
            for kind, name in self._uses_of(database):
                if kind == "unlogged":
                    unlogged.append(f"{database}.{name}")
                elif kind == "collation":
                    lacks.append(f"the version of the collation {name} that the database {database} uses")
                elif kind == "locale":
                    lacks.append(f"a locale of the database {database} ({name})")
                elif kind == "extension" and name not in available:
                    lacks.append(f"the extension {name} of the database {database}")
                elif kind == "library" and not _has_library(name, library_folder, library_path):
                    lacks.append(f"the library {name} of the database {database}")
        if unlogged:
            bypasses.append(f"a failover or a restart empties the unlogged tables {_listed(unlogged)}")
        return Findings(_listed(lacks), tuple(bypasses[: 2 * _NAME_COUNT_MAX]), request_count)

    def _uses_of(self, database: str) -> Iterator[list[str]]:
        try:
            with Session(replace(self._login, database=database), _TIMEOUT_S) as session:
                yield from session.rows(_USES)
        except SqlFailed as error:
            if error.is_passing:
                raise
            if re.search("locale|collat", str(error)):
                yield ["locale", str(error)]
            # Otherwise the database is gone, locked or damaged, which must not keep the others from being served.


def _has_library(name: str, library_folder: str, library_path: str) -> bool:
    paths = [name] if "/" in name else [f"{folder}/{name}" for folder in library_path.split(":")]
    files = (path.replace("$libdir", library_folder) + suffix for path in paths for suffix in ("", ".so", ".dylib"))
    return any(Path(file).is_file() for file in files)


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - _NAME_COUNT_MAX} more" if len(names) > _NAME_COUNT_MAX else ""
    return ", ".join(names[:_NAME_COUNT_MAX]) + more
