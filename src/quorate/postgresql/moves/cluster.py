"""How a process reaches the cluster's side of a move, and the two roles that a move has there.

Both have the rights of the database's owner, and the names of the streams. The first applies the source's changes, so
that the source's functions never run as a superuser. The source logs in with the second, to follow the cluster.
"""

import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from quorate.base.env import parse_address
from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.moves.connections import NOTICES_SILENCE, parse_keywords, place_of
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.record import decode_record
from quorate.postgresql.moves.side import READ_RECORD, Side
from quorate.postgresql.moves.stream import INWARD, OUTWARD, UNLOGGED_STATEMENTS
from quorate.postgresql.moves.table_locks import PAUSE_S_MAX
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import OPERATOR_ROLE, quoted_name, quoted_text

_OWNER: Final = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"


@dataclass(frozen=True)
class Cluster:
    """The ports of a cluster.

    Args:
        address: the host, port and options of TLS for libpq.
        password: that of the operator's superuser.
        pause_s_max: as for a `Side`, on both sides.
    """

    clients: Clients
    address: Mapping[str, str]
    password: str = field(repr=False)
    pause_s_max: float = PAUSE_S_MAX

    def link(self, database: str) -> Link:
        """Return a session of the superuser."""
        link = Link(self.clients, self._place(database, OPERATOR_ROLE, self.password))
        link.run(*UNLOGGED_STATEMENTS)
        return link

    def has_database(self, database: str) -> bool:
        """Return whether it exists."""
        with self.link("postgres") as link:
            return bool(link.rows(f"SELECT FROM pg_database WHERE datname = {quoted_text(database)}"))

    def side(self, database: str) -> Side:
        """Return a database, which the caller must close."""
        link = self.link(database)
        if (comment := link.value(READ_RECORD)) is None:
            return Side(link)
        role = INWARD + decode_record(comment).id
        return Side(link, self._place(database, role, self._password_of(role)), pause_s_max=self.pause_s_max)

    def source(self, login: Mapping[str, str]) -> Side:
        """Return the other side of a move, which the caller must close."""
        return Side(Link(self.clients, place_of("the source", login)), pause_s_max=self.pause_s_max)

    def applier_statements(self, side: Side) -> list[str]:
        """Return those that create the first role."""
        role = INWARD + side.record.id
        return [
            *_role_statements(side, role, self._password_of(role)),
            f"ALTER ROLE {role} SET session_replication_role = replica",
            f"ALTER ROLE {role} SET default_transaction_read_only = off",
        ]

    def _password_of(self, role: str) -> str:
        return hmac.digest(self.password.encode(), role.encode(), "sha256").hex()[:32]

    def _place(self, database: str, user: str, password: str) -> Place:
        login = {"dbname": database, "user": user, "password": password}
        return place_of("the cluster", {**NOTICES_SILENCE, **self.address, **login})


def local_cluster(clients: Clients, listen: str, password: str) -> Cluster:
    """Return the port that listens on an address of this machine."""
    address = parse_address(listen, "postgresql.listen")
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address.host, address.host)
    return Cluster(clients, {"host": host, "port": str(address.port)}, password)


def follower_statements(side: Side, password: str) -> list[str]:
    """Return those that create the second role."""
    role = OUTWARD + side.record.id
    return [*_role_statements(side, role, password), f"ALTER ROLE {role} REPLICATION"]


def drop_roles(side: Side) -> None:
    """Drop both, with any rights that they were given in its database. The subscription must be gone."""
    names, owner = f"'{INWARD}{side.record.id}', '{OUTWARD}{side.record.id}'", quoted_name(owner_of(side))
    for role in side.link.column(f"SELECT rolname FROM pg_roles WHERE rolname IN ({names})"):
        side.link.run(f"REASSIGN OWNED BY {role} TO {owner}", f"DROP OWNED BY {role}", f"DROP ROLE {role}")


def source_login(side: Side) -> dict[str, str] | None:
    """Return how the cluster reaches the source; None before the source is changed, and after it is cleaned."""
    text = side.link.value(f"SELECT subconninfo FROM pg_subscription WHERE subname = '{INWARD}{side.record.id}'")
    return None if text is None else parse_keywords(text)


def owner_of(side: Side) -> str:
    """Return the role that owns a database."""
    return str(side.link.value(_OWNER))


def _role_statements(side: Side, role: str, password: str) -> list[str]:
    owner, secret = quoted_name(owner_of(side)), quoted_text(stored_password(password))
    if side.link.rows(f"SELECT FROM pg_roles WHERE rolname = '{role}'"):
        return [f"ALTER ROLE {role} LOGIN PASSWORD {secret}"]
    return [
        f"CREATE ROLE {role} LOGIN BYPASSRLS PASSWORD {secret} IN ROLE {owner}",
        # The timeouts of applications would end the copy of a large table.
        f"ALTER ROLE {role} SET statement_timeout = 0",
        f"ALTER ROLE {role} SET idle_in_transaction_session_timeout = 0",
    ]
