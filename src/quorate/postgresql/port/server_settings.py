"""The settings of the server that the port follows, because the server does not see the clients. It does no I/O."""

from collections.abc import Mapping
from typing import Final

# PostgreSQL takes each unambiguous beginning of these words for false.
_FALSE_WORDS: Final = ("", "0", "of", "off", "n", "no", "f", "fa", "fal", "fals", "false")


def logs_connections(settings: Mapping[str, str]) -> bool:
    """Return whether each new session is logged. From version 18 on, the value may be a list of what to log."""
    return settings.get("log_connections", "").strip().lower() not in _FALSE_WORDS
