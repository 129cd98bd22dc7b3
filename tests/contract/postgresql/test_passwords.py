"""The stored form of a password is the one that PostgreSQL itself computes."""

import psycopg
import pytest

from quorate.postgresql.scram import is_stored_form
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.slow]

PASSWORDS = [
    *("Grüße-2027", "Gru\u0308sse", "a\u00a0b", "soft\u00adhyphen", "\u00ad", "\u2168", "zero\u200bwidth"),
    # SASLprep refuses these: a control character, an unassigned one, and mixed directions.
    *("tab\t\u2168", "\U0001f600\u2168", "\u05d0\u2168", "\u05d0\u00b2", "\u0340\u2168"),
    "\u05d0\u00b2\u05d1",
]


def test_a_password_beyond_ascii_is_stored_as_the_server_stores_it():
    with new_database() as url, psycopg.connect(url) as sql:
        stored = {text: sql.pgconn.encrypt_password(text.encode(), b"ann", b"scram-sha-256") for text in PASSWORDS}

    assert [text for text, form in stored.items() if not is_stored_form(form.decode(), text)] == []
