"""Converts between the messages of Kombu and those in our queues."""

import time
from typing import Any, Final

from kombu.utils import json

from quorate.base.common.celery_messages import CeleryMessage
from quorate.celery.broker import Outgoing
from quorate.celery.deliveries import Delivery
from quorate.celery.headers import EARLY_S_MAX, IS_DELAYED, PUBLISHED_AT, due_at_of, needs_delay_mark, with_properties

_ARGUMENTS_LENGTH_MAX: Final = 200


def is_task(message: dict[str, Any]) -> bool:
    """Return whether a message of Kombu is a task, in Celery's protocol 2."""
    return "task" in message["headers"] and "id" in message["headers"]


def _printable(text: object) -> str:
    return str(text or "").encode(errors="replace").decode()


def to_outgoing(message: dict[str, Any], priority: int) -> Outgoing:
    """Return a message without its destination and key. As on Redis, Celery's priority 0 is the highest."""
    if not is_task(message):
        return Outgoing("", CeleryMessage("", "", "", "", json.dumps(message)), -priority)
    added: dict[str, object] = {PUBLISHED_AT: time.time()}
    if needs_delay_mark(message):
        added[IS_DELAYED] = True
    content = json.dumps(with_properties(message, added))
    headers = message["headers"]
    arguments = _printable(f"{headers.get('argsrepr') or ''} {headers.get('kwargsrepr') or ''}".removesuffix("{}"))
    task = CeleryMessage(
        _printable(headers["task"]), _printable(headers["id"]), arguments.strip()[:_ARGUMENTS_LENGTH_MAX], "", content
    )
    return Outgoing("", task, -priority, due_at_of(message), headers.get("retries") or 0)


def to_kombu(delivery: Delivery) -> dict[str, Any]:
    """Return the message of a delivery."""
    message: dict[str, Any] = json.loads(delivery.message.content)
    if not delivery.is_first:
        message["properties"]["delivery_info"]["redelivered"] = True
    # An operator has ended its delay.
    if due_at_of(message) > time.time() + EARLY_S_MAX and not needs_delay_mark(message):
        message["headers"]["eta"] = None
    return message
