"""Tools that read the catalog learn the same through the port as from PostgreSQL."""

import asyncio
import subprocess

import asyncpg
import pytest
import redis
import sqlalchemy
from psycopg.types import TypeInfo
from psycopg.types.enum import EnumInfo

from quorate.lab.processes import program
from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.port.nodes import connect, new_port_database, url_of
from tests.contract.postgresql.catalog_comparison import SCHEMA
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.slow]

COMMANDS = (
    *("d", "d+ customer", "d+ orders", 'd "Order Line"', "d spending", "d totals", "d ticket", "d orders_id_seq"),
    *("d+ by_email", "dt", "di", "dv", "dm", "ds", "df+ shop*", "sf shop_tax", "dT+ mood", "dx", "dp"),
)
# How a dashboard finds the columns of a table whose name may have a schema.
COLUMNS = """
    SELECT quote_ident(column_name), data_type FROM information_schema.columns
    WHERE quote_ident(table_name) = (parse_ident('public.orders'))[array_length(parse_ident('public.orders'), 1)]
    AND quote_ident(table_schema) IN (
        SELECT CASE WHEN trim(path[i]) = '"$user"' THEN user ELSE trim(path[i]) END
        FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1), 2) AS i,
            string_to_array(current_setting('search_path'), ',') path
    ) AND current_setting('server_version_num')::int / 100 = 1500 ORDER BY ordinal_position"""


@pytest.fixture(scope="module")
def urls(node):
    with new_database() as peer_url:
        both = new_port_database(node), peer_url
        for url in both:
            with connect(url) as connection:
                connection.execute(SCHEMA)
        yield both


def psql(url, *commands):
    arguments = [program("psql", package="postgresql"), "-XA", url, *(f"--command=\\{one}" for one in commands)]
    result = subprocess.run(arguments, capture_output=True, text=True, timeout=100, check=True)
    assert result.stderr == ""
    return result.stdout


def with_psql(url):
    return psql(url, *COMMANDS).replace("|postgres", "|default").splitlines()


def with_sqlalchemy(url):
    engine = sqlalchemy.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sqlalchemy.NullPool)
    with engine.connect() as connection:
        inspector = sqlalchemy.inspect(connection)
        parts = (
            "columns",
            "pk_constraint",
            "foreign_keys",
            "indexes",
            "unique_constraints",
            "check_constraints",
            "table_comment",
        )
        found = [item for part in parts for item in sorted(getattr(inspector, f"get_multi_{part}")().items())]
        found += [
            sorted(getattr(inspector, f"get_{kind}_names")()) for kind in ("schema", "sequence", "materialized_view")
        ]
        return list(map(repr, [*found, inspector.get_enums()]))


def with_asyncpg(url):
    async def read():
        connection = await asyncpg.connect(url)
        try:
            await connection.set_builtin_type_codec("hstore", codec_name="pg_contrib.hstore")
            text = "SELECT $1::mood[], 'a=>b'::hstore, $2::int8[], relkind, oid::regclass FROM pg_class WHERE oid = $3::regclass"
            return tuple(await connection.fetchrow(text, ["sad"], [1], "orders"))
        finally:
            await connection.close()

    return asyncio.run(read())


def with_psycopg(url):
    with connect(url) as connection:
        types = [EnumInfo.fetch(connection, "mood").labels, TypeInfo.fetch(connection, "citext").regtype]
        return types, TypeInfo.fetch(connection, "geometry"), connection.execute(COLUMNS).fetchall()


@pytest.mark.parametrize("read", [with_psql, with_sqlalchemy, with_asyncpg, with_psycopg])
def test_a_client_learns_the_same_schema(urls, read):
    assert read(urls[0]) == read(urls[1])


def test_psql_lists_the_schemas_users_and_databases(urls):
    name = urls[0].rpartition("/")[2]
    starts = {line.partition("|")[0] for line in psql(urls[0], "dn", "du", "l+").splitlines()}
    assert starts >= {"public", "default", name}


def test_the_catalog_follows_the_rights_of_the_user(node, urls):
    name = urls[0].rpartition("/")[2]
    other = new_port_database(node).rpartition("/")[2]
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{node.redis}") as admin:
        admin.execute_command(*f"ACL SETUSER reports on >two +@read +@connection database={name}".split())
    text = """SELECT has_table_privilege('orders', 'select'), has_table_privilege('orders', 'insert'),
        ARRAY(SELECT rolname FROM pg_roles), ARRAY(SELECT datname FROM pg_database)"""
    with connect(url_of(node, name, "reports:two")) as reader:
        assert reader.execute(text).fetchone() == (True, False, ["reports"], [name])
    with connect(url_of(node, name, f"admin:{ADMIN_PASSWORD}")) as owner:
        _, may_write, users, databases = owner.execute(text).fetchone()
    assert (may_write, "reports" in users, other in databases) == (True, True, True)
