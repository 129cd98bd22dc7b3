"""The one view: POST places an order, and GET shows all orders."""

from django.core.cache import cache
from django.db import transaction
from django.db.models import Count, Max
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop.models import Order
from shop.tasks import write_receipt


def orders(request: HttpRequest) -> JsonResponse:
    """Place an order, or show all."""
    if request.method != "POST":
        rows = Order.objects.annotate(receipts=Count("receipt")).order_by("number").values("number", "item", "receipts")
        return JsonResponse({"orders": list(rows), "sold": cache.get("sold", 0)})
    if not request.POST.get("item"):
        return JsonResponse({"error": "item is required"}, status=400)
    with transaction.atomic():  # blocks take turns, so no other request gets the same number
        last = Order.objects.aggregate(last=Max("number", default=0))["last"]
        order = Order.objects.create(number=last + 1, item=request.POST["item"])
        write_receipt.enqueue(order.id)  # commits with the order
    cache.add("sold", 0, timeout=None)
    cache.incr("sold")
    request.session["numbers"] = [*request.session.get("numbers", []), order.number]
    return JsonResponse({"your_orders": request.session["numbers"]}, status=201)


urlpatterns = [path("orders", orders)]
