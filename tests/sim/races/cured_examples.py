"""An example for each cure of keys, caches, tasks and crashes. Django runs this file; see `test_cures`."""

import contextlib
from functools import partial

from django.core.cache import cache
from django.db import transaction
from django.test import TransactionTestCase
from market.views import Account, Order, UniqueTag, confirmations, task

from quorate.django import exactly_once
from quorate.races import crash, race


class Bank:
    def __init__(self):
        self.charges = {}

    def charge(self, key):
        self.charges.setdefault(key or len(self.charges), 5)


bank = None
BANK = {f"{__name__}.bank": Bank}


def lock():
    return Account.objects.select_for_update().get(pk=1)


def count(*, is_cured):
    if is_cured:
        cache.incr("calls")
    else:
        cache.set("calls", cache.get("calls") + 1)


@transaction.atomic
def count_under_lock(*, is_cured):
    if is_cured:
        lock()
    count(is_cured=False)


def admit(db, *, is_cured):
    before = db.get("guests")
    after = db.increment("guests")
    return after == 1 if is_cured else before is None


@transaction.atomic
def fill(*, is_cured):
    if cache.get("balance") is None:
        cache.set("balance", (lock() if is_cured else Account.objects.get(pk=1)).balance)


def pay(*, is_cured):
    Account.objects.filter(pk=1).update(balance=3)
    cache.delete("balance")


@transaction.atomic
def pay_in_transaction(*, is_cured):
    Account.objects.filter(pk=1).update(balance=3)
    if is_cured:
        transaction.on_commit(partial(cache.delete, "balance"))
    else:
        cache.delete("balance")


@task
@exactly_once
def confirm():
    order = Order.objects.get()
    order.is_confirmed = True
    order.save()


@transaction.atomic
def order_in_transaction(*, is_cured):
    pk = Order.objects.create().pk
    if is_cured:
        confirm.enqueue()
    else:
        confirmations.sync.put(pk)


def order_late(*, is_cured):
    if not is_cured:
        confirm.enqueue()
    Order.objects.create()
    if is_cured:
        confirm.enqueue()


def order_and_confirm(*, is_cured):
    with transaction.atomic() if is_cured else contextlib.nullcontext():
        order_late(is_cured=True)


def order_two(*, is_cured):
    with transaction.atomic() if is_cured else contextlib.nullcontext():
        Order.objects.create()
        Order.objects.create()


def charge_and_order(*, is_cured):
    bank.charge("cart 1" if is_cured else None)
    with transaction.atomic():
        if not is_cured or UniqueTag.objects.get_or_create(name="cart 1")[1]:
            Order.objects.create()


@task
def charge():
    bank.charge("cart 1")


@transaction.atomic
def order_and_charge(*, is_cured):
    Order.objects.create()
    if is_cured:
        charge.enqueue()
    else:
        bank.charge("cart 1")


class Cures(TransactionTestCase):
    def setUp(self):
        Account.objects.create(balance=10, pk=1)
        cache.clear()
        cache.set("calls", 0)

    def cure(self, words, *requests, proof=race, wanted, **options):
        """`wanted` is true after each run of the cured requests, so the cure keeps the application working."""
        card = proof(*(partial(request, is_cured=False) for request in requests), **options)
        self.assertIn(words, dict(card._remarks).get("cure", ""), card)
        proof(*(partial(request, is_cured=True) for request in requests), invariant=wanted, **options).check()

    def test_atomic_call(self):
        self.cure("use one atomic call", count, count, wanted=lambda: cache.get("calls") == 2)

    def test_lock_around_calls(self):
        self.cure("hold the same lock", count_under_lock, count_under_lock, wanted=lambda: cache.get("calls") == 2)

    def test_reply_of_the_write(self):
        self.cure("decide by the reply", admit, admit, wanted=lambda results: sorted(results) == [False, True])

    def test_fill_under_lock(self):
        self.cure("fill the cache only while holding a lock", fill, pay, wanted=lambda: cache.get("balance", 3) == 3)

    def test_cache_after_commit(self):
        words = "change the cache in transaction.on_commit(), and fill"
        self.cure(words, fill, pay_in_transaction, wanted=lambda: cache.get("balance", 3) == 3)

    def test_task_after_write(self):
        self.cure("enqueue the task after the write", order_late, wanted=lambda: Order.objects.get().is_confirmed)

    def test_task_in_transaction(self):
        words = "enqueue the task as part of the transaction"
        self.cure(words, order_in_transaction, wanted=lambda: Order.objects.get().is_confirmed)

    def test_commit_with_task(self):
        def wanted():
            return not Order.objects.filter(is_confirmed=False).exists()

        self.cure("the writes and their tasks in one transaction", order_and_confirm, proof=crash, wanted=wanted)

    def test_one_commit(self):
        self.cure("make the commits at", order_two, proof=crash, wanted=lambda: Order.objects.count() != 1)

    def test_unique_key(self):
        def wanted(bank):
            return len(bank.charges) == Order.objects.count() == 1

        self.cure("check a unique key", charge_and_order, proof=crash, retry=True, outside=BANK, wanted=wanted)

    def test_effect_in_task(self):
        def wanted(bank):
            return len(bank.charges) == Order.objects.count()

        self.cure("move the outside effect into a task", order_and_charge, proof=crash, outside=BANK, wanted=wanted)
