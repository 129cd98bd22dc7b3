"""The database that receives an import. It has a name of its own until the copy has been compared.

So no application ever sees half of a copy, and a failed import leaves nothing that is in the way of the next one.

The SQL of the source runs under a login that has the rights of the new owner, and never as a superuser. That login has
the name of the staging database. It is created first and dropped last, with a comment that only an import writes. A
database of that name is therefore a leftover exactly if the login exists, and no other import holds the lock.
"""

import contextlib
import hashlib
import os
import secrets
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.imports.clients import Place
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import NO_TIMEOUTS, Login, Session, SqlFailed, quoted_name, quoted_text

_COMMENT: Final = "'for an unfinished quorate postgresql import'"
_STATEMENT_TIMEOUT_S: Final = 600


class Staging:
    """One import into a cluster.

    Args:
        superuser: the login at a port.
        authority: the file with which the port's certificate is checked; empty without TLS.
        database: the final name.
        owner: the role that will own everything. It is created if it does not exist.
    """

    def __init__(self, superuser: Login, authority: str, *, database: str, owner: str) -> None:
        digest = hashlib.sha256(database.encode()).hexdigest()[:15]
        self.name, self.database, self.owner = f"quorate_import_{digest}", database, owner
        self._superuser, self._authority, self._lock_key = superuser, authority, int(digest, 16)
        self._password = secrets.token_hex(16)
        # It holds the lock.
        self.control = Session(superuser, _STATEMENT_TIMEOUT_S)

    def place(self, *, as_owner: bool) -> Place:
        """Return the staging database. Without `as_owner`, the login keeps its own role, which sees all rows."""
        address = self._superuser.address
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        variables |= {"PGHOST": address.host, "PGPORT": str(address.port), "PGUSER": self.name}
        role = f"-c role={self.owner}" if as_owner else ""
        variables |= {
            "PGPASSWORD": self._password,
            "PGOPTIONS": f"{NO_TIMEOUTS} {role}",
            "PGSSLMODE": "disable",
        }
        if self._authority:
            variables |= {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": self._authority}
        return Place("the copy", self.name, variables)

    def superuser_session(self) -> Session:
        """Return a session in the staging database."""
        return Session(replace(self._superuser, database=self.name), _STATEMENT_TIMEOUT_S)

    def owner_session(self) -> Session:
        """Return one that has only the rights of the owner."""
        login = replace(self._superuser, user=self.name, password=self._password, database=self.name)
        return Session(login, _STATEMENT_TIMEOUT_S)

    def require_free_name(self) -> None:
        """Raise Refused if the final name is taken."""
        if self.database == "postgres":
            raise Refused("the cluster needs its database postgres for itself. Give another --name, and an --owner")
        if self._has_database(self.database):
            raise Refused(
                f"the database {self.database} exists already, and an import creates its own. Give another --name. "
                f"Or, if you do not need it, run `quorate postgresql shell -c 'DROP DATABASE {self.database}'`"
            )

    def create(self, options: str) -> None:
        """Create the empty database with some options. Raise Refused if a name is taken."""
        control, owner = self.control, quoted_name(self.owner)
        self.require_free_name()
        if control.value(f"SELECT rolsuper FROM pg_roles WHERE rolname = {quoted_text(self.owner)}") == "t":
            raise Refused(f"the role {self.owner} is a superuser, which applications do not get; give another --owner")
        self._remove_leftover()
        if self._has_database(self.name):
            raise Refused(f"the import needs the name {self.name}, but another database has it; rename that database")
        if not self.has_role(self.owner):
            # It cannot log in until `publish` gives it a password. Test runners need CREATEDB.
            control.rows(f"CREATE ROLE {owner} LOGIN CREATEDB")
        password = quoted_text(stored_password(self._password))
        control.rows(
            f"CREATE ROLE {self.name} LOGIN BYPASSRLS PASSWORD {password} IN ROLE {owner};"
            f"COMMENT ON ROLE {self.name} IS {_COMMENT}"
        )
        control.rows(f"CREATE DATABASE {self.name} OWNER {owner} {options}")
        control.rows(f"REVOKE ALL ON DATABASE {self.name} FROM PUBLIC")

    def publish(self, *, gives_password: bool = True) -> str:
        """Give the database its name. Return the new password of the owner; empty if it gets none."""
        self._lock()
        password = secrets.token_hex(16) if gives_password and self._lacks_password() else ""
        statements = [f"ALTER DATABASE {self.name} RENAME TO {quoted_name(self.database)}", f"DROP ROLE {self.name}"]
        if password:
            statements.append(self._password_statement(password))
        self.control.rows(";".join(statements))  # as one transaction
        return password

    def maybe_give_password(self, password: str) -> bool:
        """Set the owner's password, unless it has one."""
        with self.control:
            if lacks_password := self._lacks_password():
                self.control.rows(self._password_statement(password))
        return lacks_password

    def _lacks_password(self) -> bool:
        condition = f"rolname = {quoted_text(self.owner)} AND rolcanlogin AND rolpassword IS NULL"
        return bool(self.control.rows(f"SELECT FROM pg_authid WHERE {condition}"))

    def _password_statement(self, password: str) -> str:
        return f"ALTER ROLE {quoted_name(self.owner)} PASSWORD '{stored_password(password)}'"

    def close(self, *, unused_roles: Sequence[str] = ()) -> None:
        """Remove a copy that was not published. If that fails, the next import does it."""
        with self.control, contextlib.suppress(SqlFailed, Refused):
            self._remove_leftover()
            for role in unused_roles:
                self.control.rows(f"DROP ROLE IF EXISTS {quoted_name(role)}")

    def has_role(self, name: str) -> bool:
        """Return whether the cluster has a role."""
        return bool(self.control.rows(f"SELECT FROM pg_roles WHERE rolname = {quoted_text(name)}"))

    def leftover_bytes(self) -> int:
        """Return the size of the copy of an import that was killed. `create` frees that room."""
        size = self.control.value(f"SELECT sum(pg_database_size(oid)) FROM pg_database WHERE datname = '{self.name}'")
        return int(size or 0)

    def _has_database(self, name: str) -> bool:
        return bool(self.control.rows(f"SELECT FROM pg_database WHERE datname = {quoted_text(name)}"))

    def _lock(self) -> None:
        """Take the lock, also again: the session ends with each error."""
        if self.control.value(f"SELECT pg_try_advisory_lock({self._lock_key})") != "t":
            raise Refused(f"another import into {self.database} is running")

    def _remove_leftover(self) -> None:
        self._lock()
        is_marked = f"rolname = '{self.name}' AND shobj_description(oid, 'pg_authid') = {_COMMENT}"
        if self.control.rows(f"SELECT FROM pg_roles WHERE {is_marked}"):
            self.control.rows(f"DROP DATABASE IF EXISTS {self.name} WITH (FORCE)")
            self.control.rows(f"DROP ROLE {self.name}")
