"""psycopg's interface on a strict typed connection. Django's and SQLAlchemy's own code for PostgreSQL runs on it.

No protocol is spoken. psycopg supplies its classes of errors, its adapters and its descriptions of columns. Only
`placeholders` and `options` work without it.
"""

from importlib.util import find_spec


def require_psycopg(user: str, error: type[Exception]) -> None:
    """Raise an error that says what to install."""
    if find_spec("psycopg") is None:
        raise error(f"{user} needs psycopg 3; install Quorate with the extra `postgresql`")
