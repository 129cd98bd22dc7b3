"""An import reads both forms of libpq, and no message about a wrong one shows a part of the password."""

import pytest

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.imports.source import read_facts, source_at


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://me:p%40ss@db/shop",
        "postgres://db/shop?user=me@company",
        "postgresql://me@/shop?host=/run",
        "postgresql://me:what?@db,other:5433/my@shop",
        "host=db user=me dbname=shop",
        r"host = db password='two \' words' options='' dbname=a@b",
    ],
)
def test_what_libpq_reads_is_accepted(text):
    assert source_at(text).connection == text


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://me:top@secret@db/shop",
        "postgresql://me:top%secret@db/shop",
        "host=db password=top secret",
        "host=db password='top secret",
        "mysql://me:secret@db/shop",
        "secret.db",
        "",
    ],
)
def test_what_it_would_misread_is_refused_without_being_shown(text):
    with pytest.raises(UsageError) as raised:
        source_at(text)

    assert "secret" not in str(raised.value)


class FailingClients:
    def query(self, place, _script):
        raise Refused(f"cannot connect to {place.connection}")


@pytest.mark.parametrize("password", ["top/secret", "a@top/secret", "top/secret?x"])
def test_the_error_of_libpq_is_hidden_if_it_has_split_the_password(password):
    with pytest.raises(Refused, match="%2F") as raised:
        read_facts(FailingClients(), source_at(f"postgresql://me:{password}@db/shop"))

    assert "secret" not in str(raised.value)
