"""Views whose races need two different requests, a limit or a task; and some that only look like races."""

import contextlib
import os
import sys
from contextvars import ContextVar

from celery import Celery
from django.conf import settings
from django.core.cache import cache
from django.core.mail import send_mail
from django.db import OperationalError, connection, transaction
from django.db.models import F
from django.http import HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from shop.models import Booking, Change, Gift, Member, Token, Wallet

app = Celery(broker="memory://")
app.conf.task_always_eager = True
current_request = ContextVar("request")


def edit(request, pk):
    booking = Booking.objects.get(pk=pk)
    booking.note = "window seat"
    booking.save()
    return HttpResponse()


def cancel(request, pk):
    Booking.objects.filter(pk=pk).update(state="cancelled")
    return HttpResponse()


def pay(request, pk):
    if Booking.objects.get(pk=pk).state == "open":
        Booking.objects.filter(pk=pk).update(state="paid")
    return HttpResponse()


def close(request, pk):
    if Booking.objects.get(pk=pk).state == "paid":
        return HttpResponse(status=409)
    Booking.objects.filter(pk=pk).update(state="closed", note="not paid")
    return HttpResponse()


def claim(request):
    if Gift.objects.count() >= 3:
        return HttpResponse(status=403)
    Gift.objects.create()
    return HttpResponse()


def revise(request, pk):
    version = Booking.objects.get(pk=pk).version
    is_saved = Booking.objects.filter(pk=pk, version=version).update(version=version + 1)
    return HttpResponse(status=200 if is_saved else 409)


def like(request, pk):
    Booking.objects.filter(pk=pk).update(version=F("version") + 1)
    return JsonResponse({"count": Booking.objects.get(pk=pk).version})


def remove(request, pk):
    get_object_or_404(Booking, pk=pk).delete()
    return HttpResponse(status=204)


def enter(request, key):
    get_object_or_404(Token, key=key).delete()
    return HttpResponse()


def use(request, key):
    token = Token.objects.get(key=key)
    if token.booking_id not in (None, request.session["booking"]):
        return HttpResponse(status=409)
    Token.objects.filter(pk=token.pk).update(booking=request.session["booking"])
    Booking.objects.filter(pk=request.session["booking"]).update(state="paid")
    return HttpResponse()


def purge(request, pk):
    if request.headers.get("X-Key") != settings.ADMIN_KEY:
        return HttpResponse(status=403)
    Booking.objects.filter(pk=pk).delete()
    return HttpResponse()


def reopen(request, pk):
    booking = Booking.objects.get(pk=pk)
    if booking.state != "reopened":
        Booking.objects.filter(pk=pk).update(state="reopened")
        Change.objects.create(old_state=booking.state, new_state="reopened")
        settings.BANK.get_rate()
    return HttpResponse()


def approve(request, key):
    token = get_object_or_404(Token, key=key, status="new")
    Token.objects.filter(pk=token.pk).update(status="approved")
    return HttpResponse(status=302, headers={"Location": "/"})


def sign_in(request, key):
    token = get_object_or_404(Token, key=key)
    settings.BANK.verify(key)
    Change.objects.create()
    token.delete()
    return HttpResponse()


def settle(request, pk):
    if Booking.objects.get(pk=pk).state == "open":
        note = settings.BANK.get_receipt()
        Booking.objects.filter(pk=pk).update(state="paid", note=note)
    return HttpResponse()


def set_up_otp(request, key):
    if Token.objects.get(key=key).secret:
        return HttpResponse(status=400)
    Token.objects.filter(key=key).update(secret="abc")
    return HttpResponse()


def log_in_with_provider(request):
    if request.session.pop("step", None):
        settings.BANK.post(data={"grant_type": "authorization_code"})
    return HttpResponse()


def withdraw(request, pk):
    get_object_or_404(Booking, pk=pk).delete()
    send_mail("Withdrawn", "", None, ["ida@example.com"])
    return HttpResponse()


def remind(request, pk):
    booking = get_object_or_404(Booking, pk=pk)
    send_mail("Reminder", "", None, ["ida@example.com"])
    booking.delete()
    return HttpResponse()


def resend(request):
    if request.session.pop("step", None):
        send_mail("Your code", "", None, ["ida@example.com"])
    return HttpResponse()


def new_key(request):
    if not request.session.get("step"):
        return HttpResponse(status=401)
    request.session.cycle_key()
    Token.objects.create(key=request.session.session_key)
    return HttpResponse()


def last_step_of_gift(request):
    return give(request) if request.session.pop("step", None) else HttpResponse(status=400)


def last_step_of_booking(request):
    if request.session.pop("step", None):
        Booking.objects.create()
    return HttpResponse()


def rename(request):
    wallet = Wallet.current()
    wallet.name = "mine"
    wallet.save()
    return HttpResponse()


def spend(request):
    wallet = Wallet.current()
    wallet.balance -= 1
    wallet.save()
    return HttpResponse()


def count_visit(name):
    cache.set(name, cache.get(name, 0) + 1)


def visit(request):
    count_visit("visits")
    count_visit("posts")
    return HttpResponse()


def claim_as_current(request):
    return claim(request) if current_request.get() is request else HttpResponse(status=400)


def wait(request, pk):
    is_in_search = any(argument.startswith("--races-plan") for argument in sys.argv)
    if os.environ.get("STUCK_IN") == ("search" if is_in_search else "suite"):
        with contextlib.suppress(OperationalError), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SELECT pg_sleep(200)")
    return edit(request, pk)


def give(request):
    Gift.objects.create()
    return HttpResponse()


@app.task
def expire(pk):
    Booking.objects.filter(pk=pk).update(state="expired")


@app.task
def age_all():
    for booking in Booking.objects.all():
        booking.version += 10
        booking.save()


def amend(request):
    booking = Booking.objects.get(pk=request.POST["id"])
    for name in request.POST.keys() - {"id"}:
        setattr(booking, name, request.POST[name])
    booking.save()
    return HttpResponse()


def operate(request):
    booking = Booking.objects.get()
    if request.POST["operation"] == "count":
        booking.version += 1
    else:
        booking.note += "!"
    booking.save()
    return HttpResponse()


@app.task
def confirm(pk):
    Booking.objects.get(pk=pk)


@transaction.atomic
def book(request):
    confirm.delay(Booking.objects.create().pk)
    return HttpResponse()


def arrive(request):
    Change.objects.create()
    Member.objects.update(last_login="today")
    return HttpResponse()


def join(request):
    Gift.objects.create()
    Member.objects.update(last_login="today", state="active")
    return HttpResponse()


urlpatterns = [
    *(path(f"{view.__name__}/<int:pk>", view) for view in (edit, cancel, pay, close, revise, like, remove, purge)),
    *(path(view.__name__, view) for view in (claim, give, book, rename, spend)),
    *(path(f"{view.__name__}/<int:pk>", view) for view in (reopen, settle, wait, withdraw, remind)),
    *(path(view.__name__, view) for view in (resend, new_key, amend, operate, arrive, join)),
    *(path(f"{view.__name__}/<key>", view) for view in (approve, sign_in, set_up_otp)),
    *(path(view.__name__, view) for view in (log_in_with_provider, last_step_of_gift, last_step_of_booking, visit)),
    path("enter/<key>", enter),
    path("use/<key>", use),
]
