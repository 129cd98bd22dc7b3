"""Statements that advance a sequence, take advisory locks or lock rows.

A call stands only where PostgreSQL defines how often it runs. Its values are shown only if the rows have an order.
"""

from tests.contract.postgresql.generator import queries
from tests.contract.postgresql.generator.fragments import ORDERED, optional, sql, words
from tests.contract.postgresql.generator.scopes import Forms, columns_of
from tests.contract.postgresql.generator.terms import condition, sort_keys, varying, where

NEXT = "nextval('counter')"
LOCK_COUNT = 5
LOCK_MODES = ("UPDATE", "NO KEY UPDATE", "SHARE")
with_effect = Forms()


def _any_table(scope):
    table = scope.dice.choice(scope.tables)
    return table.name, scope.seeing(columns_of(table, "e"))


def _order(rows):
    return sql("ORDER BY {}", sort_keys(rows.dice, [varying(rows).sql, "e.id"]))


def _effect(rows):
    """Generate a bigint with an effect."""
    dice = rows.dice
    call = NEXT
    if dice.chance(0.3):
        call = f"pg_try_advisory_xact_lock(abs(e.id) % {LOCK_COUNT})::int::bigint"
    if dice.chance(0.15):
        return sql("CASE WHEN {} THEN {} END", condition(rows.local()), call, simpler=[call])
    templates = [
        "{}",
        "{}",
        "coalesce(e.n, {})",
        "nullif({}, 2)",
        "greatest({}, e.n)",
        "({} % 3)",
        "CASE {} WHEN 1 THEN 5 WHEN 2 THEN 6 END",
    ]
    return sql(dice.choice(templates), call, simpler=[call])


def _numbered_rows(scope):
    table, rows = _any_table(scope)
    start = sql("SELECT e.id, {} AS n FROM {} e", _effect(rows), table)
    return words(start, where(rows.local()), _order(rows), queries.limit(scope.dice))


@with_effect.add(3)
def in_order(scope):
    return words(_numbered_rows(scope), ORDERED)


@with_effect.add(4)
def in_subquery(scope):
    shown = scope.dice.choice(["1", "count(*)", "s.id", "s.n, s.n + 1", "*", "max(s.n)"])
    if scope.dice.chance(0.5):
        return sql(
            "SELECT {} FROM ({}) s {}",
            shown,
            _numbered_rows(scope),
            optional(scope.dice.choice(["", "WHERE s.n % 2 = 0"])),
        )
    origin = scope.dice.choice(["s", "s JOIN s again USING (n)"])
    return sql("WITH s AS ({}) SELECT {} FROM {}", _numbered_rows(scope), shown, origin)


@with_effect.add(2)
def as_source(scope):
    key = scope.dice.randrange(LOCK_COUNT)
    call = scope.dice.choice([NEXT, f"pg_advisory_xact_lock({key})", f"pg_try_advisory_xact_lock_shared({key})"])
    origin = scope.dice.choice(["{}", "(SELECT {}) s", "{}, generate_series(1, 3)"]).format(call)
    return f"SELECT {scope.dice.choice(['1', 'count(*)'])} FROM {origin}"


@with_effect.add(2)
def for_each_row(scope):
    table, rows = _any_table(scope)
    shown = scope.dice.choice(
        [
            NEXT,
            f"sum({NEXT} ORDER BY {NEXT})",
            f"(SELECT {NEXT})",
            f"DISTINCT {NEXT} / 2",
            f"{NEXT}, currval('counter')",
        ]
    )
    return words(f"SELECT {shown} FROM {table} e", where(rows.local()))


@with_effect.add(1)
def for_each_group(scope):
    table, rows = _any_table(scope)
    key = varying(rows).sql
    return words(
        sql("SELECT {}, count(*), {} FROM {} e GROUP BY 1 ORDER BY 1", key, NEXT, table),
        queries.limit(scope.dice),
        ORDERED,
    )


@with_effect.add(2)
def inserted(scope):
    return words("INSERT INTO log (id, n)", _numbered_rows(scope), optional("RETURNING n"))


@with_effect.add(2)
def in_change_of_one_row(scope):
    table, _ = _any_table(scope)
    row_id = scope.dice.randint(1, 7)
    statements = [
        f"UPDATE {table} SET n = {NEXT} WHERE id = {row_id}",
        f"INSERT INTO {table} (id, n) VALUES ({row_id}, {NEXT}) ON CONFLICT DO NOTHING",
        f"INSERT INTO {table} (id, n) VALUES ({row_id}, {NEXT}) ON CONFLICT (id) DO UPDATE SET n = excluded.n + {NEXT}",
    ]
    return words(scope.dice.choice(statements), optional(f"RETURNING n, {NEXT}"))


def locking_query(scope):
    dice = scope.dice
    table, rows = _any_table(scope)
    origin = f"{table} e"
    lock = f"FOR {dice.choice(LOCK_MODES)}"
    if dice.chance(0.4):
        join, locked = dice.choice([("JOIN", ""), ("JOIN", " OF other"), ("LEFT JOIN", " OF e")])
        origin += f" {join} {dice.choice(scope.tables).name} other ON other.id = e.up"
        lock += locked
    inner = words("SELECT e.id FROM", origin, where(rows), _order(rows), queries.limit(dice), lock)
    template = dice.choice(
        ["{}", "{}", "SELECT count(*) FROM ({}) s", "WITH s AS ({}) SELECT * FROM s", "INSERT INTO log (id) {}"]
    )
    return sql(template, inner, simpler=[inner])
