"""Hooks into the test clients of Django, REST framework, WebTest, Flask, Starlette and httpx.

Each hook is below the encoding of the body and the following of redirects, so it sees exactly one request.
"""

import asyncio
import contextlib
import copy
import functools
import importlib
import io
import re
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final

from quorate.races.finder.actions import COOKIE, Action, Credentials, Listener, Send, Series
from quorate.races.finder.messages import (
    Message,
    as_environ,
    environ_with,
    headers_of,
    httpx_request_with,
    message_of_environ,
    message_of_httpx,
)
from quorate.races.finder.overrides import header_for, overridden_logins, values_of_overrides
from quorate.races.finder.users import after_loading, rows_among
from quorate.races.patching import when_imported
from quorate.races.points import has_django

# REST framework's `force_authenticate` gives these objects of the test to all requests.
_FORCED: Final = ("_force_user", "_force_token")
FORCED_USER: Final = "forced user"
_OF_LOGIN: Final = re.compile(
    r"(?!.*(csrf|xsrf|idempot))(authorization|api-?key|token|x-.*(auth|token|key|user|session|customer|account|member).*)"
)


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
        "starlette.requests": _watch_starlette_routes,
        "httpx": _watch_httpx,
    }
    for name, install in installers.items():
        when_imported(name, functools.partial(install, listener))


@contextlib.asynccontextmanager
async def around_async(listener: Listener, action: Action) -> AsyncIterator[None]:
    """Django keeps the connection of an asynchronous test in another thread, and a search must commit it there."""
    with contextlib.ExitStack() as stack:
        if has_django():
            await importlib.import_module("asgiref.sync").sync_to_async(stack.enter_context)(listener.around(action))
        else:
            stack.enter_context(listener.around(action))
        yield


def run_async(function: Callable[..., Any], *args: object, **options: object) -> object:
    """Run a request on an event loop of its own. The plain code of Django then stays in the calling thread."""
    if has_django():
        return importlib.import_module("asgiref.sync").async_to_sync(function)(*args, **options)
    return asyncio.run(function(*args, **options))


def answered(listener: Listener, response: Any) -> Any:
    """Report the status of a response, and return that response."""
    listener.on_status(response.status_code)
    return response


def _twin_of(client: Any, *, is_async: bool) -> Any:
    if client.handler._middleware_chain is None:  # otherwise each run would load it
        client.handler.load_middleware(is_async=is_async)
    twin = copy.copy(client)
    twin.cookies = copy.deepcopy(client.cookies)
    twin.defaults = dict(client.defaults)
    twin.handler = copy.copy(client.handler)
    for name in vars(twin.handler).keys() & _FORCED:
        setattr(twin.handler, name, copy.deepcopy(getattr(twin.handler, name)))
    return twin


def _forced_rows(client: Any) -> list[Any]:
    return rows_among(getattr(client.handler, name, None) for name in _FORCED)


def credentials_among(headers: Mapping[str, object]) -> dict[str, str]:
    """Return those among some headers, whose names are in lower case."""
    found = {name: str(value) for name, value in headers.items() if _OF_LOGIN.fullmatch(name)}
    cookies = (cookie.strip().partition("=") for cookie in str(headers.get("cookie", "")).split(";"))
    return found | {COOKIE + name: value for name, _, value in cookies if name}


def _headers_with(credentials: Credentials) -> dict[str, str]:
    headers = {name: value for name, value in credentials.items() if _OF_LOGIN.fullmatch(name)}
    cookies = [f"{name.removeprefix(COOKIE)}={value}" for name, value in credentials.items() if name.startswith(COOKIE)]
    return headers | {"cookie": "; ".join(cookies)} if cookies else headers


def _action_of_django(module: Any, real: Any, client: Any, environ: dict[str, Any]) -> Action:
    def prepare(own: dict[str, Any]) -> Send:
        def send() -> object:
            body = {"wsgi.input": copy.deepcopy(own["wsgi.input"])} if "wsgi.input" in own else {}
            return real(twin, **own | body)

        twin = _twin_of(client, is_async=False)
        return functools.partial(after_loading, _forced_rows(twin), send)

    def duplicate() -> Send:
        own = dict(environ)
        if "wsgi.input" in own:
            own["wsgi.input"] = copy.deepcopy(own["wsgi.input"])
        return prepare(own)

    def borrow(message: Message) -> Send:
        return prepare(environ_with(environ, message) | {"wsgi.input": module.FakePayload(message.body)})

    def with_credentials(new: Credentials) -> Action:
        twin = _twin_of(client, is_async=False)
        if FORCED_USER in new:
            twin.handler._force_user = type(forced[0])._base_manager.get(pk=new[FORCED_USER])
            twin.handler._force_token = None
        for name in twin.cookies:
            twin.cookies[name] = new[COOKIE + name]
        headers = {name: value for name, value in _headers_with(new).items() if name in given}
        return _action_of_django(module, real, twin, environ | as_environ(headers))

    action = Action(environ.get("REQUEST_METHOD", "GET"), environ.get("PATH_INFO", "/"), duplicate)
    if isinstance(payload := environ.get("wsgi.input", module.FakePayload(b"")), module.FakePayload):
        message = message_of_environ(client.defaults | environ, copy.deepcopy(payload).read())
        action = action._replace(message=message, borrow=borrow)
    given = headers_of(client.defaults | environ)
    credentials = {COOKIE + name: cookie.value for name, cookie in client.cookies.items()} | credentials_among(given)
    if forced := rows_among([getattr(client.handler, "_force_user", None)]):
        credentials[FORCED_USER] = str(forced[0].pk)
    return action._replace(credentials=credentials, handed_rows=_forced_rows(client), with_credentials=with_credentials)


def _watch_django(listener: Listener, module: Any) -> None:
    def request(real: Any, client: Any, **environ: Any) -> Any:
        action = _action_of_django(module, real, client, environ)
        with listener.around(action):
            return answered(listener, real(client, **environ))

    async def request_async(real: Any, client: Any, **scope: Any) -> Any:
        def duplicate() -> Send:
            return functools.partial(run_async, real, _twin_of(client, is_async=True), **copy.deepcopy(scope))

        async with around_async(listener, Action(scope.get("method", "GET"), scope.get("path", "/"), duplicate)):
            return answered(listener, await real(client, **scope))

    def resolve(real: Any, *args: object) -> Any:
        match = real(*args)
        pattern = match.route.removeprefix("^").removesuffix("$")
        listener.on_route("/" + re.sub(r"\(\?P(<\w+>)[^()]*\)", r"\1", pattern))
        listener.on_view(match.func)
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

        with listener.around(Action(req.method, req.path, duplicate)):
            return answered(listener, real(client, req, *args, **options))

    wrap(module.TestApp, "do_request", do_request)


def _action_of_werkzeug(module: Any, run: Callable[..., Any], environ: dict[str, Any]) -> Action:
    def read_body() -> bytes:
        position = stream.tell()
        body: bytes = stream.read()
        stream.seek(position)
        return body

    def duplicate() -> Send:
        return functools.partial(send, dict(environ), read_body())

    def borrow(message: Message) -> Send:
        return functools.partial(send, environ_with(environ, message), message.body)

    def with_credentials(new: Credentials) -> Action:
        return _action_of_werkzeug(module, run, environ | as_environ(_headers_with(new)))

    def send(given: dict[str, Any], body: bytes) -> object:
        own = given | {"wsgi.input": io.BytesIO(body)}
        own.pop("werkzeug.debug.preserve_context", None)
        parts, status, headers = run(own, buffered=True)
        return module.TestResponse(parts, status, headers, module.Request(own))

    action = Action(environ["REQUEST_METHOD"], environ.get("PATH_INFO", "/"), duplicate)
    stream: Any = environ.get("wsgi.input")
    if not isinstance(stream, io.BytesIO):
        return action
    action = action._replace(message=message_of_environ(environ, read_body()), borrow=borrow)
    return action._replace(credentials=credentials_among(headers_of(environ)), with_credentials=with_credentials)


def _watch_werkzeug(listener: Listener, module: Any) -> None:
    def run(real: Any, app: object, environ: Any, *args: object, **options: object) -> Any:
        with listener.around(_action_of_werkzeug(module, functools.partial(real, app), environ)):
            parts, status, headers = real(app, environ, *args, **options)
            listener.on_status(int(status.partition(" ")[0]))
            return parts, status, headers

    wrap(module, "run_wsgi_app", run)


def _watch_flask_routes(listener: Listener, flask: Any) -> None:
    def on_start(app: Any, **_: object) -> None:
        if rule := flask.request.url_rule:
            listener.on_route(rule.rule)
            listener.on_view(app.view_functions.get(rule.endpoint))

    flask.request_started.connect(on_start, weak=False)


def _action_of_httpx(request: Any, prepare: Callable[[Any], Send], series: Series, app: object) -> Action:
    """`prepare` returns a function that sends a request through the transport of this one, to `app`."""

    def with_credentials(new: Credentials) -> Action:
        headers = dict(request.headers) | _headers_with(new) | header_for(app, new)
        own = type(request)(request.method, request.url, headers=headers, content=request.content)
        return _action_of_httpx(own, prepare, series, app)

    return Action(
        request.method,
        request.url.path,
        functools.partial(prepare, request),
        series,
        message_of_httpx(request),
        lambda message: prepare(httpx_request_with(request, message)),
        credentials_among(request.headers) | overridden_logins(app),
        with_credentials=with_credentials,
        hidden_credentials=functools.partial(values_of_overrides, app),
    )


def _watch_starlette(listener: Listener, module: Any) -> None:
    def handle(real: Any, transport: Any, request: Any) -> Any:
        def prepare(own: object) -> Send:
            twin = copy.copy(transport)
            # Inside `with client`, all requests would go to one thread of the test.
            twin.portal_factory = module.anyio.from_thread.start_blocking_portal
            return functools.partial(send, twin, own)

        def send(twin: object, own: object) -> object:
            response = real(twin, own)
            response.read()
            return response

        request.read()
        with listener.around(_action_of_httpx(request, prepare, "request", transport.app)):
            return answered(listener, real(transport, request))

    wrap(module._TestClientTransport, "handle_request", handle)


def _watch_starlette_routes(listener: Listener, module: Any) -> None:
    def connect(real: Any, connection: Any, *args: object, **options: object) -> None:
        real(connection, *args, **options)
        if pattern := getattr(connection.scope.get("route"), "path", ""):
            listener.on_route(_with_prefix(pattern, connection.scope["path"]))
            listener.on_view(connection.scope.get("endpoint"))

    wrap(module.HTTPConnection, "__init__", connect)


def _watch_httpx(listener: Listener, httpx: Any) -> None:
    def handle(real: Any, transport: Any, request: Any) -> Any:
        def send(own: object) -> object:
            response = real(transport, own)
            response.read()
            return response

        request.read()
        with listener.around(_action_of_httpx(request, lambda own: functools.partial(send, own), "call", None)):
            return answered(listener, real(transport, request))

    async def handle_async(real: Any, transport: Any, request: Any) -> Any:
        async def send(own: object) -> object:
            response = await real(transport, own)
            await response.aread()
            return response

        await request.aread()
        action = _action_of_httpx(request, lambda own: functools.partial(run_async, send, own), "call", transport.app)
        async with around_async(listener, action):
            return answered(listener, await real(transport, request))

    wrap(httpx.WSGITransport, "handle_request", handle)
    wrap(httpx.ASGITransport, "handle_async_request", handle_async)


def _with_prefix(pattern: str, path: str) -> str:
    """Add the part of a path that the outer routers have matched."""
    return without_ids(path.rsplit("/", pattern.count("/"))[0]) + pattern


def without_ids(path: str) -> str:
    """Return a path whose pattern is not known, without the numbers and tokens that change between sessions."""
    return re.sub(r"(?<=/)(\d+|(?=[^/]*\d)[^/]{16,})(?=/|$)", "<id>", path)
