"""The background work."""

import django

from shop.models import Receipt

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


@task
def write_receipt(order_id: int) -> int:
    """Write the receipt of an order, and return its id."""
    return Receipt.objects.create(order_id=order_id).id
