"""Finds libraries that choose their code by the name of the ENGINE, and would silently choose wrongly."""

from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import connections

_ENGINE: Final = "quorate.django.postgresql"
_TEXT: Final = "django-dbbackup would save DATABASES[{!r}] as a fixture, and `dbrestore` would then keep newer rows."
_HINT: Final = (
    "Use the backups of the cluster, or `manage.py dbshell -- --export FILE`. To accept fixtures, set CONNECTOR in "
    'DBBACKUP_CONNECTORS to "dbbackup.db.django.DjangoConnector".'
)


def check_libraries(**_: object) -> list[Any]:
    """Return an error for each database that django-dbbackup has no connector for."""
    if not apps.is_installed("dbbackup") or _ENGINE in getattr(settings, "DBBACKUP_CONNECTOR_MAPPING", {}):
        return []
    connectors = getattr(settings, "DBBACKUP_CONNECTORS", {})
    return [
        checks.Error(_TEXT.format(alias), _HINT, id="quorate.E002")
        for alias in getattr(settings, "DBBACKUP_DATABASES", connections)
        if connections.settings[alias]["ENGINE"] == _ENGINE and "CONNECTOR" not in connectors.get(alias, {})
    ]
