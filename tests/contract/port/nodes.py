"""Real nodes with the PostgreSQL port."""

import itertools
from pathlib import Path

import psycopg

from quorate.base.runtime import free_address

NUMBERS = itertools.count()


def start_with_ports(cluster):
    for node in cluster.nodes.values():
        node.postgresql = free_address()
        node.path.write_text(node.path.read_text().replace("[listen]", f'[listen]\npostgresql = "{node.postgresql}"'))
    cluster.start()
    cluster.wait(lambda: all(node.status()["postgresql_address"] for node in cluster.nodes.values()), "port")
    return cluster


def url_of(node, database="postgres", login="default"):
    return f"postgresql://{login}@{node.postgresql}/{database}"


def connect(url, **options):
    return psycopg.connect(url, autocommit=True, **options)


def new_port_database(node):
    name = f"test_{next(NUMBERS)}"
    with connect(url_of(node)) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    return url_of(node, name)


def children_of(node):
    """Return the ids of the processes of its port."""
    lists = Path(f"/proc/{node.process.pid}/task").glob("*/children")
    return [int(word) for path in lists for word in path.read_text().split()]


def state_of(connection, text, parameters=None):
    """Return the code of the error of a statement, or None."""
    try:
        connection.execute(text, parameters)
    except psycopg.Error as error:
        return error.sqlstate or "no code"
    return None
