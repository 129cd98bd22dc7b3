"""The one view: POST places an order, and GET shows all orders."""

from django.core.cache import cache
from django.db import transaction
from django.db.models import Count
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop.models import Counter, Order
from shop.tasks import write_receipt


def orders(request: HttpRequest) -> JsonResponse:
    """Place an order, or show all."""
    if request.method != "POST":
        rows = Order.objects.annotate(receipts=Count("receipt")).order_by("number").values("number", "item", "receipts")
        return JsonResponse({"orders": list(rows), "sold": cache.get("sold", 0)})
    if not request.POST.get("item"):
        return JsonResponse({"error": "item is required"}, status=400)
    with transaction.atomic():
        # The lock lasts until the commit, so no other request gets the same number.
        counter, _ = Counter.objects.select_for_update().get_or_create(name="orders")
        counter.last += 1
        counter.save()
        order = Order.objects.create(number=counter.last, item=request.POST["item"])
        write_receipt.enqueue(order.id)  # commits with the order
    cache.add("sold", 0, timeout=None)
    cache.incr("sold")
    request.session["numbers"] = [*request.session.get("numbers", []), order.number]
    return JsonResponse({"your_orders": request.session["numbers"]}, status=201)


urlpatterns = [path("orders", orders)]
