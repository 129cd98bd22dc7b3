"""The Django project of `python -m benchmarks races`. It runs in a Python that has the finder which is measured."""

import contextlib
import importlib
import json
import sys
import time
from collections.abc import Callable
from functools import partial

import django
from django.conf import settings
from django.db import ProgrammingError, connection, models, transaction

FINDER, DATABASE = json.loads(sys.argv[1])
settings.configure(DATABASES={"default": DATABASE})
django.setup()

USERS = (1, 2)
# frontrun goes on for much longer on correct code with a row lock.
ORDER_COUNT_MAX = 20
Request = Callable[[int], None]
Invariant = Callable[[], bool]


class Account(models.Model):
    """The money of a user."""

    balance = models.IntegerField(default=100)

    class Meta:
        """The project has no installed app."""

        app_label = "bank"


class Booking(models.Model):
    """A seat. Its id is that of the user, because frontrun asks for explicit ids."""

    seat = models.IntegerField()

    class Meta:
        """The project has no installed app."""

        app_label = "bank"


def _deposit(_user: int) -> None:
    account = Account.objects.get(pk=1)
    account.balance += 10
    account.save()


def _deposit_fixed(_user: int) -> None:
    Account.objects.filter(pk=1).update(balance=models.F("balance") + 10)


def _spend(_user: int) -> None:
    if Account.objects.get(pk=1).balance >= 100:
        Account.objects.filter(pk=1).update(balance=models.F("balance") - 100)


def _spend_fixed(_user: int) -> None:
    Account.objects.filter(pk=1, balance__gte=100).update(balance=models.F("balance") - 100)


def _book(user: int) -> None:
    if not Booking.objects.filter(seat=7).exists():
        Booking.objects.create(pk=user, seat=7)


def _overdraw(user: int) -> None:
    if _total() >= 150:
        Account.objects.filter(pk=user).update(balance=models.F("balance") - 150)


def _transfer(user: int) -> None:
    (other,) = set(USERS) - {user}
    Account.objects.filter(pk=user).update(balance=models.F("balance") - 10)
    Account.objects.filter(pk=other).update(balance=models.F("balance") + 10)


def _atomic(request: Request, user: int) -> None:
    with transaction.atomic():
        request(user)


def _locked(request: Request, user: int) -> None:
    with transaction.atomic():
        Account.objects.select_for_update().get(pk=1)
        request(user)


def _total() -> int:
    return sum(Account.objects.values_list("balance", flat=True))


# The racy version, the fixed one, and the invariant, which only frontrun gets.
PROGRAMS: dict[str, tuple[Request, Request, Invariant]] = {
    "lost update": (_deposit, _deposit_fixed, lambda: _total() == 220),
    "check, then update": (_spend, _spend_fixed, lambda: _total() == 100),
    "check, then insert": (_book, partial(_locked, _book), lambda: Booking.objects.count() == 1),
    "write skew": (partial(_atomic, _overdraw), partial(_locked, _overdraw), lambda: _total() == 50),
    "deadlock": (partial(_atomic, _transfer), partial(_locked, _transfer), lambda: _total() == 200),
}


def _reset() -> None:
    with transaction.atomic():
        Booking.objects.all().delete()
        Account.objects.update(balance=100)


def _quorate(request: Request, _invariant: Invariant) -> tuple[str, int]:
    card = importlib.import_module("quorate.races").race(*(partial(request, user) for user in USERS))
    # `run_count` would include the serial runs with which the orders are compared.
    return card.verdict, max(card.tested.values())


def _frontrun(request: Request, invariant: Invariant) -> tuple[str, int]:
    def work(user: int, _state: None) -> None:
        # When frontrun ends a deadlock, `atomic` raises this error, which would hide the finding.
        with contextlib.suppress(ProgrammingError):
            request(user)

    result = importlib.import_module("frontrun.contrib.django").django_dpor(
        setup=_reset,
        threads=[partial(work, user) for user in USERS],
        invariant=lambda _state: invariant(),
        max_executions=ORDER_COUNT_MAX,
        reproduce_on_failure=0,  # replays would take time, but not count as orders
    )
    if result.property_holds and result.num_explored == ORDER_COUNT_MAX:
        return "stopped", result.num_explored
    return {True: "held", False: "refuted", None: "unknown"}[result.property_holds], result.num_explored


def _search(request: Request, invariant: Invariant) -> tuple[str, int, float]:
    _reset()
    began = time.monotonic()
    verdict, order_count = {"Quorate": _quorate, "frontrun": _frontrun}[FINDER](request, invariant)
    return verdict, order_count, time.monotonic() - began


def main() -> None:
    """Print the verdict, orders and seconds of both versions of each program, as JSON."""
    with connection.schema_editor() as editor:
        editor.execute("DROP TABLE IF EXISTS bank_account, bank_booking")
        editor.create_model(Account)
        editor.create_model(Booking)
    Account.objects.bulk_create(Account() for _ in USERS)
    _search(_deposit_fixed, lambda: False)  # a short search first, so that imports are not measured
    searches = {
        name: [_search(racy, invariant), _search(fixed, invariant)]
        for name, (racy, fixed, invariant) in PROGRAMS.items()
    }
    json.dump(searches, sys.stdout)


if __name__ == "__main__":
    main()
