"""What an error says: whether the target failed, whether the call may have had an effect, and when to try again."""

import sys
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from typing import Any, Final, Literal

from quorate.kernel.errors import DefiniteError, IndefiniteError, NotLeader, Overloaded, Stale, Unreachable

Failures = type[Exception] | tuple[type[Exception], ...] | Callable[[Exception], bool]

_TRANSIENT: Final = (ConnectionError, TimeoutError, IndefiniteError, NotLeader, Overloaded, Stale, Unreachable)

# HTTP clients have their own errors: module, those of the transport, and those from before a request was sent.
_CLIENTS: Final = (
    ("httpx", ("TransportError",), ("ConnectError", "ConnectTimeout", "PoolTimeout")),
    ("aiohttp", ("ClientConnectionError",), ("ClientConnectorError",)),
    ("requests", ("ConnectionError", "Timeout"), ("ConnectTimeout",)),
)


def is_transient(error: Exception) -> bool:
    """Return whether the same call may succeed later: lost connections, time-outs, and errors that say so."""
    return isinstance(error, _TRANSIENT) or _is_of_client(error, 1)


def had_no_effect(error: Exception) -> bool:
    """Return whether the call certainly did not happen. Errors that do not say so may have had an effect."""
    return isinstance(error, DefiniteError | ConnectionRefusedError) or _is_of_client(error, 2)


def _is_of_client(error: Exception, column: Literal[1, 2]) -> bool:
    for client in _CLIENTS:
        module = sys.modules.get(client[0])
        if module is not None and isinstance(error, tuple(getattr(module, name) for name in client[column])):
            return True
    return False


def retry_after(error: Exception) -> float:
    """Return the seconds that the server asks clients to wait, 0 if it does not.

    Reads the attribute `retry_after`, or the header `Retry-After` of the error or of its `response` (httpx, requests,
    aiohttp, urllib). A date counts from the server's own `Date`, so this machine's wall clock does not matter.
    """
    headers = getattr(getattr(error, "response", error), "headers", None) or {}
    hint: Any = getattr(error, "retry_after", None) or headers.get("Retry-After") or 0
    try:
        return max(0.0, float(hint))
    except TypeError, ValueError:
        pass
    try:
        return max(0.0, (parsedate_to_datetime(hint) - parsedate_to_datetime(headers["Date"])).total_seconds())
    except KeyError, TypeError, ValueError:
        return 0.0
