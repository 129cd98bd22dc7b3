"""The pages of the shop."""

from django import forms
from django.conf import settings
from django.db import OperationalError, connection, transaction
from django.db.models import Count
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.utils.html import format_html_join
from django.views.decorators.cache import cache_page

from quorate.django import client
from quorate.lab.demo.holds import maybe_wait
from quorate.lab.demo.shop.models import Account, Order, Product
from quorate.lab.demo.shop.work import fulfil, write_receipt
from quorate.lab.demo.terms import BUYERS, PRICES_CENTS
from quorate.sql import CommitUnknown

_OFFER = """<form method="post" action="/orders">{0}, {1} cents, {2} in stock
<input type="hidden" name="buyer" value="{3}"><input type="hidden" name="number" value="0">
<input name="quantity" value="1" size="2"> <button name="product" value="{0}">Buy</button></form>"""


class OrderForm(forms.Form):
    """What a buyer sends."""

    number = forms.IntegerField(min_value=0, max_value=10**9)
    buyer = forms.ChoiceField(choices={name: name for name in BUYERS})
    product = forms.ChoiceField(choices={name: name for name in PRICES_CENTS})
    quantity = forms.IntegerField(min_value=1, max_value=9)


@cache_page(2)
def catalogue(_request: HttpRequest) -> HttpResponse:
    """Show the products."""
    rows = ((one.name, one.price_cents, one.stock, BUYERS[0]) for one in Product.objects.order_by("name"))
    offers = format_html_join("\n", _OFFER, rows)
    return HttpResponse(f'<title>Shop</title><h1>Shop</h1>{offers}<a href="/books">All rows</a>')


def _place(number: int, buyer: str, product: str, quantity: int) -> int:
    # The planted bug omits the lock, so another order can take stock between this read and `save`.
    products = Product.objects if settings.SHOP_HAS_BUG else Product.objects.select_for_update()
    item = products.get(name=product)
    item.stock -= quantity
    order = Order.objects.create(number=number, buyer_id=buyer, product=item, quantity=quantity, stock_left=item.stock)
    write_receipt.enqueue(order.id)
    client().start_in(connection, fulfil, order.id, id=f"order-{order.id}")
    maybe_wait(settings.SHOP_HOLDS, "order")
    item.save()
    return int(item.stock)


def orders(request: HttpRequest) -> HttpResponse:
    """Place an order. Status 503 promises that it was not placed; after 500 that is unknown."""
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    is_committing = False
    try:
        with transaction.atomic():
            stock_left = _place(**form.cleaned_data)
            is_committing = True
    except OperationalError as error:
        # PostgreSQL's driver does not say whether a commit that has failed may have happened.
        is_unknown = is_committing if settings.SHOP_POSTGRESQL else isinstance(error.__cause__, CommitUnknown)
        return JsonResponse({"error": str(error)}, status=500 if is_unknown else 503)
    return JsonResponse({"stock_left": stock_left}, status=201)


def books(_request: HttpRequest) -> HttpResponse:
    """Show how much background work remains, and all rows."""
    ticket_count = 0
    if settings.SHOP_POSTGRESQL:  # first, because these become jobs and runs
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM quorate_tickets WHERE state = 'new'")
            [ticket_count] = cursor.fetchone()
    jobs = client().queue("shop:default").counts()
    run_count = len(list(client().workflow_runs(fulfil, status="running")))
    return JsonResponse(
        {
            "unfinished_count": ticket_count + jobs.ready + jobs.delayed + jobs.running + run_count,
            "stock": dict(Product.objects.values_list("name", "stock")),
            "cents": dict(Account.objects.values_list("name", "cents")),
            "orders": list(Order.objects.annotate(receipt_count=Count("receipt")).order_by("id").values()),
        }
    )


urlpatterns = [path("", catalogue), path("orders", orders), path("books", books)]
