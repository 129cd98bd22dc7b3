"""Hooks into the test clients of Django, REST framework, WebTest, Flask and Starlette.

Each hook is below the encoding of the body and the following of redirects, so it sees exactly one request.
"""

import copy
import functools
import importlib
import io
import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported

Send = Callable[[], object]


class ClientRequest(NamedTuple):
    """A request that a test is about to send."""

    method: str
    path: str
    # Returns a function that sends it once, and shares no body, cookies or user with another such function.
    duplicate: Callable[[], Send]


class Listener(Protocol):
    """Hears of the requests of a test."""

    def around(self, request: ClientRequest) -> AbstractContextManager[None]:
        """Surround a request."""

    def on_route(self, pattern: str) -> None:
        """Handle that the framework has found the view of the request."""


def wrap(owner: object, name: str, hook: Callable[..., Any]) -> None:
    """Pass each call of a method to a hook, with the method and its arguments."""
    real = getattr(owner, name)

    @functools.wraps(real)
    def wrapper(*args: Any, **options: Any) -> Any:
        return hook(real, *args, **options)

    setattr(owner, name, wrapper)


def watch_clients(listener: Listener) -> None:
    """Hook into each client that the tests import."""
    installers = {
        "django.test.client": _watch_django,
        "webtest.app": _watch_webtest,
        "werkzeug.test": _watch_werkzeug,
        "flask": _watch_flask_routes,
        "starlette.testclient": _watch_starlette,
    }
    for name, install in installers.items():
        when_imported(name, functools.partial(install, listener))


def _refuse_async() -> Send:
    raise NoVerdict("the requests of an asynchronous test client cannot be raced; use the synchronous one")


def _watch_django(listener: Listener, module: Any) -> None:
    def request(real: Any, client: Any, **environ: Any) -> Any:
        def duplicate() -> Send:
            if client.handler._middleware_chain is None:  # otherwise each run would load it
                client.handler.load_middleware()
            twin = copy.copy(client)
            twin.handler = copy.copy(client.handler)
            # REST framework's `force_authenticate` gives one instance of the user to all requests.
            for name in vars(twin.handler).keys() & {"_force_user", "_force_token"}:
                setattr(twin.handler, name, copy.deepcopy(getattr(twin.handler, name)))
            own = dict(environ)
            if "wsgi.input" in own:
                own["wsgi.input"] = copy.deepcopy(own["wsgi.input"])
            return functools.partial(real, twin, **own)

        found = ClientRequest(environ.get("REQUEST_METHOD", "GET"), environ.get("PATH_INFO", "/"), duplicate)
        with listener.around(found):
            return real(client, **environ)

    async def request_async(real: Any, client: Any, **scope: Any) -> Any:
        with listener.around(ClientRequest(scope.get("method", "GET"), scope.get("path", "/"), _refuse_async)):
            return await real(client, **scope)

    def resolve(real: Any, *args: object) -> Any:
        match = real(*args)
        pattern = match.route.removeprefix("^").removesuffix("$")
        listener.on_route("/" + re.sub(r"\(\?P(<\w+>)[^()]*\)", r"\1", pattern))
        return match

    wrap(module.Client, "request", request)
    wrap(module.AsyncClient, "request", request_async)
    wrap(module.BaseHandler, "resolve_request", resolve)


def _watch_webtest(listener: Listener, module: Any) -> None:
    def do_request(real: Any, client: Any, req: Any, *args: object, **options: object) -> Any:
        def duplicate() -> Send:
            twin = copy.copy(client)
            twin.cookiejar = type(client.cookiejar)(client.cookiejar._policy)
            for cookie in client.cookiejar:
                twin.cookiejar.set_cookie(cookie)
            return functools.partial(real, twin, req.copy(), expect_errors=True)

        with listener.around(ClientRequest(req.method, req.path, duplicate)):
            return real(client, req, *args, **options)

    wrap(module.TestApp, "do_request", do_request)


def _watch_werkzeug(listener: Listener, module: Any) -> None:
    def run(real: Any, app: object, environ: Any, *args: object, **options: object) -> Any:
        def duplicate() -> Send:
            stream = environ["wsgi.input"]
            position = stream.tell()
            own = {**environ, "wsgi.input": io.BytesIO(stream.read())}
            stream.seek(position)
            own.pop("werkzeug.debug.preserve_context", None)
            return functools.partial(send, own)

        def send(own: object) -> object:
            parts, status, headers = real(app, own, buffered=True)
            return module.TestResponse(parts, status, headers, module.Request(own))

        with listener.around(ClientRequest(environ["REQUEST_METHOD"], environ.get("PATH_INFO", "/"), duplicate)):
            return real(app, environ, *args, **options)

    wrap(module, "run_wsgi_app", run)


def _watch_flask_routes(listener: Listener, flask: Any) -> None:
    def on_start(_app: object, **_: object) -> None:
        if rule := flask.request.url_rule:
            listener.on_route(rule.rule)

    flask.request_started.connect(on_start, weak=False)


def _watch_starlette(listener: Listener, module: Any) -> None:
    def handle(real: Any, transport: Any, request: Any) -> Any:
        def duplicate() -> Send:
            request.read()
            twin = copy.copy(transport)
            # Inside `with client`, all requests would go to one thread of the test.
            twin.portal_factory = module.anyio.from_thread.start_blocking_portal
            return functools.partial(send, twin)

        def send(twin: object) -> object:
            response = real(twin, request)
            response.read()
            return response

        with listener.around(ClientRequest(request.method, request.url.path, duplicate)):
            return real(transport, request)

    def connect(real: Any, connection: Any, *args: object, **options: object) -> None:
        real(connection, *args, **options)
        if pattern := getattr(connection.scope.get("route"), "path", ""):
            listener.on_route(_with_prefix(pattern, connection.scope["path"]))

    wrap(module._TestClientTransport, "handle_request", handle)
    wrap(importlib.import_module("starlette.requests").HTTPConnection, "__init__", connect)


def _with_prefix(pattern: str, path: str) -> str:
    """Add the part of a path that the outer routers have matched."""
    return without_ids(path.rsplit("/", pattern.count("/"))[0]) + pattern


def without_ids(path: str) -> str:
    """Return a path whose pattern is not known, without the numbers and tokens that change between sessions."""
    return re.sub(r"(?<=/)(\d+|(?=[^/]*\d)[^/]{16,})(?=/|$)", "<id>", path)
