"""`manage.py dbshell`."""

import os
import subprocess
import sys
from collections.abc import Iterable
from typing import Any, Final

from django.db.backends.base.client import BaseDatabaseClient

from quorate.api import connection_options
from quorate.django.locations import database_url, locate_database, with_options
from quorate.kernel import parse_span

_LOGIN: Final = ("user", "password")
_TLS: Final = ("authority", "certificate", "key")
_TIMEOUTS: Final = ("timeout", "statement_timeout", "idle_timeout")


class DatabaseClient(BaseDatabaseClient):
    """Runs `quorate sql`."""

    executable_name = "quorate"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str]]:
        """Return the command and its environment, which has the password, because all users can read arguments."""
        location = locate_database(settings_dict)
        # Empty values hide the caller's variables, which Django itself ignores and which may be for another cluster.
        login = {f"QUORATE_{word.upper()}": location.options.get(word, "") for word in _LOGIN + _TLS}
        url = with_options(location.url_without(*_LOGIN), connection_options(settings_dict["NAME"]))
        return [sys.executable, "-P", "-m", "quorate", "sql", url, *parameters], login

    def runshell(self, parameters: Iterable[str]) -> None:
        """Run the shell with the level and the timeouts of the project."""
        given, settings = self.connection.get_connection_params(), self.connection.settings_dict
        options = {key: parse_span(given[key], key) for key in _TIMEOUTS if given.get(key) is not None}
        options |= {key: given[key] for key in ("isolation", "cache_bytes", "collation") if given.get(key)}
        parameters = ["--dialect=postgresql", *parameters]
        args, login = self.settings_to_cmd_args_env(
            settings | {"NAME": with_options(database_url(settings), options)}, parameters
        )
        subprocess.run(args, env=os.environ | login, check=True)
