"""Makes a copy for a newer major version from a base backup of the primary. A rehearsal does exactly the same.

`pg_upgrade` only sees that base backup, so no failure of it can harm a copy that the cluster uses. It links the files
instead of copying them, so the work needs room for one more copy. The servers that it starts have only a socket in a
private folder, and are ended at the latest when the next supervisor starts.
"""

import contextlib
import os
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import command_lines, core_count
from quorate.kernel.errors import Stopped, UsageError
from quorate.postgresql.collations import IS_USED, OUTDATED_COLLATIONS, PARTITION_CHECK, RANGE_PARTITIONS
from quorate.postgresql.health import limits
from quorate.postgresql.moves.stream import INWARD
from quorate.postgresql.outdated_indexes import IS_COMPUTED, IS_MARKED
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server, run_while
from quorate.postgresql.session import NO_LIBRARIES, NO_TIMEOUTS, OPERATOR_ROLE, quoted_text
from quorate.postgresql.settings import UNUSED_SETTINGS_FILE, settings_text
from quorate.postgresql.supervisor.inventory import LIBRARIES_OF_LOGINS
from quorate.postgresql.supervisor.repair import initdb_options

_OWN_SESSION_COUNT: Final = 30
# Each job may use `maintenance_work_mem`, which is 5 % of the memory.
_JOB_COUNT_MAX: Final = 8
_DETAIL_LENGTH_MAX: Final = 600
# The settings without which a server cannot open all databases, or `pg_dump` cannot lock all tables. The libraries
# of sessions are only checked.
_NEEDED: Final = re.compile(
    r"(shared|session)_preload_libraries|dynamic_library_path|dynamic_shared_memory_type|jit|maintenance_work_mem"
    r"|max_(connections|locks_per_transaction|prepared_transactions|active_replication_origins)|[^.]*\..*"
)
# These prevail over the settings of a database.
_OPTIONS: Final = f"{NO_TIMEOUTS} {NO_LIBRARIES} -c default_transaction_read_only=off -c role=none"
_DATABASES: Final = "SELECT encode(convert_to(datname, 'UTF8'), 'hex') FROM pg_database WHERE datallowconn"
_SUBSCRIPTIONS: Final = "SELECT string_agg(subname, ', ' ORDER BY subname) FROM pg_subscription WHERE subenabled"
_MOVES: Final = f"""SELECT string_agg(datname, ', ' ORDER BY datname)
FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subname ^@ '{INWARD}'"""
_MISSING_EXTENSIONS: Final = """SELECT string_agg(extname, ', ' ORDER BY extname) FROM pg_extension
WHERE extname NOT IN (SELECT name FROM pg_available_extensions)"""
_AWAITED_INDEXES: Final = f"SELECT string_agg(indexrelid::regclass::text, ', ') FROM pg_index WHERE {IS_MARKED}"
_OUTDATED_NAMES: Final = f"SELECT string_agg(collname, ', ') FROM ({OUTDATED_COLLATIONS}) AS outdated"
_USED: Final = f"FROM pg_collation WHERE {IS_USED}"
# PostgreSQL's own provider sorts by code points. `ucs_basic` has only got a version when it moved there.
_COLLATIONS: Final = f"""SELECT pg_database_collation_actual_version(oid) FROM pg_database
WHERE datname = current_database()
UNION ALL SELECT collname || pg_collation_actual_version(oid) {_USED} AND collversion IS NOT NULL
  AND collprovider <> 'b' ORDER BY 1"""
_REFRESH: Final = rf"""SELECT format('ALTER DATABASE %I REFRESH COLLATION VERSION', current_database())
UNION ALL SELECT format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation) {_USED} AND collversion IS NOT NULL
\gexec
"""
# A base backup has the temporary functions of `activity/statements.py`, and `pg_upgrade` would need their library.
_DROP_TEMPORARY_FUNCTIONS: Final = r"""SELECT format('DROP FUNCTION %s CASCADE', oid::regprocedure) FROM pg_proc
WHERE probin IS NOT NULL AND pg_is_other_temp_schema(pronamespace)
\gexec
"""
# Each job runs this with a number of its own, and takes every nth table.
_REINDEX: Final = r"""SELECT format('REINDEX INDEX %s', indexrelid::regclass) FROM (
  SELECT indexrelid, dense_rank() OVER (ORDER BY indrelid) AS place FROM pg_index JOIN pg_class c ON c.oid = indexrelid
  WHERE relkind = 'i' AND indisvalid AND ({condition})
) AS indexes WHERE place % {job_count} = {job}
\gexec
"""
_COLLATIONS_OF_PARTITIONS: Final = """SELECT string_agg(DISTINCT used::text, ',')
FROM pg_partitioned_table, unnest(partcollation::oid[]) AS used WHERE used <> 0"""
_CHECK_PARTITION: Final = rf"""SELECT format({quoted_text(PARTITION_CHECK.format(partition="%1$s", condition="%2$s"))},
  {{oid}}::regclass, pg_get_partition_constraintdef({{oid}})), 'ROLLBACK'
\gexec
"""
# The catalog itself sorts by bytes.
_OF_USERS: Final = "relnamespace NOT IN ('pg_catalog'::regnamespace, 'pg_toast'::regnamespace)"
# Before this version, `pg_upgrade` keeps neither the tables of a subscription nor its position. Its worker would then
# confirm all changes and apply none. Source: "Logical Replication", "Upgrade" in the manual of version 18.
_FIRST_VERSION_WITH_SUBSCRIPTIONS: Final = 17
_OWN_SUBSCRIPTIONS: Final = "pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()"
_UNFINISHED_TABLES: Final = """SELECT string_agg(srrelid::regclass::text, ', ') FROM pg_subscription_rel
WHERE srsubstate NOT IN ('i', 'r')"""
# This writes the statements that bring both back. A table keeps its OID, and a subscription only its name. The hash of
# that name is ASCII in every encoding.
_SUBSCRIPTION_STATES: Final = f"""SELECT format(
  'INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn)
  SELECT s.oid, %s, %L, %L FROM {_OWN_SUBSCRIPTIONS} WHERE md5(subname) = %L;',
  srrelid, srsubstate, srsublsn, md5(subname))
FROM {_OWN_SUBSCRIPTIONS} JOIN pg_subscription_rel ON srsubid = s.oid
UNION ALL SELECT format('SELECT pg_replication_origin_advance(''pg_'' || s.oid, %L)
  FROM {_OWN_SUBSCRIPTIONS} WHERE md5(subname) = %L;', remote_lsn, md5(subname))
FROM {_OWN_SUBSCRIPTIONS} JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid"""


def remove_folder(folder: Path) -> None:
    """Delete the folder of a conversion, after ending the servers that `pg_upgrade` has left there."""
    for pid, line in command_lines().items():
        program, _, arguments = line.partition(" ")
        if program.endswith("/postgres") and arguments.startswith(f"-D {folder}/"):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGQUIT)
    shutil.rmtree(folder, ignore_errors=True)


def obstacle_of_streams(value_of: Callable[[str], str]) -> str:
    """Return why a move or a subscription forbids an upgrade, or an empty text. The function runs a query."""
    if databases := value_of(_MOVES).strip():
        return f"an upgrade would end the move of {databases}; first run `quorate postgresql move finish`"
    if names := value_of(_SUBSCRIPTIONS).strip():
        return (
            f"the subscriptions {names} are enabled, so the old version would confirm changes that the new one "
            "lacks. Run ALTER SUBSCRIPTION … DISABLE before the upgrade, and enable them afterwards"
        )
    return ""


class Converter:
    """One attempt. It touches nothing outside of its folder, so it can run beside the main thread.

    Args:
        folder: must not exist. The result is `new` in there.
        old: the programs of the present version.
        new: those of the next one.
        settings: those that the node gives the next version, without its files and its port.
        is_wanted: returns False when the attempt must end.
    """

    def __init__(
        self, folder: Path, old: Programs, new: Programs, settings: Mapping[str, str], is_wanted: Callable[[], bool]
    ) -> None:
        self._folder, self._old, self._new, self._settings, self._is_wanted = folder, old, new, settings, is_wanted
        self._old_data, self.result = folder / "old", folder / "new"
        self._sockets = Path()
        self._options = _OPTIONS
        # The rehearsal has to predict the time of the upgrade, and must leave the other cores to the applications.
        self._job_count = min(max(1, core_count() // 2), _JOB_COUNT_MAX)

    def run(self, source: str, version: int) -> None:
        """Convert the server that a `conninfo` names. Raise QuorateError or OSError."""
        options = ["--checkpoint=fast", "--wal-method=stream", "--no-manifest", "--no-password", "--no-sync"]
        self.convert(lambda old: self._run(self._old, "pg_basebackup", "-D", str(old), "-d", source, *options), version)

    def convert(self, copy: Callable[[Path], None], version: int) -> None:
        """Do the same with a data directory that a function creates at a path."""
        # The path of a socket may have only about 100 bytes.
        with tempfile.TemporaryDirectory(prefix="quorate-") as sockets:
            self._sockets = Path(sockets)
            self._folder.mkdir(mode=0o700)
            (self._folder / "pg_hba.conf").write_text(f"local all {OPERATOR_ROLE} trust\n", encoding="ascii")
            self._old.give(self._folder, self._sockets)

            self._run(self._new, "initdb", "-D", str(self.result), "--no-sync", *initdb_options(version))
            self._configure(self._new, self.result, self._settings)
            self._run(self._new, "postgres", "-D", str(self.result), "-C", "shared_memory_size")  # refuses old names
            copy(self._old_data)
            needed = {name: value for name, value in self._settings.items() if _NEEDED.fullmatch(name)}
            self._configure(self._old, self._old_data, needed | self._locks_for_dump())
            self._configure(self._new, self.result, needed)

            former_version = int((self._old_data / "PG_VERSION").read_bytes())
            with self._running(self._old, self._old_data):
                if obstacle := obstacle_of_streams(lambda query: self._query("postgres", query)):
                    raise UsageError(obstacle)
                self._run_script("postgres", _DROP_TEMPORARY_FUNCTIONS)
                databases = self._query("postgres", _DATABASES).split()
                collations = {
                    name: self._collations(name) for name in (bytes.fromhex(text).decode() for text in databases)
                }
                self._refuse_unsound_indexes(list(collations))
                scripts = {}
                if former_version < _FIRST_VERSION_WITH_SUBSCRIPTIONS:
                    scripts = {name: self._subscription_states(name) for name in collations}
            self._upgrade()
            self._release_old_files()
            if version >= 17:  # earlier versions refuse this option
                self._options += " -c transaction_timeout=0"
            with self._running(self._new, self.result):
                self._refuse_missing_packages(list(collations), version)
                for name, script in scripts.items():
                    if script:
                        self._run_script(name, script)
                self._finish(collations, version)
            (self.result / "postgresql.conf").write_text(UNUSED_SETTINGS_FILE, encoding="ascii")

    def _release_old_files(self) -> None:
        shutil.rmtree(self._old_data)

    def _refuse_unsound_indexes(self, databases: list[str]) -> None:
        """`pg_upgrade` leaves out an index that is not valid, and forgets the versions of the collations."""
        for database in databases:
            if names := self._query(database, _AWAITED_INDEXES).strip():
                raise UsageError(f"the last upgrade has not rebuilt the indexes {names} of the database {database} yet")
            if names := self._query(database, _OUTDATED_NAMES).strip():
                raise UsageError(
                    f"the indexes of the database {database} were sorted by another version of the collations {names}; "
                    "first run `quorate postgresql repair-collations`"
                )

    def _locks_for_dump(self) -> dict[str, str]:
        """`pg_dump` locks all tables at once, and each has a file.

        The new copy does not get this setting, because its control file would force the value on all nodes for good.
        """
        file_count = sum(len(os.listdir(folder)) for folder in (self._old_data / "base").iterdir())
        usual_count = int(self._settings.get("max_locks_per_transaction", 64))
        return {"max_locks_per_transaction": str(usual_count + file_count // int(self._settings["max_connections"]))}

    def _run(self, programs: Programs, name: str, *arguments: str) -> None:
        run_while(programs, [name, *arguments], self._is_wanted, directory=self._folder, session_options=self._options)

    def _configure(self, programs: Programs, data: Path, settings: Mapping[str, str]) -> None:
        private = {"listen_addresses": "", "unix_socket_directories": str(self._sockets), "autovacuum": "off"}
        private |= {"hba_file": str(self._folder / "pg_hba.conf"), "lc_messages": "C"}
        # Nothing may act by itself: a subscription would take the original's changes, and pg_cron would run its jobs.
        private |= {"max_worker_processes": "0", "max_logical_replication_workers": "0"}
        # As on the nodes. Before version 18 this also limits the origins of subscriptions, which the WAL has.
        private["max_replication_slots"] = "32"
        private["max_connections"] = str(int(settings["max_connections"]) + _OWN_SESSION_COUNT)
        (data / "postgresql.conf").write_text(settings_text({**settings, **private}), encoding="utf-8")
        programs.give(data / "postgresql.conf")

    @contextlib.contextmanager
    def _running(self, programs: Programs, data: Path) -> Iterator[None]:
        """Run a private server, which ends with a checkpoint. Nothing limits the time of its recovery."""
        server = Server(programs, data, self._folder / "postgresql.log")
        server.start()
        try:
            while not server.is_ready():
                if not self._is_wanted():
                    raise Stopped("the conversion was interrupted")
                time.sleep(limits.ASK_S)
            yield
            server.stop()
        finally:
            server.kill()

    def _psql(self, database: str) -> list[str]:
        """Return its arguments."""
        name = re.sub(r"['\\]", r"\\\g<0>", database)
        options = f"{self._options} -c search_path=pg_catalog"
        login = ["-h", str(self._sockets), "-U", OPERATOR_ROLE, "-d", f"dbname='{name}' options='{options}'"]
        return [*login, "--no-psqlrc", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]

    def _query(self, database: str, query: str) -> str:
        return self._new.run("psql", *self._psql(database), "-c", query)

    def _subscription_states(self, database: str) -> str:
        """Return a script that lets the subscriptions of a database continue where they are; empty without any."""
        if tables := self._query(database, _UNFINISHED_TABLES).strip():
            raise UsageError(
                f"a subscription of the database {database} has not finished its first copy of {tables}. Enable it "
                "until pg_subscription_rel has the state r for each table, and then disable it again"
            )
        return self._query(database, _SUBSCRIPTION_STATES)

    def _collations(self, database: str) -> str:
        return self._query(database, _COLLATIONS)

    def _upgrade(self, *options: str) -> None:
        programs = [f"--old-bindir={self._old.directory}", f"--new-bindir={self._new.directory}"]
        data = [f"--old-datadir={self._old_data}", f"--new-datadir={self.result}"]
        login = [f"--username={OPERATOR_ROLE}", f"--socketdir={self._sockets}"]
        try:
            self._run(
                self._new, "pg_upgrade", "--link", f"--jobs={self._job_count}", *options, *programs, *data, *login
            )
        except UsageError as cause:
            raise UsageError(f"pg_upgrade has failed: {self._objection() or cause}") from cause

    def _objection(self) -> str:
        """Return the check of `pg_upgrade` that has failed, with the objects that it has listed in a file."""
        output = self.result / "pg_upgrade_output.d"
        logs = [path.read_text("utf-8", "replace") for path in output.glob("*/log/pg_upgrade_internal.log")]
        verdict = re.split(r"(?m)\bok$", "".join(logs))[-1]  # what follows the last check that has passed
        lists = [path.read_text("utf-8", "replace") for path in output.glob("*/*.txt")]
        dumps = [path.read_text("utf-8", "replace") for path in output.glob("*/log/pg_upgrade_[dsu]*.log")]
        errors = re.findall(r"(?m)^.*(?:error|FATAL):.*", "".join(dumps))[:2]
        parts = [[word for word in text.split() if output.name not in word] for text in (verdict, *lists, *errors)]
        return " ".join(" ".join(words)[:_DETAIL_LENGTH_MAX] for words in parts[:4]).strip()

    def _refuse_missing_packages(self, databases: list[str], version: int) -> None:
        """`pg_upgrade` checks only the libraries of functions.

        The new primary would notice the rest and abandon the upgrade, but only after the whole downtime.
        """
        for library in self._query("postgres", LIBRARIES_OF_LOGINS).splitlines():
            try:
                self._query("postgres", f"LOAD {quoted_text(library)}")
            except UsageError as cause:
                raise UsageError(
                    f"PostgreSQL {version} cannot load the library {library} of session_preload_libraries. Install it "
                    f"for that version, or remove the setting. {cause}"
                ) from cause
        for database in databases:
            if names := self._query(database, _MISSING_EXTENSIONS).strip():
                raise UsageError(
                    f"PostgreSQL {version} lacks the extensions {names} of the database {database}. Install them for "
                    "that version, or drop them"
                )

    def _finish(self, collations: Mapping[str, str], version: int) -> None:
        """Rebuild what `pg_upgrade` leaves outdated.

        Programs that were built with another ICU may sort differently. `pg_upgrade` does not notice that, and even
        records the new version for the collations of the catalog, so no later check would.
        """
        for database, former in collations.items():
            is_sorted_alike = self._collations(database) == former
            self._reindex(database, IS_COMPUTED if is_sorted_alike else _OF_USERS)
            if not is_sorted_alike:
                self._refuse_misplaced_rows(database)
                self._run_script(database, _REFRESH)
        only_missing = ["--missing-stats-only"] if version >= 18 else []  # from then on, `pg_upgrade` keeps most
        for database in collations:
            login = self._psql(database)[:6]
            self._run(self._new, "vacuumdb", *login, "--analyze-only", f"--jobs={self._job_count}", *only_missing)

    def _refuse_misplaced_rows(self, database: str) -> None:
        """No query would find a row whose text now sorts into the range of another partition."""
        partitions = RANGE_PARTITIONS.format(oids=self._query(database, _COLLATIONS_OF_PARTITIONS).strip())
        for oid in self._query(database, f"SELECT oid::oid FROM ({partitions}) AS partitions").split():
            try:
                self._run_script(database, _CHECK_PARTITION.format(oid=oid))
            except UsageError as cause:
                if "division by zero" not in str(cause):
                    raise
                name = self._query(database, f"SELECT {oid}::regclass").strip()
                raise UsageError(
                    f"the new version sorts text differently, so rows of {name} in the database {database} would "
                    'belong to another partition. Partition its table with COLLATE "C", or at other bounds'
                ) from cause

    def _reindex(self, database: str, condition: str) -> None:
        def run(job: int) -> None:
            self._run_script(database, _REINDEX.format(condition=condition, job_count=self._job_count, job=job), job)

        with ThreadPoolExecutor(self._job_count) as threads:
            list(threads.map(run, range(self._job_count)))

    def _run_script(self, database: str, text: str, job: int = 0) -> None:
        script = self._folder / f"script-{job}.sql"
        script.write_text(text, encoding="ascii")
        self._new.give(script)
        self._run(self._new, "psql", *self._psql(database), f"--file={script}")
