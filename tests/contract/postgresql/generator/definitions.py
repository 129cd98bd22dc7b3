"""Tables, their first rows, keys, indexes, and the definitions of a migration."""

from tests.contract.postgresql.generator import changes, terms
from tests.contract.postgresql.generator.fragments import listed, optional, some_of, sql, words
from tests.contract.postgresql.generator.scopes import Forms, Operand, Relation
from tests.contract.postgresql.generator.vocabulary import INDEXES, TYPES, entry_for

TABLE_NAMES = ("a", "b", "c")
alteration = Forms()


def new_table(dice, name, types):
    """Choose the columns of a table. `id` and `code` are unique, and `up` may get a foreign key."""
    columns = dict.fromkeys(["id", "code", "up", "n"], "int")
    for type in types:
        if type != "int" and dice.chance(0.85):
            columns[dice.choice(TYPES[type].column_names)] = type
    return Relation(name, columns, is_table=True)


def create_table(dice, table):
    columns = ["id integer PRIMARY KEY", words("code integer", optional("UNIQUE"))]
    for name, type in list(table.columns.items())[2:]:
        default = optional("DEFAULT {}", terms.literal(TYPES[type].values[0])) if dice.chance(0.3) else ""
        columns.append(words(name, TYPES[type].sql, default))
    return sql("CREATE TABLE {} ({})", table.name, listed(columns))


def first_rows(dice, table, *, has_orphans):
    parents = [1, 1, 2, 3, 4, "NULL"]
    if has_orphans:
        parents += [0, 10, 10]
    ids = [1, 2, 3, 4, *dice.sample([5, 6, 7], dice.randint(0, 2))]
    dice.shuffle(ids)
    rows = []
    for id in ids:
        values = [changes.stored_value(dice, type) for type in list(table.columns.values())[3:]]
        rows.append(sql("({})", listed([id, id, dice.choice(parents), *values])))
    return sql("INSERT INTO {} VALUES {}", table.name, some_of(rows))


def foreign_key(dice, table, *, has_orphans):
    """Refer to the table itself or to an earlier one.

    A table has only one such key, so no row is reached on two paths, whose order would matter.
    """
    parent = dice.choice(TABLE_NAMES[: TABLE_NAMES.index(table.name) + 1])
    clauses = [f"ALTER TABLE {table.name} ADD CONSTRAINT {table.name}_up FOREIGN KEY (up) REFERENCES {parent}"]
    for event in ("DELETE", "UPDATE"):
        action = dice.choice(["CASCADE", "CASCADE", "CASCADE", "SET NULL", "NO ACTION", "RESTRICT"])
        clauses.append(optional(f"ON {event} {action}"))
    clauses.append(optional(dice.choice(["", "DEFERRABLE", "DEFERRABLE INITIALLY DEFERRED", "INITIALLY DEFERRED"])))
    if has_orphans:
        clauses.append(optional("NOT VALID"))
    return words(*clauses)


def create_index(dice, table):
    names = list(table.columns)
    name = dice.choice(names[-2:] if dice.chance(0.8) else names)
    return f"CREATE INDEX ON {table.name} " + entry_for(dice, INDEXES, table.columns[name]).format(column=name)


@alteration.add(2)
def add_index(scope, table):
    return create_index(scope.dice, table)


@alteration.add(3)
def add_column(scope, table):
    type = TYPES[scope.any_type()]
    default = optional("DEFAULT {}", terms.literal(scope.dice.choice(type.values)))
    return words(f"ALTER TABLE {table.name} ADD {scope.dice.name('added')} {type.sql}", default)


@alteration.add(1)
def set_default(scope, table):
    return f"ALTER TABLE {table.name} ALTER n SET DEFAULT {scope.dice.randint(0, 4)}"


@alteration.add(1)
def rewrite_column(scope, table):
    name = scope.dice.choice(list(table.columns)[3:])
    row = scope.seeing([Operand(*column) for column in table.columns.items()]).local()
    type = table.columns[name]
    return words(f"ALTER TABLE {table.name} ALTER {name} TYPE {TYPES[type].sql} USING", terms.term(row, type))


@alteration.add(1)
def add_check(scope, table):
    row = scope.seeing([Operand(*column) for column in table.columns.items()]).local()
    return sql("ALTER TABLE {} ADD CHECK ({} OR id < 4)", table.name, terms.condition(row))


@alteration.add(2)
def copy_table(scope, table):
    return f"CREATE TABLE {scope.dice.name('copy')} AS SELECT * FROM {table.name}"
