"""The workload `accounts` through Django's ORM, with indexed text, decimals, a check, a unique Lower() and search."""

import functools
import random
import time
from decimal import Decimal
from typing import Any
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.contrib.postgres.indexes import GinIndex
from django.contrib.postgres.search import SearchVector
from django.db import connections, models, transaction
from django.db.models.functions import Lower

_AMOUNT = Decimal("0.10")


@functools.cache
def _models() -> tuple[Any, Any]:
    settings.configure(DEFAULT_AUTO_FIELD="django.db.models.BigAutoField")
    django.setup()

    class Account(models.Model):
        owner = models.CharField(max_length=40, db_index=True)
        balance = models.DecimalField(max_digits=12, decimal_places=2, default=0)

        class Meta:
            app_label, db_table = "bank", "accounts"
            constraints = (
                models.UniqueConstraint(Lower("owner"), name="one_owner"),
                models.CheckConstraint(condition=models.Q(balance__gte=0), name="no_debt"),
            )

    class Entry(models.Model):
        account = models.ForeignKey(Account, models.CASCADE)
        amount = models.DecimalField(max_digits=19, decimal_places=4)
        note = models.CharField(max_length=80, db_index=True)

        class Meta:
            app_label = "bank"
            indexes = (GinIndex(SearchVector("note", config="english"), name="by_word"),)

    return Account, Entry


class DjangoBank:
    """Like `writers.Bank`."""

    def __init__(self, url: str, row_count: int) -> None:
        self._accounts, self._entries = (model.objects.using(url) for model in _models())
        database: dict[str, Any] = {"ENGINE": "quorate.django.postgresql", "NAME": url}
        if (parts := urlsplit(url)).scheme == "postgres":
            database = {"ENGINE": "django.db.backends.postgresql", "HOST": parts.hostname, "PORT": parts.port}
            database |= {"NAME": "postgres", "USER": parts.username}
        connections.settings[url] = connections.configure_settings({"default": database})["default"]
        self._alias, self._row_count = url, row_count

    def close(self) -> None:
        """Close the connection."""
        connections[self._alias].close()

    def warm(self, *, is_cold: bool) -> None:
        """Connect, and the first time read all accounts."""
        (self._accounts.filter(balance__lt=0) if is_cold else self._accounts).exists()

    def fill(self) -> None:
        """Create the tables."""
        with connections[self._alias].schema_editor() as editor:
            for model in _models():
                editor.create_model(model)
            editor.execute(
                "INSERT INTO accounts SELECT i, 'Zoë ' || i, 0 FROM generate_series(1, %s) i", [self._row_count]
            )

    def accounts(self, pause_s: float) -> None:
        """Read a row, and then change it."""
        with transaction.atomic(self._alias):
            account = self._accounts.select_for_update().get(id=1 + random.randrange(self._row_count))
            time.sleep(pause_s)
            account.balance += _AMOUNT
            account.save()
            self._entries.create(account=account, amount=_AMOUNT, note=f"{account.owner} has paid for running shoes")

    def check(self, commit_count: int) -> None:
        """Assert that no commit and no update was lost."""
        total = self._accounts.aggregate(total=models.Sum("balance"))["total"]
        found = self._entries.annotate(words=SearchVector("note", config="english")).filter(words="run").count()
        assert (found, total) == (commit_count, commit_count * _AMOUNT), f"{commit_count} commits gave {found, total}"
