"""The fallback of a commit hook whose message only code of the application can make: a router, or a serializer.

That code must not run before the commit. So the ticket has the call itself, and the process that sweeps it after a
crash makes the message; see `services/tickets/holds.py`. This imports Celery.
"""

import secrets
import time
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from celery.app.routes import MapRoute, Router
from celery.canvas import Signature
from kombu import serialization
from kombu.utils import json

from quorate.kernel.errors import UsageError
from quorate.services import tickets

_SERIALIZERS_OF_KOMBU: Final = ("json", "msgpack", "pickle", "yaml")
_SPANS: Final = ("countdown", "expires")


class _StoredCall(msgspec.Struct, tag="celery call 1", array_like=True):
    """The payload of such a ticket, in MessagePack."""

    task: str
    made_at: float
    # In Kombu's JSON.
    options: str
    content_type: str
    content_encoding: str
    arguments: bytes


def needs_application(task: Any, options: dict[str, Any]) -> bool:
    """Return whether Celery would call code of the application to make the message of a task."""
    amqp = task.app.amqp
    has_router = type(amqp.router) is not Router or any(type(route) is not MapRoute for route in amqp.routes)
    return has_router or _serializer_of(task, options) not in _SERIALIZERS_OF_KOMBU


def _serializer_of(task: Any, options: dict[str, Any]) -> str:
    return str(options.get("serializer") or task.serializer)


def unrouted_ticket(task: Any, signature: Signature) -> tickets.NewTicket:
    """Return the ticket with a call. Raise if it cannot be stored."""
    serializer = _serializer_of(task, signature.options)
    content_type, content_encoding, data = serialization.dumps(
        [signature.args, signature.kwargs], serializer if serializer in _SERIALIZERS_OF_KOMBU else "json"
    )
    options = dict(signature.options)
    if options.get("queue") is not None:
        options["queue"] = getattr(options["queue"], "name", options["queue"])
    arguments = data.encode() if isinstance(data, str) else bytes(data)
    stored = _StoredCall(task.name, time.time(), json.dumps(options), content_type, content_encoding, arguments)
    call = tickets.PutCall(task.name, 1, backend=tickets.calls.UNROUTED)
    return tickets.NewTicket(call, msgspec.msgpack.encode(stored), id=secrets.token_urlsafe(16))


def read_call(payload: bytes, apps: Iterable[Any]) -> Signature:
    """Return the call in a ticket, for the first app that has its task. Its times count from its commit."""
    stored = msgspec.msgpack.decode(payload, type=_StoredCall)
    app = next((app for app in apps if app.finalized and stored.task in app.tasks), None)
    if app is None:
        raise UsageError(f"only a process that has the task {stored.task} can route it")
    accepted = serialization.prepare_accept_content([*app.conf.accept_content, "json"])
    args, kwargs = serialization.loads(stored.arguments, stored.content_type, stored.content_encoding, accept=accepted)
    options = json.loads(stored.options)
    for name in _SPANS:
        if isinstance(options.get(name), int | float):
            options[name] = max(0, options[name] - (time.time() - stored.made_at))
    return Signature(stored.task, args, kwargs, options, app=app)
