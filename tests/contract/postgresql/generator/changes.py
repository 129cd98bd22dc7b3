"""INSERT, UPDATE and DELETE.

PostgreSQL checks a unique key after each row, in the order of its plan. So the unique columns `id` and `code` change only
in ways for which that order does not matter.
"""

from dataclasses import replace

from tests.contract.postgresql.generator import queries
from tests.contract.postgresql.generator.fragments import Parameter, listed, optional, some_of, sql, words
from tests.contract.postgresql.generator.scopes import Forms, columns_of
from tests.contract.postgresql.generator.terms import condition, literal, term, where
from tests.contract.postgresql.generator.vocabulary import TYPES

change_form = Forms()


def change(scope, form=change_form):
    prefix, scope = queries.with_clause(scope, 0.08)
    return words(prefix, form(scope, scope.dice.choice(scope.tables)))


def _free_columns(table):
    return [name for name in table.columns if name not in ("id", "code")]


def stored_value(dice, datatype):
    """Generate a value that gets its type from its column."""
    if dice.chance(0.15):
        return dice.choice(["NULL", "NULL", "DEFAULT"])
    value = dice.choice(TYPES[datatype].values)
    if dice.chance(0.2):
        return sql("{}", Parameter(value, literal(value)), simpler=[literal(value)])
    return literal(value)


def _target(scope, table):
    """Return the text for the changed table, the name of its rows, and a scope with its columns."""
    if scope.dice.chance(0.3):
        return f"{table.name} AS target", "target", scope.seeing(columns_of(table, "target"))
    return table.name, table.name, scope.seeing(columns_of(table))


def _returning(rows):
    if rows.dice.chance(0.4):
        return ""
    if rows.dice.chance(0.4):
        return optional("RETURNING *")
    return optional("RETURNING {}", queries.items(rows, queries.any_columns(rows)))


def _assignments(rows, table):
    names = rows.dice.some(_free_columns(table), 2)
    types = [table.columns[name] for name in names]
    if rows.query_depth > 0 and rows.dice.chance(0.1):
        return sql("SET ({}) = {}", listed(names), queries.single_row(rows, types))
    values = [
        term(rows, datatype) if rows.dice.chance(0.8) else stored_value(rows.dice, datatype) for datatype in types
    ]
    return sql("SET {}", some_of(sql("{} = {}", *pair) for pair in zip(names, values, strict=True)))


def _new_rows(scope, table, ids):
    """Generate columns and rows. Rarely, two rows have the same key, which even an upsert refuses."""
    dice = scope.dice
    names = [name for name in _free_columns(table) if dice.chance(0.8)]
    heading = sql("({})", listed(["id", "code", *names]))
    if dice.chance(0.25):
        origin = dice.choice(scope.tables)
        rows = scope.seeing(columns_of(origin, "origin"))
        key = f"origin.id + {dice.choice(ids) - 1}"
        values = listed([key, key, *(term(rows, table.columns[name]) for name in names)])
        return words(heading, "SELECT", values, f"FROM {origin.name} origin", where(rows), "ORDER BY origin.id LIMIT 3")
    rows = []
    for row_id in dice.some(ids, 3):
        types = [table.columns[name] for name in names]
        values = [term(scope, datatype) if dice.chance(0.2) else stored_value(dice, datatype) for datatype in types]
        rows.append(sql("({})", listed([row_id, row_id, *values])))
    if dice.chance(0.05):
        rows.append(rows[0])
    return words(heading, "VALUES", some_of(rows))


@change_form.add(3)
def insert(scope, table):
    target, _, rows = _target(scope, table)
    return words("INSERT INTO", target, _new_rows(scope, table, range(6, 30)), _returning(rows))


@change_form.add(4)
def upsert(scope, table, keys=("(id)", "(id)", "(code)")):
    dice = scope.dice
    target, _, rows = _target(scope, table)
    key = dice.choice([*keys, f"ON CONSTRAINT {table.name}_pkey"])
    if dice.chance(0.2):
        action = words(dice.choice([key, ""]), "DO NOTHING")
    else:
        both = scope.seeing(rows.own + columns_of(table, "excluded"))
        indexed = scope.seeing(columns_of(table, "excluded")[-2:])  # most indexes are on the last two columns
        action = words(key, "DO UPDATE", _assignments(both, table), where(dice.choice([both, indexed]), 0.8))
    return words("INSERT INTO", target, _new_rows(scope, table, range(1, 8)), "ON CONFLICT", action, _returning(rows))


def composite_upsert(scope, table):
    return upsert(scope, table, ("(id, code)", "(code, id)"))


def change_of_pair(scope, table):
    """Change both columns of a composite key or of a reference to it. One NULL is enough to need no parent."""
    dice = scope.dice
    pair = dice.choice(["1, 1", "2, 2", "3, 3", "1, 2", "10, 10", "10, NULL", "NULL, 1"])
    statements = [
        f"INSERT INTO {table.name} (id, code, up, n) SELECT x, x, {pair} FROM abs({dice.randint(8, 14)}) x",
        f"UPDATE {table.name} SET (up, n) = ({pair}) WHERE id = {dice.randint(1, 5)}",
        f"UPDATE {table.name} SET (id, code) = (-id, -code) WHERE (id, code) >= ({pair})",
        f"DELETE FROM {table.name} WHERE (id, code) IN (({pair}), (4, 4))",
    ]
    return words(dice.choice(statements), optional("RETURNING *"))


@change_form.add(4)
def update(scope, table):
    target, _, rows = _target(scope, table)
    return words("UPDATE", target, _assignments(rows, table), where(rows, 0.8), _returning(rows))


@change_form.add(2)
def update_from(scope, table):
    """Join by the key of the other table, because the plan would choose among several matches."""
    target, name, rows = _target(scope, table)
    other = scope.dice.choice(scope.tables)
    both = scope.seeing(rows.own + columns_of(other, "other"))
    join = f"FROM {other.name} other WHERE other.id = {name}.{scope.dice.choice(['id', 'up', 'n'])}"
    return words(
        "UPDATE", target, _assignments(both, table), join, optional("AND {}", condition(both)), _returning(both)
    )


@change_form.add(1)
def update_key(scope, table):
    """Move keys to negative numbers, which no other row of the statement can have had."""
    target, _, rows = _target(scope, table)
    name = scope.dice.choice(["id", "id", "code"])
    return words(f"UPDATE {target} SET {name} = -{name} WHERE {name} > 0 AND", condition(rows), _returning(rows))


@change_form.add(3)
def delete(scope, table):
    target, _, rows = _target(scope, table)
    return words("DELETE FROM", target, where(rows, 0.9), _returning(rows))


@change_form.add(1)
def delete_using(scope, table):
    """Return nothing of the other rows, of which several may match."""
    target, name, rows = _target(scope, table)
    origin = queries.source(scope, scope.dice.randint(1, 2))
    both = scope.seeing(rows.own + origin.qualified)
    return words("DELETE FROM", target, "USING", origin.sql, where(both, 1), optional(f"RETURNING {name}.*"))


@change_form.add(1)
def change_of_reference(scope, table):
    """Add or remove a parent, a child or an orphan. A few of these in a row often break a key and then repair it."""
    row_id = scope.dice.randint(1, 5)
    parent = scope.dice.choice([1, 2, 0, 10, 10])
    statements = [
        f"INSERT INTO {table.name} (id, up) VALUES ({scope.dice.randint(11, 99)}, {parent})",
        f"INSERT INTO {table.name} (id) VALUES ({parent}) ON CONFLICT DO NOTHING",
        f"UPDATE {table.name} SET up = {parent} WHERE id = {row_id} AND up IS DISTINCT FROM {parent}",
        f"UPDATE {table.name} SET up = NULL WHERE up = {parent}",
        f"DELETE FROM {table.name} WHERE id = {row_id}",
        f"DELETE FROM {table.name} WHERE up = {parent}",
    ]
    return scope.dice.choice(statements)


def with_insert(scope):
    """Generate a write whose WITH adds to the log, from rows that the write may change."""
    dice = scope.dice
    table = dice.choice(scope.tables)
    flat = replace(scope, query_depth=0)
    shared = words(f"SELECT * FROM {table.name}", where(scope.seeing(columns_of(table))))
    rows = scope.seeing(columns_of(table, "r"))
    origin = dice.choice(["shared", table.name])
    logged = words("INSERT INTO log SELECT r.id,", term(rows, "int"), f"FROM {origin} r", where(rows))
    both = flat.seeing(columns_of(table) + columns_of(table, "shared"))
    match = f"shared WHERE shared.id = {table.name}.{dice.choice(['id', 'up'])}"
    writes = [
        change_form(flat, table),
        words("UPDATE", table.name, _assignments(both, table), "FROM", match, _returning(both)),
        words("DELETE FROM", table.name, "USING", match, _returning(both)),
    ]
    return sql("WITH shared AS ({}), logged AS ({}) {}", shared, logged, dice.choice(writes))
