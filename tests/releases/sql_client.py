"""`python sql_client.py URL` answers each line of its input with one line, through the client of b6904740.

A line is a statement, `add COUNT`, `batons` or `collect`.
"""

import sys

import quorate.sql


def add(sql, count, begin="BEGIN IMMEDIATE", lock=""):
    """Raise a counter by reading and writing it, and record each value under a generated id."""
    for _ in range(count):
        with sql:
            sql.execute(begin)
            [(n,)] = sql.execute(f"SELECT n FROM counter {lock}")
            sql.execute("UPDATE counter SET n = ?", [n + 1])
            sql.execute("INSERT INTO history (n) VALUES (?)", [n + 1])


def answer(sql, line):
    session = sql._file.session
    match line.split():
        case ["add", count]:
            return add(sql, int(count))
        case ["batons"]:
            return "refused" if session.store.writers._relay._refused_until_ns else "not refused"
        case ["collect"]:
            return (
                "done" if any(not session.runner.run(session.store.collector.collect(0)) for _ in range(3)) else "left"
            )
    return sql.execute(line).fetchall()


if __name__ == "__main__":
    opened = quorate.sql.open(sys.argv[1], timeout=120, isolation_level=None)
    for text in sys.stdin:
        print(answer(opened, text), flush=True)
