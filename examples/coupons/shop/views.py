from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from shop.models import Coupon, Order


@transaction.atomic
def redeem(request, code):
    coupon = Coupon.objects.get(code=code)
    if coupon.uses_left == 0:
        return JsonResponse({"error": "used up"}, status=409)
    coupon.uses_left -= 1
    coupon.save()
    order = Order.objects.create(coupon=coupon)
    return JsonResponse({"order": order.id})


urlpatterns = [path("redeem/<code>", redeem)]
