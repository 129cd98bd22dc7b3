"""The steps of an import: the extensions, the tables, the rows, the indexes, and the comparison.

The rows are streamed, so this machine needs no room for them. The source is compared last and with a new snapshot. So
the comparison fails if the source has changed since the dump began.
"""

import re
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql import search_columns
from quorate.postgresql.imports import comparison
from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.imports.source import Facts, locale_options, read_facts
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.session import SqlFailed, quoted_name, quoted_text

_PROGRESS_S: Final = 5.0
_SHOWN_COUNT_MAX: Final = 5
_USUAL_BYTES_PER_S: Final = 30 << 20
_WITHOUT_ROLES: Final = ("--no-owner", "--no-privileges", "--no-tablespaces", "--no-security-labels")
# A later version has more keywords.
_QUOTES: Final = "--quote-all-identifiers"
# An entry of `pg_restore --list` has three numbers, its kind, its schema or "-", its name and its owner.
_ENTRY: Final = r"\d+; \d+ \d+ "
# These need a superuser, or belong to the roles and the replication of the source.
_LEFT_OUT: Final = re.compile(_ENTRY + r"(COMMENT - )?(EVENT TRIGGER|PUBLICATION|SUBSCRIPTION|USER MAPPING) ")
_OF_A_MOVE: Final = re.compile(_ENTRY + r"TRIGGER .* quorate_fence ")
# An operator may have frozen the source with the first. The second would get around the guarantees, and
# the third would give every login the rights of one role.
SKIPPED_SETTINGS: Final = ("default_transaction_read_only", "synchronous_commit", "role")
_OF_EXTENSIONS: Final = """SELECT format('GRANT ALL ON TABLE %s TO %I', unnest(extconfig)::regclass, {owner})
FROM pg_extension UNION ALL SELECT format('GRANT USAGE ON FOREIGN DATA WRAPPER %I TO %I', fdwname, {owner})
FROM pg_foreign_data_wrapper WHERE fdwname = 'postgres_fdw'"""
_PREPARED: Final = "SELECT gid FROM pg_catalog.pg_prepared_xacts WHERE database = current_database() ORDER BY 1"
_TICKETS: Final = r"""SELECT format('SELECT count(*), (SELECT min(cluster) FROM %1$I.quorate_binding) '
  'FROM %1$I.quorate_tickets WHERE state IN (''new'', ''offered'')',
  schemaname) FROM pg_tables WHERE tablename = 'quorate_binding'
\gexec
"""


def _refuse(text: str) -> None:
    raise Refused(text)


class Import:
    """One attempt.

    Args:
        report: gets a line for each step, and the notes.
        may_bypass_row_security: whether the user accepts that policies do not apply to the new owner.
        may_have_stale_search: whether the user accepts that columns of text search must be computed again.
    """

    def __init__(
        self,
        clients: Clients,
        source: Place,
        facts: Facts,
        staging: Staging,
        report: Callable[[str], None],
        *,
        excluded_schemas: Sequence[str] = (),
        excluded_extensions: Sequence[str] = (),
        may_bypass_row_security: bool = False,
        may_have_stale_search: bool = False,
    ) -> None:
        self._clients, self._source, self._facts, self._staging, self._report = clients, source, facts, staging, report
        self._excluded_schemas, self._excluded_extensions = excluded_schemas, excluded_extensions
        self._extensions = [(name, schema) for name, schema in facts.extensions if name not in excluded_extensions]
        self._may_bypass_row_security = may_bypass_row_security
        self._may_have_stale_search = may_have_stale_search
        self._copied_bytes, self._reported_s = 0, 0.0

    def run(self) -> str:
        """Return the result of `Staging.publish`. After an error, the cluster has no such database."""
        facts, staging = self._facts, self._staging
        self.introduce()
        if facts.session_count:
            self._note(f"the source has {facts.session_count} other sessions; the import fails if one of them writes")
        try:
            for check in self._checks():
                check()
            self._create()
            with tempfile.TemporaryDirectory(prefix="quorate-import-") as directory:
                self._copy(Path(directory), has_rows=True)
            self._compare()
            self._report("collecting statistics")
            self._clients.query(staging.place(as_owner=True), "SET client_min_messages = error; ANALYZE")
            self._report_tickets()
            return staging.publish()
        finally:
            staging.close()

    @property
    def exclusions(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The schemas and the extensions that are left out."""
        return tuple(sorted(self._excluded_schemas)), tuple(sorted(self._excluded_extensions))

    @property
    def size_bytes(self) -> int:
        """The size of the source without the schemas that are left out."""
        facts = self._facts
        return max(0, facts.size_bytes - sum(facts.schema_bytes.get(name, 0) for name in {*self._excluded_schemas}))

    def introduce(self) -> None:
        """Report what the source is."""
        facts = self._facts
        self._report(
            f"the source is {facts.database.datname} on PostgreSQL {facts.version}, {size_text(facts.size_bytes)}"
        )

    def report_expected_time(self) -> None:
        """Report how long the copy, its indexes and the comparison will take."""
        minute_count = max(1, round(self.size_bytes / _USUAL_BYTES_PER_S / 60))
        span = f"{minute_count} min" if minute_count < 120 else f"{minute_count / 60:.1f} h"
        self._report(f"expect about {span}, if the link and the disks carry {size_text(_USUAL_BYTES_PER_S)} a second")

    def obstacles(self) -> Iterator[str]:
        """Yield each error that `run` would raise before it creates anything."""
        for check in self._checks():
            try:
                check()
            except (Refused, UsageError) as cause:
                yield str(cause)

    def rehearse(self, *, then: Callable[[], None]) -> Iterator[str]:
        """Like `obstacles`, but also create the empty tables, which prints all notes. They are removed after `then`."""
        yield from self.obstacles()
        if self._missing_extensions() or self._clients.query(self._source, _PREPARED):  # the dump would fail or wait
            return
        found: list[str] = []
        roles = [role for role in (self._staging.owner, *self._facts.policy_roles) if not self._staging.has_role(role)]
        try:
            self._create()
            with tempfile.TemporaryDirectory(prefix="quorate-import-") as directory:
                self._copy(Path(directory), has_rows=False, on_obstacle=found.append)
            then()
        except Refused as cause:
            found.append(str(cause))
        finally:
            self._staging.close(unused_roles=roles)
        yield from found

    def copy_schema(self, *, then: Callable[[], None]) -> None:
        """Create the database for a move, with empty tables. It gets its name after `then`."""
        try:
            self._create()
            with tempfile.TemporaryDirectory(prefix="quorate-import-") as directory:
                self._copy(Path(directory), has_rows=False)
            then()
            self._staging.publish(gives_password=False)
        finally:
            self._staging.close()

    def _checks(self) -> list[Callable[[], None]]:
        return [self._check_row_security, self._refuse_prepared_transactions, self._check_extensions]

    def _note(self, text: str) -> None:
        self._report(f"note: {text}")

    def _check_row_security(self) -> None:
        """The import cannot tell which role the application had. FORCE would hide rows from one that was the owner."""
        tables, of_roles = (
            [table for schema, table in found if schema not in self._excluded_schemas]
            for found in (self._facts.policy_tables, self._facts.role_policy_tables)
        )
        if of_roles:
            self._note(
                f"policies of {listed(of_roles)} apply only to certain roles, so {self._staging.owner} may not see "
                "the rows that the application saw. An application that relies on them needs its role again"
            )
        if not tables:
            return
        finding = f"{self._staging.owner} will own {listed(tables)}, so it will see rows that their policies hide"
        if not self._may_bypass_row_security:
            raise Refused(
                f"{finding}. Nothing was imported. Repeat the command with --bypass-row-security. If the application "
                "relies on these policies, then give it a role of its own, and not the printed login of the owner"
            )
        self._note(f"{finding}. An application that relies on them needs a role of its own")

    def _check_search_columns(self, copy: Facts, on_obstacle: Callable[[str], None]) -> None:
        """Look at the empty tables of the copy, which has its final locale and lacks what was excluded."""
        source, first_version = self._facts, search_columns.FIRST_VERSION
        has_same_locale = copy.database.datlocprovider == source.database.datlocprovider
        if copy.version < first_version or (source.version >= first_version and has_same_locale):
            return
        with self._staging.owner_session() as session:
            names = [column.name for column in search_columns.affected_columns(session) if not column.is_derived]
        if not names:
            return
        finding = search_columns.describe(names)
        if self._may_have_stale_search:
            self._note(finding)
        else:
            on_obstacle(f"{finding}. Nothing was imported. Repeat the command with --stale-search, and then do that")

    def _refuse_prepared_transactions(self) -> None:
        """No dump has their rows, and their locks could stop it forever."""
        if names := self._clients.query(self._source, _PREPARED).splitlines():
            raise Refused(
                f"the source has the prepared transactions {listed(names)}, which the copy would lack, so nothing "
                "was imported. End them with COMMIT PREPARED or ROLLBACK PREPARED, and run the import again"
            )

    def _missing_extensions(self) -> list[str]:
        available = {name for (name,) in self._staging.control.rows("SELECT name FROM pg_available_extensions")}
        return [name for name, _schema in self._extensions if name not in available]

    def _check_extensions(self) -> None:
        if missing := self._missing_extensions():
            raise UsageError(
                f"the source has the extensions {', '.join(missing)}, which the cluster lacks. Install their packages "
                "on all nodes, or give --exclude-extension for each that the application does not use"
            )

    def _create(self) -> None:
        """Do all that needs a superuser, before any SQL of the source has run."""
        facts, staging, control = self._facts, self._staging, self._staging.control
        has_utf8_locale = bool(control.rows("SELECT FROM pg_collation WHERE collname IN ('C.utf8', 'C.UTF-8')"))
        options, note = locale_options(facts, has_utf8_locale=has_utf8_locale)
        staging.create(options)
        if note:
            self._note(note)
        for role in facts.policy_roles:
            if not staging.has_role(role):
                control.rows(f"CREATE ROLE {quoted_name(role)} NOLOGIN")
                self._note(f"the role {role} was created without a login, because a policy names it")
        if facts.other_roles:
            self._note(f"{staging.owner} owns everything; the privileges of {listed(facts.other_roles)} are not copied")
        with staging.superuser_session() as inside:
            for name, schema in self._extensions:
                if not schema.startswith("pg_"):
                    inside.rows(
                        f"CREATE SCHEMA IF NOT EXISTS {quoted_name(schema)} AUTHORIZATION {quoted_name(staging.owner)}"
                    )
                inside.rows(f"CREATE EXTENSION IF NOT EXISTS {quoted_name(name)} SCHEMA {quoted_name(schema)} CASCADE")
            for (grant,) in inside.rows(_OF_EXTENSIONS.format(owner=quoted_text(staging.owner))):
                inside.rows(grant)

    def _copy(self, directory: Path, *, has_rows: bool, on_obstacle: Callable[[str], None] = _refuse) -> None:
        clients, source, target = self._clients, self._source, self._staging.place(as_owner=True)
        archive, listing = directory / "schema", directory / "entries"
        exclusions = [f"--exclude-schema={quoted_name(schema)}" for schema in ("quorate_move", *self._excluded_schemas)]
        for extension, table in self._facts.extension_tables:
            if extension in self._excluded_extensions:
                exclusions.append(f"--exclude-table-data={table}")
        self._report("creating the tables")
        sections = ("--section=pre-data", "--section=post-data")
        clients.run("pg_dump", source, "--format=custom", f"--file={archive}", _QUOTES, *sections, *exclusions)
        entries = self._wanted(clients.contents_of(archive))
        if not has_rows:  # their queries may fail on empty tables
            entries = [entry for entry in entries if not re.match(_ENTRY + "MATERIALIZED VIEW DATA ", entry)]
        listing.write_text("".join(f"{entry}\n" for entry in entries), "utf-8")
        restore = ["pg_restore", "--file=-", f"--use-list={listing}", *_WITHOUT_ROLES, str(archive)]
        self._create_tables([*restore, sections[0]])
        if revocations := self._revocations():
            clients.query(target, ";".join(revocations))
        copy = read_facts(clients, target)
        self._check_search_columns(copy, on_obstacle)
        self._copy_settings(copy)  # checks and materialized views may depend on the time zone or the language

        self._reported_s = time.monotonic()
        dump = ["pg_dump", f"--dbname={source.connection}", "--section=data", _QUOTES, *_WITHOUT_ROLES, *exclusions]
        if has_rows:
            self._report("copying the rows")
            clients.pipe(dump, source, target, self._count)
            self._report(f"copied {size_text(self._copied_bytes)}; creating the indexes and constraints")
        elif tables := [table for name, table in self._facts.extension_tables if name not in self._excluded_extensions]:
            self._note(f"the rows of {listed(tables)} belong to extensions, so they are copied once and not followed")
            clients.pipe([*dump, *(f"--table={table}" for table in tables)], source, target, self._count)
        clients.pipe([*restore, sections[1]], source, target, lambda _size_bytes: None)

    def _create_tables(self, restore: Sequence[str]) -> None:
        """A minor version may store options for itself, which only its own `pg_dump` knows to leave out."""
        clients, facts = self._clients, self._facts
        try:
            clients.pipe(restore, self._source, self._staging.place(as_owner=True), lambda _size_bytes: None)
        except Refused as cause:
            knows_source = clients.version == facts.version and clients.minor_version >= facts.minor_version
            if knows_source or "unrecognized parameter" not in str(cause):
                raise
            raise Refused(
                f"{cause}. The source runs PostgreSQL {facts.version}.{facts.minor_version}, and pg_dump "
                f"{clients.version}.{clients.minor_version} may not understand it. Install the package "
                f"postgresql-client-{facts.version} in that version or a later one, or put its programs on the PATH"
            ) from cause

    def _revocations(self) -> list[str]:
        """Without privileges, a dump would give every role what new objects allow by default."""
        facts, statements = self._facts, []
        if functions := [name for schema, name in facts.private_functions if schema not in self._excluded_schemas]:
            statements.append(f"REVOKE EXECUTE ON ROUTINE {', '.join(functions)} FROM PUBLIC")
        if facts.has_private_public_schema:
            statements.append("REVOKE ALL ON SCHEMA public FROM PUBLIC")
        if facts.has_private_new_functions:
            statements.append("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC")
        return statements

    def _wanted(self, entries: list[str]) -> list[str]:
        # A line is "NUMBER; CATALOG OID KIND SCHEMA NAME OWNER". Names are not quoted, so only the OID tells a schema.
        schemas = tuple(f"{self._facts.extension_schema_oids[name]} SCHEMA - " for name, _schema in self._extensions)
        if kinds := sorted({match[2].lower() + "s" for match in map(_LEFT_OUT.match, entries) if match}):
            self._note(f"the {' and '.join(kinds)} of the source are not copied")
        copied = [entry for entry in entries if not _LEFT_OUT.match(entry) and not _OF_A_MOVE.match(entry)]
        return [
            entry
            for entry in copied
            if not entry.split(" ", 2)[-1].startswith(schemas)
            and not entry.split(" ", 3)[-1].startswith(("EXTENSION - ", "COMMENT - EXTENSION "))
        ]

    def _count(self, size_bytes: int) -> None:
        self._copied_bytes += size_bytes
        if time.monotonic() - self._reported_s > _PROGRESS_S:
            self._reported_s = time.monotonic()
            self._report(f"  {size_text(self._copied_bytes)} so far")

    def _compare(self) -> None:
        self._report("comparing the rows and sequences")
        script = comparison.script_of(
            source_version=self._facts.version,
            excluded_schemas=self._excluded_schemas,
            excluded_extensions=self._excluded_extensions,
        )
        of_copy = comparison.contents(self._clients, self._staging.place(as_owner=False), script)
        self._refuse_prepared_transactions()  # one that commits after this check changes the comparison
        of_source = comparison.contents(self._clients, self._source, script)
        if found := comparison.differences(of_source, of_copy):
            raise Refused(
                f"the source has changed during the import, so nothing was imported: {listed(found, '; ')}. "
                "Stop the application and its workers, and run the import again"
            )
        table_count = len([name for name in of_copy if name.startswith("the table ")])
        sequence_count = len([name for name in of_copy if name.startswith("the sequence ")])
        self._report(f"equal to the source: {table_count:,} tables and {sequence_count:,} sequences")
        if columns := comparison.other_generated_values(of_source, of_copy):
            self._note(
                f"the generated columns {', '.join(columns)} are computed again, and some of their values differ from "
                "those in the source. The usual cause is another lower case of a few letters, such as a final sigma"
            )

    def _report_tickets(self) -> None:
        lines = self._clients.query(self._staging.place(as_owner=False), _TICKETS).splitlines()
        rows = [line.split("|", 1) for line in lines]
        if rows:
            self._report(f"open tickets: {sum(int(count) for count, _cluster in rows):,}")
        if any(cluster for _count, cluster in rows):
            self._note(
                "the tickets belong to the source, so no task runs until you adopt them with "
                "`manage.py quorate_tickets --adopt` or `quorate cluster tickets MODULE --adopt`"
            )

    def _copy_settings(self, copy: Facts) -> None:
        """The owner sets them, so the source cannot give a setting that needs a superuser."""
        facts, role = self._facts, self._facts.application_role(self._staging.owner)
        of_server = [setting for setting in facts.server_settings if setting not in copy.server_settings]
        of_application = [setting for of_role, setting in facts.settings if of_role in ("", role)]
        for other in sorted({of_role for of_role, _ in facts.settings if of_role in facts.logins} - {role}):
            names = sorted({setting.partition("=")[0] for of_role, setting in facts.settings if of_role == other})
            self._note(
                f"the copy has the settings of the role {role}, and not those of {other}: {', '.join(names)}. "
                f"If the application logs in as {other}, give --owner {other}"
            )
        for name, _, value in (setting.partition("=") for setting in (*of_server, *of_application)):
            if name in SKIPPED_SETTINGS:
                self._note(f"the setting {name}={value} is not copied")
                continue
            try:
                with self._staging.owner_session() as session:  # FROM CURRENT keeps the quotes in a list
                    session.rows(
                        f"SELECT set_config({quoted_text(name)}, {quoted_text(value)}, false);"
                        f"ALTER DATABASE {self._staging.name} SET {quoted_name(name)} FROM CURRENT"
                    )
            except SqlFailed as cause:
                if cause.is_passing:
                    raise
                self._note(f"the setting {name} is not copied: {cause}")


def size_text(size_bytes: int) -> str:
    """Return a size for a message."""
    if size_bytes >> 30:
        return f"{size_bytes / (1 << 30):,.1f} GiB"
    return f"{size_bytes / (1 << 20):,.1f} MiB" if size_bytes >> 17 else f"{size_bytes:,} bytes"


def listed(texts: list[str], separator: str = ", ") -> str:
    """Return the first few, and the number of the others."""
    more = f", and {len(texts) - _SHOWN_COUNT_MAX:,} more" if len(texts) > _SHOWN_COUNT_MAX else ""
    return separator.join(texts[:_SHOWN_COUNT_MAX]) + more
