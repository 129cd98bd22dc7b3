"""Expressions, aggregates, views and indexes of `sqlite+quorate://`."""

from decimal import Decimal

import sqlalchemy as sa
from arithmetic import COLUMNS, aggregated, as_decimal, build, exact, expression_of, half_up, rows_of
from django.db import connection as django_connection
from other_client import read_view
from outcomes import check, check_each

LINES = sa.Table(
    "lines",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("count", sa.Integer),
    sa.Column("shelf", sa.Integer),
    *(sa.Column(name, sa.Numeric(*size)) for name, size in (COLUMNS | {"result": (18, 2)}).items()),
)
LINES.append_column(
    sa.Column("worth", sa.Numeric(15, 4), sa.Computed(sa.func.coalesce(LINES.c.cost, LINES.c.rate) * LINES.c["count"]))
)


def node_of(expression, constant=sa.literal):
    functions = {name: getattr(sa.func, name) for name in ("round", "abs", "coalesce")}
    return build(expression, column=LINES.c.get, constant=constant, functions=functions)


def written(value):
    return sa.literal_column(f"({value})", sa.literal(value).type)


def amounts(node):
    """Select the numbers of SQLite, which `Numeric` would round."""
    return sa.select(sa.type_coerce(node, sa.Float)).order_by(LINES.c.id)


def check_expression(sql, expression, rows):
    node = node_of(expression)
    rights = [exact(expression, row) for row in rows]
    check_each("alchemy value", expression, lambda: sql.scalars(amounts(node)), rights)
    text = amounts(node_of(expression, written)).compile(sql)
    check_each("alchemy view", expression, lambda: read_view("lines", rows, text), rights)
    for right in filter(as_decimal, rights[:2]):
        query = sa.select(sa.func.count(LINES.c.id)).where(node == as_decimal(right))
        check("alchemy filter", (expression, right), lambda query=query: sql.scalar(query), rights.count(right))

    def stored():
        sql.execute(LINES.update().values(result=node))
        return sql.scalars(sa.select(LINES.c.result))

    check_each("alchemy update", expression, stored, [one and half_up(one, 2) for one in rights])
    worths = [exact(("*", ("coalesce", "cost", "rate"), "count"), row) for row in rows]
    check_each("alchemy generated column", "worth", lambda: sql.scalars(sa.select(LINES.c.worth)), worths)


def check_aggregate(sql, name, expression, rows):
    total = getattr(sa.func, name)(node_of(expression, written))
    values = [exact(expression, row) for row in rows]
    running = [aggregated(name, values[:end:2]) for end in range(1, len(rows) + 1)]
    window = total.filter(LINES.c.shelf == written(1)).over(order_by=LINES.c.id)
    for query, rights in [(amounts(total), [aggregated(name, values)]), (amounts(window), running)]:
        text = query.compile(sql)
        check_each("alchemy aggregate", (name, expression), lambda query=query: sql.scalars(query), rights)
        check_each("alchemy view", (name, expression), lambda text=text: read_view("lines", rows, text), rights)


def check_sixteen_digits(sql, random):
    amount = Decimal(random.randrange(10**15, 4 * 10**15)).scaleb(-2)
    sql.execute(LINES.update().values(result=amount))
    sql.execute(LINES.update().values(result=LINES.c.result + 1))
    check("alchemy digits", amount, lambda: sql.scalar(sa.select(LINES.c.result)), amount + 1)


def check_index(sql, expression):
    def uses_index(query):
        sent = sql.execute(query)
        sent.close()
        plan = sql.exec_driver_sql(f"EXPLAIN QUERY PLAN {sent.context.statement}", sent.context.parameters[0])
        return "by_amount" in str(plan.all())

    node = node_of(expression)
    index = sa.Index("by_amount", node)
    index.create(sql)
    label = node.label("amount")
    lines = sa.select(LINES, label)
    for query in (lines.where(node == 5), lines.where(node.between(1, 2)), lines.order_by(label.desc())):
        check("alchemy index", query, lambda query=query: uses_index(query), right=True)
    index.drop(sql)


def run(random, count):
    place = {"source": django_connection.location.client, "name": "books"}
    with sa.create_engine("sqlite+quorate://", connect_args=place, poolclass=sa.NullPool).begin() as sql:
        LINES.create(sql)
        for _ in range(count):
            rows = rows_of(random)
            sql.execute(LINES.delete())
            sql.execute(LINES.insert(), rows)
            check_expression(sql, expression_of(random, random.randint(1, 3)), rows)
            check_aggregate(sql, random.choice(["sum", "avg"]), expression_of(random, random.randint(0, 2)), rows)
            check_sixteen_digits(sql, random)
        for sign in "+-*/":
            check_index(sql, (sign, "price", random.choice(["cost", "count", "rate"])))
