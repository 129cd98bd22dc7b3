"""The 41 operations. Each gets the number of its call, and returns its answer."""

import datetime as dt
import functools
import os
import uuid
from collections.abc import Callable
from decimal import Decimal
from typing import Any, NamedTuple

from django.apps import apps
from django.contrib.postgres.search import SearchQuery, SearchRank, SearchVector
from django.db import connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import Avg, Count, Exists, F, Max, Min, OuterRef, Q, Subquery, Sum, Window
from django.db.models.functions import Rank, TruncMonth

from benchmarks.second_year.models import (
    CUSTOMER_COUNT,
    LINE_COUNT,
    ORDER_COUNT,
    PRODUCT_COUNT,
    Customer,
    Line,
    Order,
    Product,
)
from benchmarks.second_year.rows import DAY, OPENING, sql


class Operation(NamedTuple):
    """One line of the results."""

    function: Callable[[int], object]
    group: str
    # The calls in one measurement. The table shows the cost of one.
    call_count: int
    # A query whose answer shows the effect of a write.
    check: str


OPERATIONS: dict[str, Operation] = {}
READING_GROUPS = ("page", "admin", "report")


def _operation(
    group: str, call_count: int = 1, check: str = ""
) -> Callable[[Callable[[int], object]], Callable[[int], object]]:
    def register(function: Callable[[int], object]) -> Callable[[int], object]:
        OPERATIONS[function.__name__.removeprefix("_")] = Operation(function, group, call_count, check)
        return function

    return register


@functools.cache
def _project_state() -> ProjectState:
    """Return the one state that all migrations of this process change."""
    return ProjectState.from_apps(apps)


def _migrate(step: Any) -> None:
    migration = migrations.Migration("step", "shop")
    migration.operations = [step]
    with connection.schema_editor() as editor:
        migration.apply(_project_state(), editor)


def _some(n: int, count: int) -> int:
    """Return an id that is far from that of the last `n`."""
    return n * 7919 % count + 1


@_operation("page", 100)
def _point_get(n: int) -> object:
    order = Order.objects.get(id=_some(n, ORDER_COUNT))
    return order.token, order.total, order.placed.timestamp(), order.details


@_operation("page", 20)
def _account_page(n: int) -> object:
    orders = Order.objects.filter(customer=_some(n, CUSTOMER_COUNT)).select_related("customer").order_by("-placed")
    orders = orders.prefetch_related("lines__product")[:10]
    return [(one.customer.name, sorted((line.product.sku, line.price) for line in one.lines.all())) for one in orders]


@_operation("page", 5)
def _customer_orders_by_status(n: int) -> object:
    return [one.id for one in Order.objects.filter(customer=_some(n, CUSTOMER_COUNT), status="shipped").order_by("id")]


@_operation("page", 5)
def _newest_with_status(n: int) -> object:
    return [one.id for one in Order.objects.filter(status="shipped").order_by("-placed")[:20]]


@_operation("page", 5)
def _login_iexact(n: int) -> object:
    return Customer.objects.get(email__iexact=f"Buyer{n * 7919 % 1000003}@example.com").id


@_operation("page", 3)
def _text_search_indexed(n: int) -> object:
    vector = SearchVector("description", config="english")
    query = SearchQuery("blue lamp", config="english")
    found = Product.objects.alias(words=vector).filter(words=query)
    return list(found.order_by(SearchRank(vector, query).desc(), "id").values_list("id")[:20])


@_operation("page", 20)
def _new_connection(n: int) -> object:
    connection.close()
    return _point_get(0)


@_operation("admin", 3)
def _change_list(n: int) -> object:
    orders = Order.objects.select_related("customer").order_by("-placed", "-id")
    return orders.count(), [(one.id, one.customer.name) for one in orders[:100]]


@_operation("admin")
def _search_icontains(n: int) -> object:
    wanted = Q(recipient__icontains="kelma") | Q(city__icontains="kelma") | Q(customer__email__icontains="kelma")
    orders = Order.objects.filter(wanted).order_by("-id")
    return orders.count(), [one.id for one in orders[:100]]


@_operation("admin")
def _order_by_plain_text(n: int) -> object:
    return [one.id for one in Order.objects.order_by("recipient", "-id")[:100]]


@_operation("admin")
def _distinct_cities(n: int) -> object:
    return list(Order.objects.order_by("city").values_list("city").distinct())


@_operation("admin")
def _date_hierarchy(n: int) -> object:
    span = Order.objects.aggregate(Min("placed"), Max("placed"))
    return [one.timestamp() for one in (*span.values(), *Order.objects.datetimes("placed", "year"))]


@_operation("admin")
def _orders_of_a_date(n: int) -> object:
    return Order.objects.filter(placed__date=dt.date(2031, 5, 5)).count()


@_operation("admin")
def _deep_offset(n: int) -> object:
    return [one.id for one in Order.objects.order_by("-placed", "-id")[ORDER_COUNT * 8 // 10 :][:100]]


@_operation("admin")
def _json_key(n: int) -> object:
    return Order.objects.filter(details__payment__method="invoice").count()


@_operation("admin")
def _json_contains(n: int) -> object:
    return Order.objects.filter(details__contains={"gift": True}).count()


@_operation("report")
def _sum_and_avg_by_month(n: int) -> object:
    months = Order.objects.values(month=TruncMonth("placed")).annotate(sum=Sum("total"), mean=Avg("total"))
    return [(one["month"].timestamp(), one["sum"], one["mean"]) for one in months.order_by("month")]


@_operation("report")
def _revenue(n: int) -> object:
    return Line.objects.aggregate(sum=Sum(F("price") * F("quantity")))


@_operation("report")
def _best_sellers_of_a_month(n: int) -> object:
    lines = Line.objects.filter(order__placed__gte=OPENING + 700 * DAY).values("product__sku")
    return list(lines.annotate(sum=Sum(F("price") * F("quantity"))).order_by("-sum", "product__sku")[:20])


@_operation("report")
def _count_by_city(n: int) -> object:
    return list(Order.objects.values("city").annotate(count=Count("id")).order_by("-count", "city")[:20])


@_operation("report")
def _top_customers(n: int) -> object:
    return [
        (one.id, one.spent)  # type: ignore[attr-defined]  # an annotation
        for one in Customer.objects.annotate(spent=Sum("orders__total", default=0)).order_by("-spent", "id")[:20]
    ]


@_operation("report")
def _exists(n: int) -> object:
    return Customer.objects.filter(~Exists(Order.objects.filter(customer=OuterRef("id"), total__gt=800))).count()


@_operation("report")
def _latest_by_subquery(n: int) -> object:
    last = Order.objects.filter(customer=OuterRef("id")).order_by("-placed").values("total")[:1]
    return list(Customer.objects.order_by("id").values_list("id", Subquery(last))[:500])


@_operation("report")
def _join_on_plain_text(n: int) -> object:
    return sql("SELECT count(*) FROM shop_order o JOIN shop_customer c ON c.name = o.recipient")


@_operation("report")
def _not_exists_on_plain_text(n: int) -> object:
    return Customer.objects.filter(~Exists(Order.objects.filter(recipient=OuterRef("name"))), id__lte=200).count()


@_operation("report")
def _window(n: int) -> object:
    ranked = Order.objects.annotate(rank=Window(Rank(), partition_by="customer", order_by="-total"))
    return list(ranked.filter(rank=1).order_by("id").values_list("id", "total")[:100])


@_operation("report")
def _export_a_tenth(n: int) -> object:
    lines = Line.objects.filter(id__lte=LINE_COUNT // 10).order_by("id")
    return sum(price for *_, price in lines.values_list("order__placed", "title", "price").iterator())


@_operation("cold")
def _first_request(n: int) -> object:
    """Serve the first request of a new process, with its connection."""
    return _account_page(n), _change_list(n)


@_operation("cold")
def _first_product_history(n: int) -> object:
    """Read rows that lie all over two tables, in a new process that is already connected."""
    return Line.objects.filter(product=3).aggregate(Count("order__customer", distinct=True), Sum("quantity"))


@_operation("cold")
def _first_scan(n: int) -> object:
    return Line.objects.aggregate(Sum("quantity"))


_LINES = "SELECT count(*), sum(quantity), max(price), min(price) FROM shop_line"


@_operation("write", 30, _LINES)
def _checkout(n: int) -> object:
    with transaction.atomic():
        products = list(
            Product.objects.filter(id__in=[_some(3 * n + k, PRODUCT_COUNT) for k in range(3)]).order_by("id")
        )
        order = Order.objects.create(
            customer_id=CUSTOMER_COUNT - n % 100,
            token=uuid.UUID(bytes=os.urandom(16)),
            status="new",
            placed=OPENING + 731 * DAY,
            total=sum(one.price for one in products),
            recipient="Ada Kelma",
            city="Lito",
            details={"channel": "web"},
        )
        for one in products:
            Line.objects.create(order=order, product=one, title=one.title, quantity=1, price=one.price)
            Product.objects.filter(id=one.id).update(stock=F("stock") - 1)
    return order.total


@_operation("write", check=_LINES)
def _bulk_create_5000(n: int) -> object:
    new = [
        Line(
            order_id=ORDER_COUNT - k // 3,
            product_id=_some(k, PRODUCT_COUNT),
            title="Gift",
            quantity=1,
            price=Decimal("1.50"),
        )
        for k in range(5000)
    ]
    return len(Line.objects.bulk_create(new, batch_size=1000))


@_operation("write", check="SELECT sum(price) FROM shop_line WHERE id <= 1000")
def _bulk_update_1000(n: int) -> object:
    lines = list(Line.objects.order_by("id")[:1000])
    for line in lines:
        line.price += 1
    return Line.objects.bulk_update(lines, ["price"], batch_size=500)


@_operation("write", check="SELECT sum(points) FROM shop_customer")
def _save_500_in_one_transaction(n: int) -> None:
    with transaction.atomic():
        for number in range(1, 501):
            customer = Customer.objects.get(id=number)
            customer.points += 1
            customer.save()


@_operation("write", check=_LINES)
def _update_all_lines(n: int) -> object:
    return Line.objects.update(price=F("price") * Decimal("1.1"))


@_operation("write", check=_LINES)
def _cascade_delete_a_twentieth(n: int) -> object:
    return sorted(Customer.objects.filter(id__lte=CUSTOMER_COUNT // 20).delete()[1].items())


@_operation("migration", check="SELECT count(*) FROM shop_line WHERE NOT is_gift")
def _add_field_with_default(n: int) -> None:
    _migrate(migrations.AddField("Line", "is_gift", models.BooleanField(default=False)))


@_operation("migration", check=_LINES)
def _remove_field(n: int) -> None:
    _migrate(
        migrations.RemoveField(
            "Line", "is_gift" if "is_gift" in _project_state().models["shop", "line"].fields else "title"
        )
    )


@_operation("migration", check="SELECT max(recipient) FROM shop_order WHERE id < 1000")
def _alter_field_longer_text(n: int) -> None:
    _migrate(migrations.AlterField("Order", "recipient", models.CharField(max_length=200)))


@_operation("migration", check="SELECT count(*), sum(total) FROM shop_order WHERE id < 1000")
def _alter_field_more_places(n: int) -> None:
    _migrate(migrations.AlterField("Order", "total", models.DecimalField(max_digits=14, decimal_places=3)))


@_operation("migration", check="SELECT min(recipient) FROM shop_order")
def _add_index_on_text(n: int) -> None:
    _migrate(migrations.AddIndex("Order", models.Index(fields=["recipient"], name="order_recipient")))
