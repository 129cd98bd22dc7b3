"""The settings of a Kombu connection that concern this transport."""

import sys
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote, urlencode

from celery.exceptions import ImproperlyConfigured

from quorate.base.common.urls import SCHEME, split_url
from quorate.celery.broker import Broker, broker_at
from quorate.kernel.errors import UsageError
from quorate.services import postponement, to_seconds

_LEASE_S: Final = 15
_LEASE_S_MAX: Final = 86_400
# The default of Kombu for Redis.
_VISIBILITY_S: Final = 3_600
_STRATEGIES: Final = ("round_robin", "priority")


class TransportOptions(NamedTuple):
    """From `broker_transport_options`. Other keys are ignored, because Kombu keeps its own there."""

    lease_s: float
    keep_failed_s: float | None
    is_ordered: bool
    requires_tickets: bool | None
    unknown_wait_s: float
    # For how long a worker whose threads all stand still keeps its leases.
    blocked_s_max: float
    key_prefix: str
    # Whether its workers run tasks whose tickets are in a database that they lack.
    is_shared: bool


def read_options(given: dict[str, Any]) -> TransportOptions:
    """Raise ImproperlyConfigured for an invalid value."""
    key_prefix = given.get("global_keyprefix") or ""
    if not (isinstance(key_prefix, str) and key_prefix.isprintable()):
        raise ImproperlyConfigured(f"global_keyprefix must be printable text, got {key_prefix!r}")
    strategy = given.get("queue_order_strategy", _STRATEGIES[0])
    if strategy not in _STRATEGIES:
        raise ImproperlyConfigured(f"queue_order_strategy must be one of {', '.join(_STRATEGIES)}, got {strategy!r}")
    if not isinstance(requires_tickets := given.get("require_tickets"), bool | None):
        raise ImproperlyConfigured(f"require_tickets must be True or False, got {requires_tickets!r}")
    if not isinstance(is_shared := given.get("shared", False), bool):
        raise ImproperlyConfigured(f"shared must be True or False, got {is_shared!r}")
    try:
        lease_s = to_seconds(given.get("lease", _LEASE_S), "lease", least=1)
        keep_failed = given.get("keep_failed")
        keep_failed_s = None if keep_failed is None else to_seconds(keep_failed, "keep_failed")
        unknown_wait_s = to_seconds(given.get("unknown_task_wait", postponement.UNKNOWN_WAIT_S), "unknown_task_wait")
        if lease_s > _LEASE_S_MAX:
            raise UsageError(f"lease must be at most {_LEASE_S_MAX} seconds, got {lease_s:g}")
    except UsageError as cause:
        raise ImproperlyConfigured(f"broker_transport_options are invalid: {cause}") from None
    return TransportOptions(
        lease_s,
        keep_failed_s,
        is_ordered=strategy == "priority",
        requires_tickets=requires_tickets,
        unknown_wait_s=unknown_wait_s,
        blocked_s_max=_blocked_s_max(given.get("visibility_timeout")),
        key_prefix=key_prefix,
        is_shared=is_shared,
    )


def _blocked_s_max(visibility_timeout: Any) -> float:
    """Return the time for which Redis would leave a task with its worker. No value is refused."""
    try:
        return max(0.0, min(float(visibility_timeout), sys.float_info.max))
    except TypeError, ValueError, OverflowError:
        return _VISIBILITY_S


def hide_login(connection: Any) -> None:
    """Move the login from the URL of a Kombu connection into its attributes, as Kombu does for its own transports.

    Celery hides only those in its logs and in the reply to `inspect stats`.
    """
    url = connection.hostname or ""
    if not url.startswith(SCHEME):
        return
    parts = split_url(url)
    pairs = parse_qsl(parts.query, keep_blank_values=True)
    given = dict(pairs) | parts.credentials
    connection.userid = given.get("user") or connection.userid
    connection.password = given.get("password") or connection.password
    query = urlencode([pair for pair in pairs if pair[0] not in ("user", "password")])
    connection.hostname = parts._replace(login="", query=query).to_url()


def find_broker(connection: Any) -> Broker:
    """Return the broker of a Kombu connection, after `hide_login`."""
    url = connection.hostname or ""
    if not url.startswith(SCHEME):
        scheme = url.partition("://")[0] if "://" in url else ""
        raise ImproperlyConfigured(
            f"the broker URL must begin with {SCHEME}, got the scheme {scheme!r}; for another broker, remove the "
            "setting broker_transport"
        )
    if len(connection.alt) > 1:
        raise ImproperlyConfigured(f"list all nodes in one broker URL, as in {SCHEME}db1,db2,db3/shop")
    if connection.ssl:
        raise ImproperlyConfigured("Quorate has no broker_use_ssl; for TLS, add ?authority=FILE to the broker URL")
    key_prefix = read_options(connection.transport_options).key_prefix
    try:
        return broker_at(url_with_login(url, connection.userid, connection.password), key_prefix)
    except UsageError as cause:
        raise ImproperlyConfigured(f"the broker URL is invalid: {cause}") from None


def url_with_login(url: str, user: str | None, password: str | None) -> str:
    """Add a login to a URL that has none."""
    if not (user or password):
        return url
    login = f"{quote(user or '', safe='')}:{quote(password or '', safe='*')}".removesuffix(":")
    return f"{SCHEME}{login}@{url.removeprefix(SCHEME)}"
