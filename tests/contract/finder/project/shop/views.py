"""The variable VERSION chooses between the first version of the shop, a fixed one, and one with a second race."""

import os
import socket
import subprocess
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from rest_framework.decorators import api_view
from shop.models import Coupon, Gift, Order

VERSION = os.environ.get("VERSION")


def use(coupons, code):
    coupon = coupons.get(code=code)
    if not coupon.uses_left:
        return HttpResponse(status=409)
    coupon.uses_left -= 1
    coupon.save()
    Order.objects.create(coupon=coupon)
    return HttpResponse()


@transaction.atomic
def locked(request):
    return use(Coupon.objects.select_for_update(), request.POST["code"])


def redeem(request, shop):
    if VERSION == "fixed":
        return locked(request)
    response = use(Coupon.objects, request.POST["code"])
    if VERSION == "worse" and not Gift.objects.exists():
        Gift.objects.create()
    return response


@api_view(["POST"])
def api(request):
    request.user.save()
    return use(Coupon.objects, request.data["code"])


def export(request, how):
    Gift.objects.get_or_create()
    if how == "file":
        with Path("exports").open("a") as file:
            file.write("file\n")
    elif how == "process":
        subprocess.run("echo process >> exports", shell=True, check=True)
    else:
        socket.create_connection(("127.0.0.1", int(how))).close()
    return HttpResponse()


def with_gift(respond):
    def middleware(request):
        Gift.objects.create()
        return respond(request)

    return middleware


urlpatterns = [
    path("redeem/<int:shop>", redeem),
    path("locked", locked),
    path("api", api),
    path("export/<how>", export),
    path("count", lambda _: HttpResponse(Coupon.objects.count())),
]
if find_spec("celery"):  # `make test` does not install it
    urlpatterns += import_module("shop.bookings").urlpatterns
