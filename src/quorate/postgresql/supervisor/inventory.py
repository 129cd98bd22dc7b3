"""Checks whether this machine has the major version, the collations and the extensions that the databases use.

Each node asks its own server, so a standby knows before it could be elected. Another version of a collation sorts
differently, which would corrupt indexes, so the port closes such a database. Without an extension, only the statements
fail that need it. Neither concerns the other databases.

The catalog also has versions of collations that nothing uses, and an upgrade of the libraries outdates them unnoticed.
If a migration then begins to use one, no node has that version, and none would serve that database. But a running
server keeps its libraries. So what has come into use between two passes of one primary is sorted by that primary's
version, and the primary records it.

Each session loads libraries such as that of PL/pgSQL from the disk. After an update of the package they may no longer
fit the running server, which then needs a restart.
"""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.postgresql.collations import HAS_OUTDATED_DEFAULT, OUTDATED, VERSIONED
from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Findings, InventoryFailed
from quorate.postgresql.health.needs import NEEDS_RESTART, Needs
from quorate.postgresql.outdated_indexes import IS_MARKED
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import listed
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_text
from quorate.postgresql.supervisor.subscriptions import IS_WEAK, WEAK_COMMIT
from quorate.postgresql.versions import find_versions

_BYPASS_COUNT_MAX: Final = 10
_THREAD_COUNT_MAX: Final = 16

_SPARE_CONNECTIONS: Final = "SELECT current_setting('max_connections')::int / 5"
_DATABASES: Final = "SELECT oid, datname, datallowconn AND datconnlimit <> -2 FROM pg_database ORDER BY 2"
# Such a database is closed in advance, since its clients can come before the next pass. Nothing is lacking until then.
_OUTDATED_WITHOUT_LOGINS: Final = (
    f"SELECT datname FROM pg_database WHERE CASE WHEN NOT datallowconn THEN {HAS_OUTDATED_DEFAULT} END"
)
_FROM_OUTSIDE: Final = f"SELECT {HAS_OUTDATED_DEFAULT} FROM pg_database WHERE datconnlimit <> -2 AND oid = "
_MACHINE: Final = """SELECT pg_is_in_recovery(), (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'),
current_setting('dynamic_library_path'), current_setting('server_version')"""
# Each row has a kind and a name. A collation also has the statement that records this machine's version.
_USES: Final = f"""SET lock_timeout = '1s'; SET statement_timeout = '8s';
WITH {VERSIONED}
SELECT CASE collversion WHEN pg_collation_actual_version(oid) THEN 'collation' ELSE 'other version' END, collname::text,
  format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation) FROM used
UNION ALL SELECT CASE datcollversion WHEN pg_database_collation_actual_version(oid) THEN 'collation'
  ELSE 'other version' END, 'default', format('ALTER DATABASE %I REFRESH COLLATION VERSION', current_database())
  FROM own
UNION ALL SELECT 'extension', extname::text, '' FROM pg_extension
UNION ALL SELECT DISTINCT 'library', probin, '' FROM pg_proc
  WHERE probin IS NOT NULL AND NOT pg_is_other_temp_schema(pronamespace)
UNION ALL SELECT 'outdated index', indexrelid::regclass::text, '' FROM pg_index WHERE {IS_MARKED}
UNION ALL SELECT 'unlogged', oid::regclass::text, '' FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r'"""
# A subscription is among them only until the primary's supervisor can change it.
_WEAK_COMMITS: Final = f"""SELECT concat_ws(' in ', 'the role ' || rolname, 'the database ' || datname), setting
FROM pg_db_role_setting LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
  unnest(setconfig) AS setting
WHERE lower(setting) ~ '^synchronous_commit={WEAK_COMMIT}$'
UNION ALL SELECT format('the subscription %s in the database %s', subname, datname),
  'synchronous_commit=' || subsynccommit
FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE {IS_WEAK} ORDER BY 1"""
# The own role overrides this setting, so `current_setting` does not have it. `SET ROLE` loads no library.
LIBRARIES_OF_LOGINS: Final = """SELECT DISTINCT btrim(name, ' "') FROM (
  SELECT setting FROM pg_file_settings WHERE name = 'session_preload_libraries' AND applied
  UNION ALL SELECT split_part(setting, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS setting
  WHERE setting ^@ 'session_preload_libraries=' AND setrole NOT IN (SELECT oid FROM pg_roles WHERE NOT rolcanlogin)
) AS lists, unnest(string_to_array(setting, ',')) AS name
WHERE btrim(name, ' "') <> '' ORDER BY 1"""
_LIBRARY_OF_THE_RECEIVER: Final = "$libdir/libpqwalreceiver"
_CLOSED_FOR_VERSION: Final = (
    "the database {database} is closed, because its indexes were sorted by another version of the collation "
    "{collation}; run `quorate postgresql repair-collations`"
)


class _Use(NamedTuple):
    kind: str
    name: str
    refresh: str = ""


def _is_complete(uses: list[_Use] | None) -> bool:
    """Return whether a pass has read the catalog of a database."""
    return uses is not None and all(use.kind != "unexamined" for use in uses)


class _Baseline(NamedTuple):
    """A pass of a primary."""

    request_count: int
    # By the OID of each database; None if it was gone, or accepted no connection.
    uses: dict[str, list[_Use] | None]

    def is_new(self, oid: str, collation: _Use) -> bool:
        """Return whether a collation has certainly come into use after that pass."""
        if oid not in self.uses:  # it may be a copy of any other database, with its indexes
            return all(collation not in uses for uses in self.uses.values() if uses is not None)
        if not _is_complete(former := self.uses[oid]):
            return False
        return all(use.refresh != collation.refresh and use.kind != "locale" for use in former or ())


class Inventory:
    """Makes one pass at a time. `configured` is the folder of the programs; empty to search for them."""

    def __init__(self, login: Login, configured: str) -> None:
        self.versions: dict[int, Programs] = find_versions(configured)
        self._login, self._configured = login, configured
        self._baseline: _Baseline | None = None

    def take(self, needs: Needs) -> Findings | InventoryFailed:
        """Make a pass, given what the former ones have found."""
        if needs.is_current or not self.versions:  # otherwise clients wait, and the programs are running
            self.versions = find_versions(self._configured)
        try:
            return self._examine(needs)
        except SqlFailed as error:
            return InventoryFailed("" if error.is_passing else str(error), _is_about_shared_memory(error))

    def _examine(self, needs: Needs) -> Findings:
        request_count = needs.request_count
        with Session(self._login, limits.EXAMINATION_S) as session:
            [[is_standby, library_folder, library_path, release]] = session.rows(_MACHINE)
            available = {name for (name,) in session.rows("SELECT name FROM pg_available_extensions")}
            bypasses = [f"{owner} has {setting}" for owner, setting in session.rows(_WEAK_COMMITS)]
            of_logins = [name for (name,) in session.rows(LIBRARIES_OF_LOGINS)]
            closed = {
                name: _CLOSED_FOR_VERSION.format(database=name, collation="default")
                for (name,) in session.rows(_OUTDATED_WITHOUT_LOGINS)
            }
            databases = session.rows(_DATABASES)
            # Clients wait for a requested pass, so it can have their connections and cores. Others take one of each.
            spare_count = 1 if needs.is_current else int(session.rows(_SPARE_CONNECTIONS)[0][0])
        missing = [name for name in of_logins if not _has_library(name, library_folder, library_path)]
        lacks = [f"the library {name} of session_preload_libraries" for name in missing]
        unlogged, unexamined, libraries = [], [], {_LIBRARY_OF_THE_RECEIVER}
        uses = self._uses_by_oid(databases, max(1, min(spare_count, os.cpu_count() or 1, _THREAD_COUNT_MAX)))
        for oid, database, _is_open in databases:
            if not _is_complete(uses[oid]) and database in needs.findings.closed:
                closed[database] = needs.findings.closed[database]
            for use in uses[oid] or ():
                kind, name, _refresh = use
                if kind == "unlogged":
                    unlogged.append(f"{database}.{name}")
                elif kind == "unexamined":
                    unexamined.append(f"{database} ({name})")
                elif kind == "other version" and not self._maybe_record_version(oid, database, use, needs):
                    lacks.append(f"{OUTDATED} {name} that the database {database} uses")
                    closed[database] = _CLOSED_FOR_VERSION.format(database=database, collation=name)
                elif kind == "locale":
                    lacks.append(f"a locale of the database {database} ({name.replace(',', '')})")
                    closed[database] = f"the database {database} is closed, because the primary lacks a locale: {name}"
                elif kind == "extension" and name not in available:
                    lacks.append(f"the extension {name} of the database {database}")
                elif kind == "library" and not _has_library(name, library_folder, library_path):
                    lacks.append(f"the library {name} of the database {database}")
                elif kind == "library":
                    libraries.add(name)
        if unexamined:
            bypasses.insert(0, f"collations and extensions cannot be checked in the databases {listed(unexamined)}")
        if unlogged:
            bypasses.append(f"a crash or another primary empties the unlogged tables {listed(unlogged)}")
        installed = self._other_release(release)
        broken = self._first_unloadable(libraries) if installed else ""
        self._baseline = None if is_standby == "t" else _Baseline(request_count, uses)
        return Findings(
            lacks=(f"{NEEDS_RESTART} {broken}", *lacks) if broken else tuple(lacks),
            closed=closed,
            bypasses=tuple(bypasses[:_BYPASS_COUNT_MAX]),
            installed_release=installed,
            needs_restart=bool(broken),
            is_standby=is_standby == "t",
            outdated_indexes=tuple(
                f"{database}.{use.name}"
                for oid, database, _is_open in databases
                for use in uses[oid] or ()
                if use.kind == "outdated index"
            ),
        )

    def _other_release(self, running: str) -> str:
        """Return the installed release, such as "18.1 (Debian 18.1-1)", if it is not the running one."""
        major = re.match(r"\d+", running)
        if major is None or (programs := self.versions.get(int(major[0]))) is None:
            return ""
        try:
            installed = programs.run("postgres", "--version").partition("(PostgreSQL)")[2].strip()
        except UsageError, OSError:  # it is being replaced
            return ""
        return "" if installed == running else installed

    def _first_unloadable(self, libraries: set[str]) -> str:
        with Session(self._login, limits.EXAMINATION_S) as session:
            for library in sorted(libraries):
                try:
                    session.rows(f"LOAD {quoted_text(library)}")
                except SqlFailed as error:
                    if error.is_passing:
                        raise
                    if str(error).startswith(("could not load library", "incompatible library")):
                        return library
        return ""

    def _uses_by_oid(self, databases: list[list[str]], thread_count: int) -> dict[str, list[_Use] | None]:
        names = {oid: name for oid, name, is_open in databases if is_open == "t"}
        with ThreadPoolExecutor(thread_count, "inventory") as threads:
            found = dict(zip(names, threads.map(self._uses_of, names, names.values()), strict=True))
        return {oid: found.get(oid) for oid, _name, _is_open in databases}

    def _uses_of(self, oid: str, database: str) -> list[_Use] | None:
        """Return None if it is gone. One that is locked, damaged or too slow must not keep others from being served."""
        try:
            with Session(replace(self._login, database=database), limits.EXAMINATION_S) as session:
                return [*map(_Use._make, session.rows(_USES))]
        except SqlFailed as error:
            if not isinstance(error.__cause__, TimeoutError) and (error.is_passing or _is_about_shared_memory(error)):
                raise
            return [_Use("locale", str(error))] if is_about_locale(str(error)) else self._uses_from_outside(oid, error)

    def _uses_from_outside(self, oid: str, error: SqlFailed) -> list[_Use] | None:
        """Check a database's own collation, which is in a shared catalog. This raises if the whole server is silent."""
        with Session(self._login, limits.EXAMINATION_S) as session:
            rows = session.rows(_FROM_OUTSIDE + oid)
        if not rows:
            return None
        uses = [_Use("unexamined", str(error))]
        if rows == [["t"]]:
            uses.append(_Use("other version", "default"))
        return uses

    def _maybe_record_version(self, oid: str, database: str, collation: _Use, needs: Needs) -> bool:
        """Return whether the collation is newly in use, and now has the version of this primary."""
        if not collation.refresh:  # its database could not be examined
            return False
        baseline = self._baseline  # each promotion requests a pass, so another count means another run of the server
        if baseline is None or baseline.request_count != needs.request_count or not baseline.is_new(oid, collation):
            return False
        try:
            with Session(replace(self._login, database=database), limits.EXAMINATION_S) as session:
                session.rows(collation.refresh)
        except SqlFailed as error:
            if error.is_passing:
                raise
            return False
        return True


def is_about_locale(message: str) -> bool:
    """Return whether an error of PostgreSQL is about a locale. The names that it quotes may contain any word.

    One that names only a collation is about the catalog, as when that collation is dropped during the query.
    """
    return "locale" in re.sub(r'(?s)".*"', "", message)


def _is_about_shared_memory(error: SqlFailed) -> bool:
    """`RemoveIPC` of systemd deletes those files. Open sessions go on, and so do logins that need none of them."""
    return error.state == "58P01" and str(error).startswith("could not open shared memory segment")


def _has_library(name: str, library_folder: str, library_path: str) -> bool:
    paths = [name] if "/" in name else [f"{folder}/{name}" for folder in library_path.split(":")]
    files = (path.replace("$libdir", library_folder) + suffix for path in paths for suffix in ("", ".so", ".dylib"))
    return any(map(os.path.isfile, files))  # `Path.is_file` raises for a folder that this process may not enter
