"""A subscription must reach the source as `psql` did. libpq's own parser is the reference."""

import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.kernel.errors import UsageError
from quorate.postgresql.moves.connections import keywords_text, parse_connection, parse_keywords, place_of


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://",
        "postgres:///shop",
        "postgresql://me:p%40ss%2F%27%5C%20+@db.example.com:5433/sh%C3%B6p?sslmode=require&options=-c%20a%3Db",
        "postgresql://me@a,b:2,[::1]:3/shop?target_session_attrs=read-write",
        "postgresql://me:with:colon?@[2001:db8::1]/shop",
        "postgresql://%2Fvar%2Frun/shop?user=other&port=7",
        "postgresql://me@/shop?host=/tmp",
        r"host = db  user=me password='two \'words\' \\' dbname=a\ b",
    ],
)
def test_a_connection_string_is_read_as_libpq_reads_it(text):
    values = parse_connection(text)
    assert values == conninfo_to_dict(text)
    assert conninfo_to_dict(keywords_text(values)) == parse_keywords(keywords_text(values)) == values


def test_no_program_gets_the_password_as_an_argument():
    place = place_of("the source", {"host": "db", "password": "s3cret"})
    assert "s3cret" not in place.connection
    assert place.variables["PGPASSWORD"] == "s3cret"


def test_bad_options_are_not_repeated():
    with pytest.raises(UsageError) as raised:
        parse_keywords("password=two s3cret")
    assert "s3cret" not in str(raised.value)
