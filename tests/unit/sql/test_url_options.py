"""Many applications take nothing but a URL, so it can set every option of a connection."""

import inspect
import subprocess
import sys
from contextlib import closing

import pytest
from sqlalchemy import create_engine

from quorate import sql
from quorate.api import CONNECTION_OPTIONS, connection_options
from quorate.kernel.errors import UsageError

pytestmark = [pytest.mark.real]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    url = f"quorate:///app?directory={tmp_path_factory.mktemp('store')}"
    with closing(sql.shared_client(url)):
        yield url


def test_every_keyword_that_can_be_text_is_an_option():
    assert inspect.signature(sql.open).parameters.keys() - CONNECTION_OPTIONS == {
        "source",
        "name",
        "factory",
        "uri",
        "dialect",
    }


def test_values_get_their_types():
    found = connection_options("quorate://a:1/b?timeout=1.5&idle_timeout=2m&cache_bytes=9&autocommit=Off&keyspace=k")
    assert found == {"timeout": 1.5, "idle_timeout": 120, "cache_bytes": 9, "autocommit": False}


@pytest.mark.parametrize("option", ["timeout=nan", "timeout=", "isolation=snapshot", "autocommit=2", "isolaton=x"])
def test_a_wrong_option_is_named(url, option):
    with pytest.raises(UsageError, match=option.partition("=")[0]):
        sql.open(f"{url}&{option}")


def test_a_keyword_overrides_the_url(url):
    url += "&isolation=repeatable_read&isolation_level=autocommit"
    with closing(sql.open(url)) as one, closing(sql.open(source=url, isolation=None, isolation_level="")) as two:
        assert (one.isolation, one.isolation_level) == ("repeatable read", None)
        assert (two.isolation, two.isolation_level) == (None, "")


@pytest.mark.parametrize(
    ("query", "given", "expected"),
    [
        ("cache_bytes=2000000", None, ("READ COMMITTED", "read committed")),
        ("isolation=serializable", None, ("SERIALIZABLE", "serializable")),
        ("isolation_level=repeatable_read", None, ("REPEATABLE READ", "repeatable read")),
        ("isolation_level=repeatable_read", "SERIALIZABLE", ("SERIALIZABLE", "serializable")),
    ],
)
def test_the_url_of_an_engine_sets_its_level(url, query, given, expected):
    engine = create_engine(f"postgresql+{url}&{query}", isolation_level=given)
    engine.connect().execution_options(isolation_level="READ UNCOMMITTED").close()
    with engine.connect() as connection:
        assert (
            connection.get_isolation_level(),
            connection.connection.driver_connection.database.isolation,
        ) == expected
    engine.dispose()


@pytest.mark.slow
def test_the_shell_takes_the_options():
    url = "quorate:///app?directory=:memory:&isolation=read_committed"
    script = "CREATE TABLE t (n); INSERT INTO t VALUES (7); SELECT n FROM t FOR UPDATE"
    done = subprocess.run([sys.executable, "-m", "quorate", "sql", url, script], capture_output=True, text=True)
    assert (done.returncode, done.stdout.split()) == (0, ["n", "7"]), done.stderr
