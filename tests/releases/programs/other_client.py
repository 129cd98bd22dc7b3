"""A client that has none of our functions, as earlier releases and the readers of an exported file."""

from contextlib import closing

import apsw


def read_view(table, rows, query):
    with closing(apsw.Connection(":memory:")) as plain:
        plain.execute(f"CREATE TABLE {table} ({', '.join(f'{name} decimal' for name in rows[0])})")
        values = [[None if one is None else str(one) for one in row.values()] for row in rows]
        plain.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' for _ in rows[0])})", values)
        plain.execute(f"CREATE VIEW report AS {query}")
        return [row[-1] for row in plain.execute("SELECT * FROM report")]
