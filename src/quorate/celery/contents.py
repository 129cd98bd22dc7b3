"""Converts between the messages of Kombu and those in our queues."""

import time
from datetime import datetime
from typing import Any, Final

from kombu.utils import json

from quorate.base.common.celery_messages import CeleryMessage
from quorate.celery.broker import Outgoing
from quorate.celery.deliveries import Delivery

PUBLISHED_AT: Final = "quorate_published_at"
"""A property of each task, in seconds since 1970."""
_ARGUMENTS_LENGTH_MAX: Final = 200
# The clocks of a producer and a worker may differ by this much before a worker stops waiting for an `eta` itself.
_EARLY_S_MAX: Final = 1.0


def is_task(message: dict[str, Any]) -> bool:
    """Return whether a message of Kombu is a task, in Celery's protocol 2."""
    return "task" in message["headers"] and "id" in message["headers"]


def _printable(text: object) -> str:
    return str(text or "").encode(errors="replace").decode()


def _due_at(headers: dict[str, Any]) -> float:
    """Return the `eta` in seconds since 1970. Only the worker can interpret one without a zone, or an invalid one."""
    try:
        eta = datetime.fromisoformat(headers.get("eta") or "")
        return eta.timestamp() if eta.tzinfo is not None else 0
    except (TypeError, ValueError, OverflowError):
        return 0


def to_outgoing(message: dict[str, Any], priority: int) -> Outgoing:
    """Return a message without its destination and key. As on Redis, Celery's priority 0 is the highest."""
    if not is_task(message):
        return Outgoing("", CeleryMessage("", "", "", "", json.dumps(message)), -priority)
    content = json.dumps(message | {"properties": message["properties"] | {PUBLISHED_AT: time.time()}})
    headers = message["headers"]
    arguments = _printable(f"{headers.get('argsrepr') or ''} {headers.get('kwargsrepr') or ''}".removesuffix("{}"))
    task = CeleryMessage(
        _printable(headers["task"]), _printable(headers["id"]), arguments.strip()[:_ARGUMENTS_LENGTH_MAX], "", content
    )
    return Outgoing("", task, -priority, _due_at(headers), headers.get("retries") or 0)


def to_kombu(delivery: Delivery) -> dict[str, Any]:
    """Return the message of a delivery."""
    message: dict[str, Any] = json.loads(delivery.message.content)
    if not delivery.is_first:
        message["properties"]["delivery_info"]["redelivered"] = True
    if _due_at(message["headers"]) > time.time() + _EARLY_S_MAX:  # an operator has ended its delay
        message["headers"]["eta"] = None
    return message
