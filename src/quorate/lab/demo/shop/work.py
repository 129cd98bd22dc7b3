"""The background work of an order. None of it is idempotent: each function commits its rows with the end of its job."""

from django.conf import settings
from django.db.models import F

from quorate.django import exactly_once
from quorate.lab.demo.holds import maybe_wait
from quorate.lab.demo.shop.models import Account, Order, Receipt
from quorate.services import workflows

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task  # type: ignore[no-redef]


@task
@exactly_once
def write_receipt(order_id: int) -> None:
    """Write the receipt of an order."""
    Receipt.objects.create(order_id=order_id)
    maybe_wait(settings.SHOP_HOLDS, "receipt")


@workflows.step(attempts=100, delays=[1])
@exactly_once
def charge(order_id: int) -> None:
    """Move the price of an order from its buyer to the shop."""
    order = Order.objects.select_related("product").get(id=order_id)
    cents = order.quantity * order.product.price_cents
    Account.objects.filter(name=order.buyer_id).update(cents=F("cents") - cents)
    Account.objects.filter(name=order.product_id).update(cents=F("cents") + cents)


@workflows.step(attempts=100, delays=[1])
@exactly_once
def ship(order_id: int) -> None:
    """Send the goods of an order."""
    Order.objects.filter(id=order_id).update(shipment_count=F("shipment_count") + 1)


@workflows.workflow
async def fulfil(order_id: int) -> None:
    """Charge the buyer, and then ship."""
    await charge(order_id)
    await ship(order_id)
