"""What the commands for PostgreSQL print for applications, and how they read settings and times."""

import shlex
from urllib.parse import urlsplit

import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.backup_options import parse_time
from quorate.cli.postgresql_access import print_settings
from quorate.kernel.errors import UsageError
from quorate.node.server.config.postgresql import Postgresql
from quorate.postgresql.setting_syntax import parse_change


def printed(capsys, *ports):
    print_settings(PostgresqlInfo(ports=dict(enumerate(ports, 1))), "shop", "shop", "secret", "/my $files/ca.pem")
    first, _, code = capsys.readouterr().out.partition("\n")
    exec(code, names := {"create_engine": lambda url, **_options: url})
    [line] = [line for line in code.splitlines() if line.startswith("DATABASE_URL")]
    assert shlex.split(line) == [f"DATABASE_URL={names['DATABASE_URL']}"]
    assert "$" not in line
    assert first == names["DATABASE_URL"]
    return names["ASYNCPG_DATABASE_URL"], first


def test_the_url_for_asyncpg_has_no_default_port_and_no_parameter_that_it_refuses(capsys):
    url, _ = printed(capsys, "db1:5432", "db2:5432")

    assert url == "postgresql://shop:secret@db1,db2/shop?sslmode=verify-full&sslrootcert=/my%20%24files/ca.pem"


@pytest.mark.parametrize(
    ("ports", "port"),
    [(("a:5432", "b:5432"), ","), (("a:6432", "b:6432"), "6432"), (("a:5432", "b:5433"), "5432,5433")],
)
def test_the_first_url_has_timeouts_and_is_read_by_libpq_and_urlsplit(capsys, ports, port):
    _, url = printed(capsys, *ports)

    options = conninfo_to_dict(url)
    assert (options["host"], options["port"], options["sslrootcert"]) == ("a,b", port, "/my $files/ca.pem")
    assert (options["connect_timeout"], options["tcp_user_timeout"]) == ("5", "10000")
    assert (urlsplit(url).hostname, urlsplit(url).port) == ("a,b", None)


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        ("name='shop, public'", "shop, public"),
        ("Name = 'shop, public'  # ours", "shop, public"),
        ("name=shop, public", "shop, public"),
        ("""name='"$user", public'""", '"$user", public'),
        ('name="$user", public', '"$user", public'),
        ("name = 64MB # more", "64MB"),
        ("name=%m #%l ", "%m #%l "),
        ("name='%m #%l '", "%m #%l "),
        (r"name='it''s \'a\' \\ \t \303\244'", "it's 'a' \\ \t ä"),
        ("name=''", ""),
        ("name=", ""),
        ("name=a=b", "a=b"),
    ],
)
def test_a_setting_means_what_it_means_in_postgresql_conf(argument, value):
    assert parse_change(argument) == ("name", value)


@pytest.mark.parametrize(
    "argument", ["name", "name='shop", "name='shop', 'public'", 'name="shop, public"', r"n='\377'"]
)
def test_a_setting_that_postgresql_conf_would_refuse_is_refused(argument):
    with pytest.raises(UsageError):
        parse_change(argument)


def test_the_file_of_a_node_may_have_the_quotes_of_postgresql_conf_too():
    table = Postgresql(settings={"search_path": "'shop, public'", "application_name": "it's", "jit": False})

    assert table.setting_texts == {"search_path": "shop, public", "application_name": "it's", "jit": "False"}


@pytest.mark.parametrize(
    "text",
    [
        "2026-05-01 17:30:00.123 UTC",
        "2026-05-01 17:30:00.123 GMT",
        "2026-05-01 14:30:00.123 -03",
        "2026-05-01 23:15:00.123 +0545",
        "2026-05-01 19:30:00.123+02",
        "2026-05-01T17:30:00.123Z",
        "1777656600.123",
        "@1777656600.123000999",
        "1777656600123",
        "1777656600123000",
    ],
)
def test_a_time_may_be_spelled_as_in_logs_and_as_unix_time(text):
    assert parse_time(text) == 1_777_656_600_123_000


@pytest.mark.parametrize(("text", "advice"), [("2026-05-01 17:30:00 CST", "offset"), ("2026-05-01 17:30:00", "a zone")])
def test_a_time_without_a_certain_zone_is_refused(text, advice):
    with pytest.raises(UsageError, match=advice):
        parse_time(text)
