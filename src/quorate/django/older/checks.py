"""Tells the users of the older ENGINE what to change."""

from typing import Final

from django.core import checks
from django.db import connections

_TEXT: Final = (
    'DATABASES[{!r}] has the older ENGINE "quorate.django". It tells libraries that it is SQLite, lets a transaction '
    "commit after an error, and takes now() from this machine."
)
_HINT: Final = (
    'Install psycopg, set "ENGINE": "quorate.django.postgresql", and remove the OPTIONS vendor, init_command and '
    "transaction_mode. The data stays as it is. Apply again what your migrations have skipped because of the vendor; "
    "`manage.py check --database {}` lists such places."
)


def check_engines(**_: object) -> list[checks.CheckMessage]:
    """Return a message for each such database. A warning would fail `check --fail-level WARNING`."""
    aliases = [alias for alias, settings in connections.settings.items() if settings["ENGINE"] == "quorate.django"]
    return [checks.Info(_TEXT.format(alias), _HINT.format(alias), id="quorate.I001") for alias in aliases]
