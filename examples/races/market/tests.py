from functools import partial

from django.core import mail
from django.core.cache import cache
from django.test import TestCase

from market import views
from market.models import Account, Coupon, Order
from quorate.races import crash, race


class Races(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.one, cls.other = (Account.objects.create(balance=10).pk for _ in range(2))

    def refute_and_fix(self, words, *requests, proof=race, **options):
        wrong = proof(*(partial(one, is_fixed=False) for one in requests), **options)
        print(wrong)
        self.assertEqual(wrong.verdict, "refuted")
        for word in words:
            self.assertIn(word, " ".join(wrong.summary().split()))
        fixed = proof(*(partial(one, is_fixed=True) for one in requests), **options)
        print(fixed)
        fixed.check()

    def test_lost_update(self):
        self.refute_and_fix(["instead of balance=17", "F()"], *(partial(views.credit, self.one, n) for n in (1, 2, 4)))

    def test_shared_model_gives_no_verdict(self):
        account = Account.objects.get(pk=self.one)
        self.assertIn("shares a model", race(account.save, account.save).obstacle)

    def test_save_overwrites_another_column(self):
        self.refute_and_fix(
            ["balance=10 instead of balance=15", "update_fields"],
            partial(views.rename, self.one, "tea"),
            lambda is_fixed: views.credit(self.one, 5, is_fixed=True),
        )

    def test_coupon_used_twice(self):
        coupon = Coupon.objects.create()

        def redeem(is_fixed):
            return self.client.post(f"/coupons/{coupon.pk}", {"is_fixed": is_fixed})

        words = [
            "market_order: 1 too many",
            "market/views.py:",
            "FROM market_coupon",
            "UPDATE market_coupon",
            "select_for_update",
        ]
        self.refute_and_fix(words, redeem, redeem, invariant=lambda: Order.objects.count() == 1)
        self.assertEqual((Coupon.objects.get().uses_left, Order.objects.count()), (1, 0))

    def test_get_or_create_without_a_constraint(self):
        self.refute_and_fix(["market_tag: 1 too many", "unique constraint"], *[partial(views.tag, "tea")] * 2)

    def test_task_before_its_commit(self):
        self.refute_and_fix(["DoesNotExist", "on_commit"], views.place)

    def test_mail_sent_twice(self):
        Order.objects.create()

        def enqueue(is_fixed):
            views.send_confirmations.enqueue(is_fixed=is_fixed)

        self.refute_and_fix(
            ["mail: 1 too many", "select_for_update"], enqueue, enqueue, invariant=lambda: len(mail.outbox) == 1
        )

    def test_opposite_lock_orders(self):
        self.refute_and_fix(
            ["same order"], partial(views.transfer, self.one, self.other), partial(views.transfer, self.other, self.one)
        )

    def test_throttle_in_the_cache(self):
        cache.set("calls", 2)
        self.addCleanup(cache.clear)
        self.refute_and_fix(["True instead of False", "cache.incr()"], views.may_pass, views.may_pass)

    def test_task_lost_in_a_crash(self):
        self.refute_and_fix(["balance=10", "one transaction"], partial(views.buy, self.one), proof=crash)
