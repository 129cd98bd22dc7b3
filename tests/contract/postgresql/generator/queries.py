"""Queries, their sources, and the terms that contain a query. These are in one file because each contains the others."""

from dataclasses import replace
from typing import NamedTuple

from tests.contract.postgresql.generator import terms
from tests.contract.postgresql.generator.fragments import ORDERED, listed, optional, some_of, sql, words
from tests.contract.postgresql.generator.scopes import Forms, Operand, Relation, columns_of
from tests.contract.postgresql.generator.terms import compound_term, condition, condition_form, sort_keys, term, where
from tests.contract.postgresql.generator.vocabulary import COMPARISONS, NARROWER, TYPES

single_source = Forms()
query_body = Forms()


class Source(NamedTuple):
    """What stands after FROM."""

    sql: object
    qualified: tuple
    # The names and types that `*` stands for. A name can occur several times.
    star: list
    # Columns that tell all rows apart, if there are such.
    key: tuple = ()

    def unambiguous(self):
        names = [name for name, _ in self.star]
        return {name: datatype for name, datatype in self.star if names.count(name) == 1}

    def operands(self):
        return self.qualified + tuple(Operand(name, datatype, name) for name, datatype in self.unambiguous().items())


def named(scope, types):
    """Return columns of these types. Their names are mostly those of the tables' columns, which they can hide."""
    columns = {}
    for datatype in types:
        free = [name for name in TYPES[datatype].column_names if name not in columns]
        columns[scope.dice.choice([*free, scope.dice.name("c")])] = datatype
    return columns


def any_columns(scope):
    return named(scope, [scope.any_type() for _ in scope.dice.times(1, 3)])


def _compatible(dice, datatype):
    return dice.choice([datatype, datatype, *NARROWER.get(datatype, [])])


# -- sources --------


def _source(text, alias, columns, key=()):
    return Source(text, columns_of(Relation(alias, columns)), list(columns.items()), key)


@single_source.add(12)
def stored(scope, alias):
    relation = scope.dice.choice(scope.relations)
    key = (f"{alias}.id",) if relation.is_table else ()
    text = alias if alias == relation.name else f"{relation.name} {alias}"
    return _source(text, alias, relation.columns, key)


@single_source.add(3)
def derived(scope, alias):
    if scope.query_depth <= 0:
        return None
    columns = any_columns(scope)
    tables = [f"{one.name} {alias}" for one in scope.tables]
    return _source(sql("({}) {}", query(scope.for_subquery(), columns), alias, simpler=tables), alias, columns)


@single_source.add(1)
def value_rows(scope, alias):
    columns = any_columns(scope)
    rows = [sql("({})", listed(terms.leaf(scope, one) for one in columns.values())) for _ in scope.dice.times(1, 3)]
    return _source(sql("(VALUES {}) {} ({})", some_of(rows), alias, listed(columns)), alias, columns)


@single_source.add(1)
def function_rows(scope, alias):
    """Generate a function in FROM. It would also see the sources on its left, so it gets only qualified columns."""
    scope = replace(scope, outer=tuple(one for one in scope.outer if isinstance(one.sql, str) and "." in one.sql))
    if scope.dice.chance(0.5):
        return _source(sql("generate_series(0, {} % 4) {} (n)", terms.leaf(scope, "int"), alias), alias, {"n": "int"})
    return _source(sql("unnest({}) {} (n)", terms.leaf(scope, "array"), alias), alias, {"n": "int"})


def _join_condition(scope, left, right, kind):
    pairs = [(a.sql, b.sql) for a in left.qualified for b in right.qualified if a.type == b.type]
    scope = scope.seeing(left.qualified + right.qualified).for_operand()
    # PostgreSQL cannot run a FULL JOIN without an equality.
    if kind != "FULL JOIN" and (not pairs or scope.dice.chance(0.2)):
        return condition(scope)
    if not pairs:
        return "true"
    equality = sql("{} = {}", *scope.dice.choice(pairs))
    if scope.dice.chance(0.3):
        return words(equality, optional("AND {}", condition(scope)))
    return equality


def _joined(scope, left, right):
    dice = scope.dice
    kind = dice.choice(["JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
    join = sql(kind, simpler=["JOIN"])
    common = [name for name in dict(left.star) if name in dict(right.star)]
    usable = [name for name in common if name in left.unambiguous() and name in right.unambiguous()]
    merged = []
    if usable == common and dice.chance(0.15):
        merged = common
        text = words(left.sql, "NATURAL", join, right.sql)
    elif usable and dice.chance(0.45):
        merged = dice.some(usable, 2)
        text = words(left.sql, join, right.sql, sql("USING ({})", some_of(merged)))
    elif dice.chance(0.1):
        text = words(left.sql, "CROSS JOIN", right.sql)
    else:
        text = words(left.sql, join, right.sql, "ON", _join_condition(scope, left, right, kind))
    star = [(name, dict(left.star)[name]) for name in merged]
    star += [(name, datatype) for name, datatype in left.star + right.star if name not in merged]
    key = left.key + right.key if left.key and right.key else ()
    return Source(sql("{}", text, simpler=[left.sql, right.sql]), left.qualified + right.qualified, star, key)


def source(scope, count=None):
    """Generate a join of this many sources."""
    dice = scope.dice
    if count is None:
        count = dice.choice([1, 1, 1, 2, 2, 3][: 4 + max(scope.query_depth, 0)])
        if count == 1 and dice.chance(0.3):  # this name may hide a table of an outer query
            return single_source(scope, dice.choice(scope.relations).name)
    if count == 1:
        return single_source(scope, dice.name("t"))
    if dice.chance(0.08):
        left = source(scope, count - 1)
        right = function_rows(replace(scope, own=left.qualified), dice.name("t"))
        template = dice.choice(["{} CROSS JOIN {}", "{} LEFT JOIN LATERAL {} ON true"])
        text = sql(template, left.sql, right.sql, simpler=[left.sql])
        return Source(text, left.qualified + right.qualified, left.star + right.star)
    if count > 2 and dice.chance(0.3):
        inner = source(scope, count - 1)
        return _joined(scope, source(scope, 1), inner._replace(sql=sql("({})", inner.sql)))
    return _joined(scope, source(scope, count - 1), source(scope, 1))


# -- queries --------


def items(scope, columns):
    return some_of(words(term(scope, datatype), f"AS {name}") for name, datatype in columns.items())


def _with_windows(scope, key):
    """Return a scope in which about half of the operands are window functions."""
    windows = tuple(terms.window(scope, key) for _ in range(4))
    return replace(scope, own=windows + tuple(scope.dice.some(scope.own, 4)))


@query_body.add(10)
def select(scope, columns):
    origin = source(scope)
    rows = scope.seeing(origin.operands())
    output = _with_windows(rows, origin.key) if scope.dice.chance(0.25) else rows
    distinct = optional("DISTINCT") if scope.dice.chance(0.15) else ""
    return words("SELECT", distinct, items(output, columns), "FROM", origin.sql, where(rows))


@query_body.add(5)
def grouped(scope, columns):
    dice = scope.dice
    origin = source(scope)
    rows = scope.seeing(origin.operands())
    keys = [terms.varying(rows) for _ in dice.times(0, 2)]
    # A subquery cannot use a grouped expression, and a column that USING has merged may be one.
    keys = [key if key in origin.qualified else key._replace(through=None) for key in keys]
    groups = replace(rows, own=(*keys, *(terms.aggregate(rows) for _ in range(4))))
    clauses = [where(rows, 0.3)]
    if keys:
        clauses.append(optional("GROUP BY {}", listed(key.sql for key in keys)))
    if dice.chance(0.5):
        counted = replace(groups, own=(Operand("CAST(count(*) AS int)", "int"),))
        clauses.append(optional("HAVING {}", condition(dice.choice([groups, groups, counted]))))
    if dice.chance(0.15):
        groups = _with_windows(groups, [key.sql for key in keys])
    return words("SELECT", items(groups, columns), "FROM", origin.sql, *clauses)


@query_body.add(1)
def grouped_by_key(scope, columns):
    """Group by a primary key, which makes the other columns of its table usable. ORMs count children in this way."""
    parent = stored(replace(scope, relations=scope.tables), scope.dice.name("t"))
    origin = _joined(scope, parent, source(scope, 1))
    rows = scope.seeing(origin.operands())
    groups = replace(rows, own=(*parent.qualified, *(terms.aggregate(rows) for _ in range(4))))
    return words("SELECT", items(groups, columns), "FROM", origin.sql, "GROUP BY", *parent.key)


@query_body.add(1)
def with_set_function(scope, columns):
    *others, (name, datatype) = columns.items()
    if datatype != "int":
        return None
    origin = source(scope)
    rows = scope.seeing(origin.operands())
    calls = [sql("unnest({})", term(rows, "array")), sql("generate_series(1, {} % 3)", term(rows, "int"))]
    calls.append(sql("cardinality(array_remove(ARRAY[{}, {}], 1))", *calls))  # two sets advance together
    shown = listed([items(rows, dict(others)), words(scope.dice.choice(calls), "AS", name)])
    return words("SELECT", shown, "FROM", origin.sql, where(rows))


@query_body.add(1)
def without_source(scope, columns):
    return words("SELECT", items(scope, columns), where(scope, 0.2))


@query_body.add(1)
def first_of_each_group(scope, columns):
    origin = source(scope)
    if not origin.key:
        return None
    rows = scope.seeing(origin.qualified)
    group = terms.varying(rows).sql
    order = sort_keys(scope.dice, [group, *origin.key])
    inner = sql("SELECT DISTINCT ON ({}) {} FROM {} ORDER BY {}", group, items(rows, columns), origin.sql, order)
    return sql("SELECT * FROM ({}) firsts", inner)


@query_body.add(2)
def set_operation(scope, columns):
    if scope.query_depth <= 0:
        return None
    sides = []
    narrower = {name: _compatible(scope.dice, datatype) for name, datatype in columns.items()}
    for side in scope.dice.sample([columns, narrower], 2):
        if scope.dice.chance(0.3):
            sides.append(sql("({})", query(scope.for_subquery(), side)))
        else:
            sides.append(query_body(scope.for_subquery(), side))
    operator = scope.dice.choice(["UNION", "UNION ALL", "INTERSECT", "EXCEPT"])
    return sql("{} {} {}", sides[0], operator, sides[1], simpler=sides)


def with_clause(scope, share=0.12):
    """Return WITH or nothing, and the scope of the statement that follows."""
    dice = scope.dice
    if scope.query_depth <= 0 or not dice.chance(share):
        return "", scope
    name = dice.name("w")
    if dice.chance(0.3):
        table = dice.choice(scope.tables)
        relation = Relation(name, {"id": "int", "n": "int"})
        first = words(f"SELECT id, 0 FROM {table.name}", where(scope.seeing(columns_of(table)).local()))
        further = f"SELECT r.id, {name}.n + 1 FROM {name} JOIN {table.name} r ON r.up = {name}.id WHERE {name}.n < 2"
        clause = optional(
            "WITH RECURSIVE {} (id, n) AS ({})", name, words(first, dice.choice(["UNION", "UNION ALL"]), further)
        )
    else:
        if len(scope.tables) > 1 and dice.chance(0.3):
            name = scope.tables[-1].name  # it hides that table, except from its own query
        relation = Relation(name, any_columns(scope))
        mode = optional(dice.choice(["", "", "MATERIALIZED ", "NOT MATERIALIZED "]))
        clause = optional("WITH {} AS {}({})", name, mode, query(scope.for_subquery(), relation.columns))
    return clause, scope.with_relation(relation)


def limit(dice):
    return optional(dice.choice(["", "LIMIT 1", "LIMIT 3", "LIMIT 2 OFFSET 1", "OFFSET 2", "FETCH FIRST 2 ROWS ONLY"]))


def _total_order(dice, columns):
    """Order by all columns, so that rows of the same rank are equal."""
    keys = [dice.choice([position, position, name]) for position, name in enumerate(columns, 1)]
    dice.shuffle(keys)
    return sql("ORDER BY {}", sort_keys(dice, keys))


def query(scope, columns, *, mark=""):
    """Generate a query with the given names and types. If it has an order, it gets the mark."""
    prefix, scope = with_clause(scope)
    body = words(prefix, query_body(scope, columns))
    if scope.dice.chance(0.3):
        return words(body, optional("{}", words(_total_order(scope.dice, columns), limit(scope.dice), mark)))
    return body


def star_query(scope):
    origin = source(scope, scope.dice.randint(2, 3))
    if scope.dice.chance(0.2):
        first = source(scope, 1)
        origin = Source(some_of([first.sql, origin.sql]), first.qualified + origin.qualified, first.star + origin.star)
    rows = scope.seeing(origin.operands())
    stars = scope.dice.some(["*", "*", scope.dice.choice(origin.qualified).through + ".*"], 2)
    return words("SELECT", some_of(stars), "FROM", origin.sql, where(rows, 0.3))


def sorted_query(scope):
    """Generate a query whose columns have no aliases, and which is ordered by values that it need not return."""
    origin = source(scope)
    rows = scope.seeing(origin.operands())
    body = words("SELECT", some_of(term(rows, rows.any_type()) for _ in range(2)), "FROM", origin.sql, where(rows))
    if not origin.key:
        return body
    order = sort_keys(scope.dice, [terms.varying(scope.seeing(origin.qualified)).sql, *origin.key])
    return words(body, optional("ORDER BY {} {}{}", order, limit(scope.dice), ORDERED))


# -- terms with a query --------


def single_row(scope, types):
    columns = named(scope, types)
    return sql("({} {} LIMIT 1)", query_body(scope.for_subquery(), columns), _total_order(scope.dice, columns))


def _subquery(scope, types):
    return query(scope.for_subquery(), named(scope, [_compatible(scope.dice, one) for one in types]))


@compound_term.add(1)
def scalar_subquery(scope, datatype):
    if scope.query_depth <= 0:
        return None
    return single_row(scope, [datatype])


@compound_term.add(2)
def aggregate_subquery(scope, datatype):
    if scope.query_depth <= 0:
        return None
    inner = scope.for_subquery()
    origin = source(inner)
    inner = inner.seeing(origin.operands())
    value = terms.aggregate(inner)
    if value.type != datatype:
        return None
    return sql("(SELECT {} FROM {})", value.sql, words(origin.sql, where(inner, 0.8)))


@compound_term.add(2)
def array_subquery(scope, datatype):
    if scope.query_depth <= 0 or datatype != "array":
        return None
    return sql("ARRAY({} ORDER BY 1 LIMIT 4)", query_body(scope.for_subquery(), named(scope, ["int"])))


@compound_term.add(6)
def condition_as_value(scope, datatype):
    if datatype != "bool":
        return None
    return condition(scope.for_operand())


@condition_form.add(1)
def exists(scope):
    if scope.query_depth <= 0:
        return None
    return sql(scope.dice.choice(["EXISTS ({})", "(NOT EXISTS ({}))"]), _subquery(scope, ["int"]))


@condition_form.add(2)
def membership(scope):
    if scope.query_depth <= 0:
        return None
    types = [scope.any_type() for _ in scope.dice.times(1, 2)]
    row = listed(term(scope.for_operand(), datatype) for datatype in types)
    return sql("(({}) {} ({}))", row, scope.dice.choice(["IN", "NOT IN"]), _subquery(scope, types))


@condition_form.add(3)
def quantified(scope):
    if scope.query_depth <= 0:
        return None
    datatype = scope.any_type()
    operator = words(scope.dice.choice(COMPARISONS), scope.dice.choice(["ANY", "ALL"]))
    return sql("({} {} ({}))", term(scope.for_operand(), datatype), operator, _subquery(scope, [datatype]))
