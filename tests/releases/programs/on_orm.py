"""Expressions, aggregates, views and indexes of Django's ORM."""

from decimal import Decimal
from fractions import Fraction

from arithmetic import COLUMNS, aggregated, as_decimal, build, exact, expression_of, half_up, rows_of
from django.db import connection, models, transaction
from django.db.models import Avg, F, OuterRef, Q, Subquery, Sum, Value, Window
from django.db.models.functions import Abs, Coalesce, Round
from other_client import read_view
from outcomes import check, check_each


class Line(models.Model):
    count = models.IntegerField()
    shelf = models.IntegerField()

    class Meta:
        app_label = "shop"


for _name, (_digits, _places) in (COLUMNS | {"result": (40, 2)}).items():
    Line.add_to_class(_name, models.DecimalField(max_digits=_digits, decimal_places=_places, null=True))


def node_of(expression):
    def remainder(left, right):
        return models.ExpressionWrapper(left % right, models.DecimalField())

    functions = {"round": Round, "abs": Abs, "coalesce": Coalesce, "%": remainder}
    return build(expression, column=F, constant=Value, functions=functions)


def amounts(node):
    return Line.objects.order_by("id").annotate(amount=node).values_list("amount", flat=True)


def check_expression(expression, rows):
    node = node_of(expression)
    rights = [exact(expression, row) for row in rows]
    check_each("orm value", expression, lambda: amounts(node), rights)
    check_each("orm view", expression, lambda: read_view("shop_line", rows, amounts(node).query), rights)
    fee = amounts(Value(Decimal(5))).filter(id=1).order_by()
    check_each("orm union", expression, lambda: fee.union(amounts(node).order_by(), all=True), [Fraction(5), *rights])
    for right in filter(as_decimal, rights[:2]):
        found = amounts(node).filter(amount=as_decimal(right))
        check("orm filter", (expression, right), found.count, rights.count(right))

    def stored():
        Line.objects.update(result=node)
        return amounts(F("result"))

    check_each("orm update", expression, stored, [one and half_up(one, 2) for one in rights])


def check_aggregate(name, expression, rows):
    function = {"sum": Sum, "avg": Avg}[name]
    node = node_of(expression)
    case = (name, expression)
    values = [exact(expression, row) for row in rows]
    of_shelves = [aggregated(name, values[1::2]), aggregated(name, values[::2])]

    def totals():
        return Line.objects.aggregate(
            every=function(node), some=function(node, filter=Q(shelf=0)), none=function(node, filter=Q(id=0), default=0)
        ).values()

    check_each("orm aggregate", case, totals, [aggregated(name, values), of_shelves[0], 0])
    groups = Line.objects.values("shelf").annotate(total=function(node)).order_by("shelf")
    check_each("orm view", case, lambda: read_view("shop_line", rows, groups.query), of_shelves)
    own = Subquery(groups.filter(shelf=OuterRef("shelf")).values("total"))
    check_each("orm subquery", case, lambda: amounts(own * 3)[1:3], [one and one * 3 for one in of_shelves])
    window = Window(function(node), order_by="id", frame=models.RowRange(-2, 0))
    moving = [aggregated(name, values[max(end - 3, 0) : end]) for end in range(1, len(rows) + 1)]
    check_each("orm window", case, lambda: amounts(window), moving)


def check_index(sign, other):
    node = node_of((sign, "price", other))
    statements = {"declared": models.Index(node, name="by_amount").create_sql(Line, connection.schema_editor())}
    if sign != "/":  # that index has the quotients of integers
        statements["stored"] = f"CREATE INDEX by_amount ON shop_line (CAST(price {sign} {other} AS NUMERIC))"
    lines = amounts(node).order_by()
    for origin, statement in statements.items():
        connection.cursor().execute(str(statement))
        for lookup in ({"amount": 5}, {"amount__range": (1, 2)}, {"amount__in": [1, 2]}):
            plan = lines.filter(**lookup).explain()
            check("orm index", (origin, sign, other, lookup), lambda plan=plan: "by_amount (" in plan, right=True)
        if origin == "declared":
            ordered = lines.order_by("amount", "id").explain()
            check("orm index", (sign, other), lambda plan=ordered: "B-TREE" in plan, right=False)
        connection.cursor().execute("DROP INDEX by_amount")


def run(random, count):
    with connection.schema_editor() as editor:
        editor.create_model(Line)
    with transaction.atomic():
        for _ in range(count):
            rows = rows_of(random)
            Line.objects.all().delete()
            Line.objects.bulk_create(Line(**row) for row in rows)
            check_expression(expression_of(random, random.randint(1, 3)), rows)
            check_aggregate(random.choice(["sum", "avg"]), expression_of(random, random.randint(0, 2)), rows)
        for sign in "+-*/":
            check_index(sign, random.choice(["cost", "count", "rate"]))
