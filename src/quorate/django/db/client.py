"""`manage.py dbshell`."""

import sys
from collections.abc import Sequence
from typing import Any, Final

from django.db.backends.base.client import BaseDatabaseClient

from quorate.django.locations import locate_database

_LOGIN: Final = ("user", "password")
_TLS: Final = ("authority", "certificate", "key")


class DatabaseClient(BaseDatabaseClient):
    """Runs `quorate sql`."""

    executable_name = "quorate"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Sequence[str]
    ) -> tuple[list[str], dict[str, str]]:
        """Return the command and its environment, which has the password, because all users can read arguments."""
        location = locate_database(settings_dict)
        # Empty values hide the caller's variables, which Django itself ignores and which may be for another cluster.
        login = {f"QUORATE_{word.upper()}": location.options.get(word, "") for word in _LOGIN + _TLS}
        return [sys.executable, "-P", "-m", "quorate", "sql", location.url_without(*_LOGIN), *parameters], login
