"""A login with the rights of an owner, for statements that may run the triggers, checks or functions of a user."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import Login, Session, quoted_name


@contextmanager
def login_of_owner(superuser: Session, owner: str, database: str) -> Iterator[Login]:
    """Yield that of a temporary role. SET ROLE in a session of a superuser would not do: a function can undo it."""
    role, password = f"quorate_restore_{secrets.token_hex(4)}", secrets.token_hex(16)
    superuser.rows(
        f"CREATE ROLE {role} LOGIN PASSWORD '{stored_password(password)}' IN ROLE {quoted_name(owner)};"
        f"GRANT CONNECT ON DATABASE {quoted_name(database)} TO {role}"
    )
    try:
        yield replace(superuser.login, user=role, password=password, database=database)
    finally:
        superuser.rows(f"REVOKE CONNECT ON DATABASE {quoted_name(database)} FROM {role}; DROP ROLE {role}")
