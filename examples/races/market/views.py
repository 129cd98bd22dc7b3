"""Each function has the mistake of a public report, unless `is_fixed`. The README has the sources."""

from django.core.cache import cache
from django.core.mail import send_mail
from django.db import connection, transaction
from django.db.models import F
from django.http import JsonResponse
from django.urls import path

import quorate
from market.models import Account, Coupon, Order, Tag, UniqueTag

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task

app = quorate.App()
confirmations = app.queue("confirmations", attempts=1)


def credit(pk, amount, *, is_fixed):
    if is_fixed:
        Account.objects.filter(pk=pk).update(balance=F("balance") + amount)
    else:
        account = Account.objects.get(pk=pk)
        account.balance += amount
        account.save()


def rename(pk, nickname, *, is_fixed):
    account = Account.objects.get(pk=pk)
    account.nickname = nickname
    account.save(update_fields=["nickname"] if is_fixed else None)


@transaction.atomic
def redeem(request, pk):
    coupons = Coupon.objects.select_for_update() if request.POST["is_fixed"] == "True" else Coupon.objects
    coupon = coupons.get(pk=pk)
    if not coupon.uses_left:
        return JsonResponse({}, status=409)
    coupon.uses_left -= 1
    coupon.save()
    return JsonResponse({"order": Order.objects.create(coupon=coupon).pk})


def tag(name, *, is_fixed):
    return (UniqueTag if is_fixed else Tag).objects.get_or_create(name=name)


@confirmations.worker()
def confirm(job):
    order = Order.objects.get(pk=job.payload)
    order.is_confirmed = True
    order.save()


@transaction.atomic
def place(*, is_fixed):
    order = Order.objects.create()
    if is_fixed:
        transaction.on_commit(lambda: confirmations.sync.put(order.pk))
    else:
        confirmations.sync.put(order.pk)


@task
def send_confirmations(*, is_fixed):
    with transaction.atomic():
        orders = Order.objects.select_for_update(skip_locked=True) if is_fixed else Order.objects
        for order in orders.filter(is_confirmed=False):
            send_mail("Your order", f"Its code is {order.token}.", "shop@example.org", ["buyer@example.org"])
            order.is_confirmed = True
            order.save()


@transaction.atomic
def transfer(source, target, *, is_fixed):
    changes = [(source, -5), (target, 5)]
    with connection.cursor() as cursor:
        for pk, amount in sorted(changes) if is_fixed else changes:
            cursor.execute("UPDATE market_account SET balance = balance + %s WHERE id = %s", [amount, pk])


def may_pass(*, is_fixed):
    if is_fixed:
        return cache.incr("calls") <= 3
    calls = cache.get("calls") + 1
    cache.set("calls", calls)
    return calls <= 3


@task
@transaction.atomic
def reward(pk):
    credit(pk, 1, is_fixed=True)


@transaction.atomic
def buy(pk, *, is_fixed):
    Order.objects.create()
    if is_fixed:
        reward.enqueue(pk)
    else:
        transaction.on_commit(lambda: reward.enqueue(pk))


urlpatterns = [path("coupons/<int:pk>", redeem)]
