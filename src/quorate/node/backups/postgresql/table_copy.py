"""Brings a table with its partitions from a private copy into a new schema of the running database.

The copy is changed first, so that `pg_dump` writes nothing outside that schema, and nothing that acts on other tables.
That drops no table, column or type, because the copy is also the reference for the comparison.
"""

import secrets
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorate.kernel.errors import Corrupt, Refused, UsageError
from quorate.node.backups.postgresql.owners import login_of_owner
from quorate.node.backups.postgresql.removals import TREE
from quorate.postgresql.programs import Programs
from quorate.postgresql.session import Login, Session, quoted_name, quoted_text

# Both servers must print the values alike. With `replica`, the event triggers of the copy do not run.
_SETTINGS: Final = """SET search_path = pg_catalog; SET statement_timeout = 0; SET TimeZone = 'UTC';
SET DateStyle = 'ISO'; SET IntervalStyle = 'postgres'; SET extra_float_digits = 3; SET bytea_output = 'hex';
SET lc_monetary = 'C'"""
_WRITABLE: Final = "SET default_transaction_read_only = off; SET session_replication_role = replica"
_OWNER: Final = "SELECT pg_get_userbyid(relowner) FROM (TABLE tree LIMIT 1) AS root JOIN pg_class USING (oid)"
_SIZE: Final = "SELECT sum(pg_total_relation_size(oid)) FROM tree"
# What is left out, and the statement that removes it.
_TIES: Final = """SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname,
    pg_get_constraintdef(oid)), format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)
  FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND conrelid IN (TABLE tree)
UNION ALL SELECT pg_get_triggerdef(oid), format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass)
  FROM pg_trigger WHERE NOT tgisinternal AND tgparentid = 0 AND tgrelid IN (TABLE tree)
UNION ALL SELECT pg_get_ruledef(oid), format('DROP RULE %I ON %s', rulename, ev_class::regclass)
  FROM pg_rewrite WHERE ev_class IN (TABLE tree)"""
_DETACHING: Final = """SELECT format(CASE WHEN relispartition THEN 'ALTER TABLE %2$s DETACH PARTITION %1$s'
    ELSE 'ALTER TABLE %1$s NO INHERIT %2$s' END, inhrelid::regclass, inhparent::regclass)
FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE inhrelid IN (TABLE tree) AND inhparent NOT IN (TABLE tree)"""
_TYPES: Final = """SELECT DISTINCT own.oid::regtype FROM pg_attribute JOIN pg_type used ON used.oid = atttypid
JOIN pg_type own ON own.oid IN (used.oid, used.typelem)
WHERE attrelid IN (TABLE tree) AND own.typtype IN ('c', 'd', 'e', 'r') AND own.oid >= 16384"""
_SEQUENCES: Final = """SELECT DISTINCT refobjid::regclass FROM pg_attrdef
JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, pg_attrdef.oid, 'pg_class'::regclass)
JOIN pg_class ON pg_class.oid = refobjid WHERE adrelid IN (TABLE tree) AND relkind = 'S'"""
_SUMS: Final = """SELECT format('SELECT count(*), sum(hashtextextended(ROW(%s)::text, 0)) FROM ONLY %s', (
    SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute
    WHERE attrelid = oid AND attnum > 0 AND NOT attisdropped), oid::regclass), oid::regclass
FROM tree JOIN pg_class USING (oid) WHERE relkind = 'r'"""
# For the tables, columns and sequences of a schema: a role, one of its rights, and what ends the GRANT of that.
_RIGHTS: Final = """SELECT
  CASE grantee WHEN 0 THEN 'public' WHEN relowner THEN {owner} ELSE pg_get_userbyid(grantee) END,
  format('%s %s ON %s', privilege_type, part, oid::regclass), CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END
FROM pg_class, LATERAL (
    SELECT '', coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
    UNION ALL SELECT format('(%I)', attname), attacl FROM pg_attribute WHERE attrelid = oid AND NOT attisdropped
  ) AS lists (part, acl), aclexplode(acl)
WHERE relnamespace = {schema}::regnamespace AND relkind IN ('r', 'p', 'f', 'S')"""
_SCHEMA_USERS: Final = """SELECT DISTINCT CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END
FROM pg_namespace, aclexplode(nspacl) WHERE nspname = {} AND grantee <> nspowner"""


@dataclass(frozen=True, kw_only=True)
class TableCopy:
    """One table on its way. Both sessions are those of superusers, and have no time limit."""

    programs: Programs
    past: Session
    live: Session
    # The file of the authority of the running PostgreSQL; empty without TLS.
    authority: str
    schema: str
    name: str
    new_schema: str
    # Gets the size of the table with its indexes, and raises Refused if a node has no room for that.
    require_room: Callable[[int], None]

    def run(self) -> Iterator[str]:
        """Yield a report. Raise UsageError or Refused if nothing was changed, and Corrupt if the rows differ."""
        self.past.rows(f"{_WRITABLE}; {_SETTINGS}")
        self.live.rows(_SETTINGS)
        if not (owners := self._ask(self.schema, _OWNER)):
            raise UsageError(f"there was no table {self.schema}.{self.name} at that time; nothing was changed")
        self.require_room(int(self._ask(self.schema, _SIZE)[0][0]))
        left_out = self._isolate()
        with TemporaryDirectory(prefix="quorate-table-") as scratch:
            dump, only = Path(scratch, "dump"), f"--schema={quoted_name(self.new_schema)}"
            self._run("pg_dump", self.past.login, only, "--format=custom", "--no-publications", f"--file={dump}")
            self._load(dump, owners[0][0])
        self._copy_rights(owners[0][0])
        row_count, sums = 0, self._ask(self.new_schema, _SUMS)
        for statement, table in sums:
            if (expected := self.past.rows(statement)) != self.live.rows(statement):
                raise Corrupt(f"the rows of {table} differ from those of the backup; drop the schema {self.new_schema}")
            row_count += int(expected[0][0])
        parts = f" in {len(sums):,} partitions" if len(sums) > 1 else ""
        yield f"{self.new_schema}.{self.name} has {row_count:,} rows{parts}, which equal those of the backup"
        if left_out:
            yield "These act on other tables, so they were left out:"
            yield from (f"  {statement.removesuffix(';')};" for statement in left_out)

    def _ask(self, schema: str, query: str) -> list[list[str]]:
        return self.past.rows(f"{TREE.format(schema=quoted_text(schema), name=quoted_text(self.name))} {query}")

    def _isolate(self) -> list[str]:
        """Move the table of the copy to the new schema. Return the statements for what it has lost on the way."""
        target = quoted_name(self.new_schema)
        if self.past.value(f"SELECT to_regnamespace({quoted_text(target)})"):  # it may have a type or a partition
            self.past.rows(f"ALTER SCHEMA {target} RENAME TO former_{secrets.token_hex(4)}")
        self.past.rows(f"CREATE SCHEMA {target}")
        for (statement,) in self._ask(self.schema, _DETACHING):
            self.past.rows(statement)
        ties = self._ask(self.schema, _TIES)
        for _definition, statement in ties:
            self.past.rows(statement)
        for (name,) in self._ask(self.schema, _TYPES):
            if not self.live.value(f"SELECT to_regtype({quoted_text(name)})"):  # it was dropped too
                self.past.rows(f"ALTER TYPE {name} SET SCHEMA {target}")
        for (table,) in self._ask(self.schema, "SELECT oid::regclass FROM tree"):
            self.past.rows(f"ALTER TABLE {table} SET SCHEMA {target}")
        own = (f"{self.new_schema}.", f"{target}.")
        for (name,) in self._ask(self.new_schema, _SEQUENCES):  # one of another table may be gone
            if not self.live.value(f"SELECT to_regclass({quoted_text(name)})") and not name.startswith(own):
                self.past.rows(f"ALTER SEQUENCE {name} OWNED BY NONE; ALTER SEQUENCE {name} SET SCHEMA {target}")
        return [definition for definition, _statement in ties]

    def _load(self, dump: Path, owner: str) -> None:
        """Checks and generated columns call the functions of the application, so no superuser may load the rows."""
        live, target = self.live, quoted_name(self.new_schema)
        options = ("--single-transaction", "--no-owner", "--no-acl", f"--role={owner}", f"--schema={self.new_schema}")
        with login_of_owner(live, owner, live.login.database) as login:
            live.rows(f"CREATE SCHEMA {target} AUTHORIZATION {quoted_name(owner)}")
            for (role,) in live.rows(_SCHEMA_USERS.format(quoted_text(self.new_schema))):  # by default privileges
                live.rows(f"REVOKE ALL ON SCHEMA {target} FROM {quoted_name(role)}")
            try:
                self._run("pg_restore", login, *options, str(dump))
            except Refused:
                live.rows(f"DROP SCHEMA {target}")
                raise

    def _copy_rights(self, owner: str) -> None:
        """The default privileges of the owner have opened the new table, also to roles that it was revoked from."""
        query = _RIGHTS.format(owner=quoted_text(owner), schema=quoted_text(quoted_name(self.new_schema)))
        roles = {"public", *(role for (role,) in self.live.rows("SELECT rolname FROM pg_roles"))}
        statements = [f"REVOKE {right} FROM {quoted_name(role)}" for role, right, _option in self.live.rows(query)]
        statements += [
            f"GRANT {right} TO {quoted_name(role)} {option}"
            for role, right, option in self.past.rows(query)
            if role in roles
        ]
        self.live.rows("; ".join(statements))

    def _run(self, program: str, login: Login, *options: str) -> None:
        variables = self.programs.process_options()["env"] | {"PGPASSWORD": login.password, "PGUSER": login.user}
        variables |= {"PGHOST": login.address.host, "PGPORT": str(login.address.port), "PGDATABASE": login.database}
        variables |= {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": self.authority} if login.tls else {}
        command = [self.programs.path(program), "--no-password", "--dbname=connect_timeout=20", *options]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, env=variables, check=False)
        if done.returncode:
            raise Refused(
                f"{program} has failed: {done.stderr.decode(errors='replace').strip()[:1_000]}\nIf the table needs "
                "other dropped objects, take them from `quorate backup open`, and repeat this command"
            )
