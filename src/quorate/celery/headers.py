"""What the transport reads in a message of Kombu, and the properties that it adds. This needs neither library."""

import json
from datetime import UTC, datetime
from typing import Any, Final

PUBLISHED_AT: Final = "quorate_published_at"
"""A property of each task, in seconds since 1970."""
ORIGIN_AT: Final = "quorate_origin_at"
"""Of a retry, a replacement or a callback: when the task was published that it goes back to."""
IS_DELAYED: Final = "quorate_is_delayed"
"""True if the job has waited for an `eta` without a zone. Release 0.5.0 puts such a job without a delay."""
UNKNOWN_SINCE: Final = "quorate_unknown_since"
"""When a worker first had a task that it did not know, in seconds since 1970."""
WAS_DELIVERED: Final = "quorate_was_delivered"
"""True in the copy of a job that a worker may have run."""

EARLY_S_MAX: Final = 1.0
"""The clocks of a producer and a worker may differ by this much before a worker stops waiting for an `eta` itself."""


def _eta_of(message: dict[str, Any]) -> datetime | None:
    try:
        return datetime.fromisoformat(message["headers"].get("eta") or "")
    except TypeError, ValueError:
        return None


def due_at_of(message: dict[str, Any]) -> float:
    """Return the `eta` in seconds since 1970; 0 without a valid one. Celery takes one without a zone as UTC."""
    eta = _eta_of(message)
    if eta is None:
        return 0
    return eta.replace(tzinfo=eta.tzinfo or UTC).timestamp()


def origin_at_of(properties: dict[str, Any]) -> float:
    """Return when a task, or the one that it goes back to, was published; 0 if that is not known."""
    origin_at = properties.get(ORIGIN_AT, properties.get(PUBLISHED_AT))
    return origin_at if isinstance(origin_at, float) else 0.0


def needs_delay_mark(message: dict[str, Any]) -> bool:
    """Return whether a message has an `eta` without a zone, and lacks the property `IS_DELAYED`."""
    eta = _eta_of(message)
    return eta is not None and eta.tzinfo is None and not message["properties"].get(IS_DELAYED)


def with_properties(message: dict[str, Any], properties: dict[str, object]) -> dict[str, Any]:
    """Return a copy of a message with more properties."""
    return message | {"properties": message["properties"] | properties}


def read_content(content: str) -> dict[str, Any]:
    """Return a stored message with Kombu's special types still encoded. A damaged one has no headers or properties."""
    try:
        message = json.loads(content)
        return {**message, "headers": dict(message["headers"]), "properties": dict(message["properties"])}
    except ValueError, TypeError, KeyError:
        return {"headers": {}, "properties": {}}
