"""Hooks into the test clients of Django Ninja. They call an operation directly, with a mock of a request."""

import copy
import functools
import inspect
import json
from typing import Any, Final
from urllib.parse import urlencode

from quorate.races.finder.actions import COOKIE, Action, Credentials, Listener, Send
from quorate.races.finder.clients import FORCED_USER, answered, around_async, credentials_among, run_async, wrap
from quorate.races.finder.messages import Message, message_of
from quorate.races.finder.users import after_loading, rows_among
from quorate.races.patching import when_imported

_FORM: Final = "application/x-www-form-urlencoded"


def watch_ninja(listener: Listener) -> None:
    """Hook into Ninja if the tests import it."""
    when_imported("ninja.testing.client", functools.partial(_watch_clients, listener))
    when_imported("ninja.operation", functools.partial(_watch_operations, listener))


def _watch_clients(listener: Listener, module: Any) -> None:
    def resolve(real: Any, client: Any, method: str, path: str, data: Any, parameters: dict[str, Any]) -> Any:
        def call(request: Any, **values: object) -> Any:
            with listener.around(action):
                listener.on_route(route)
                return answered(listener, view(request, **values))

        async def call_async(request: Any, **values: object) -> Any:
            async with around_async(listener, action):
                listener.on_route(route)
                return answered(listener, await view(request, **values))

        # Ninja takes some of the parameters out.
        action = _action_of(functools.partial(real, client), method, path, data, dict(parameters))
        view, request, values = real(client, method, path, data, parameters)
        route = next(f"/{url.pattern}" for url in client.urls if url.resolve(path.partition("?")[0].lstrip("/")))
        return call_async if inspect.iscoroutinefunction(view) else call, request, values

    wrap(module.NinjaClientBase, "_resolve", resolve)


def _watch_operations(listener: Listener, module: Any) -> None:
    """All operations of a path share one view of Django."""

    def find(real: Any, *args: object) -> Any:
        if (operation := real(*args)) is not None:
            listener.on_view(operation.view_func)
        return operation

    if hasattr(module.PathView, "_find_operation"):
        wrap(module.PathView, "_find_operation", find)


def _action_of(resolve: Any, method: str, path: str, data: Any, parameters: dict[str, Any]) -> Action:
    from django.core.handlers.base import BaseHandler
    from django.http import QueryDict

    def duplicate() -> Send:
        own = {name: copy.deepcopy(value) if rows_among([value]) else value for name, value in parameters.items()}
        own |= {name: copy.deepcopy(own[name]) for name in own.keys() & {"META", "FILES"}}
        view, request, values = resolve(method, path, data, own)
        if inspect.iscoroutinefunction(view):
            send = functools.partial(run_async, view, request, **values)
        else:
            send = functools.partial(BaseHandler().make_view_atomic(view), request, **values)
        return functools.partial(after_loading, rows_among(own.values()), send)

    def borrow(message: Message) -> Send:
        own = {name: value for name, value in parameters.items() if name not in ("body", "query_params", "FILES")}
        form = QueryDict(b"" if message.is_json else message.body)
        own |= {"body": message.body} if message.is_json else {}
        target = f"{message.path}?{message.query}" if message.query else message.path
        return _action_of(resolve, message.method, target, form, own).duplicate()

    def with_credentials(new: Credentials) -> Action:
        own = parameters | {
            "headers": {name: new.get(name.lower(), value) for name, value in headers.items()},
            "COOKIES": {name: new[COOKIE + name] for name in cookies},
        }
        if FORCED_USER in new:
            own["user"] = type(parameters["user"])._base_manager.get(pk=new[FORCED_USER])
        return _action_of(resolve, method, path, data, own)

    headers, cookies = parameters.get("headers", {}), parameters.get("COOKIES", {})
    credentials = credentials_among({name.lower(): value for name, value in headers.items()})
    credentials |= {COOKIE + name: str(value) for name, value in cookies.items()}
    if forced := rows_among([parameters.get("user")]):
        credentials[FORCED_USER] = str(forced[0].pk)
    message = None if parameters.get("FILES") else _message_of(method, path, data, parameters)
    rows = rows_among(parameters.values())
    return Action(method, path, duplicate, "request", message, borrow, credentials, rows, with_credentials)


def _message_of(method: str, target: str, data: Any, parameters: dict[str, Any]) -> Message | None:
    """Ninja reads each body as JSON, whatever the headers say."""
    path, _, query = target.partition("?")
    query = query or urlencode(parameters.get("query_params") or {}, doseq=True)
    body = data if isinstance(data, str | bytes) else parameters.get("body")
    kind = "application/json" if body else _FORM
    if not isinstance(body, str | bytes):
        body = json.dumps(body, default=str) if body else urlencode(data, doseq=True)
    content = body.encode() if isinstance(body, str) else body
    return message_of(method, f"/{path.lstrip('/')}", query, {"content-type": kind}, content)
