"""Makes points of the calls that stay in memory: those of stand-ins, mocks, local caches and suppressed mail."""

import contextlib
import datetime as dt
import decimal
import enum
import functools
import gc
import inspect
import pickle
import pkgutil
import sys
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from quorate.races.fixtures import instances
from quorate.races.orders import Access
from quorate.races.outcomes import Record, key_record, system_records
from quorate.races.points import Point, Points, current_point, has_django
from quorate.races.source import owner_of

T = TypeVar("T")

# Libraries such as responses and respx answer at or below these methods. The test clients of frameworks have
# transports of their own.
_HTTP_TRANSPORTS: Final = (
    ("requests.adapters", "HTTPAdapter", "send"),
    ("requests_mock", "Adapter", "send"),
    ("httpx", "HTTPTransport", "handle_request"),
    ("httpx", "AsyncHTTPTransport", "handle_async_request"),
    ("httpx", "MockTransport", "handle_request"),
    ("httpx", "MockTransport", "handle_async_request"),
)
_PLAIN_VALUES: Final = (
    *(str, bytes, int, float, type(None), decimal.Decimal, uuid.UUID, enum.Enum),
    *(dt.date, dt.time, dt.timedelta),
)
_DEPTH_MAX: Final = 4
# What a list of answers, or a function that plays one back, raises after its last answer.
_NO_ANSWER: Final = (StopIteration, IndexError, TypeError, AssertionError)


class _Proxy:
    def __init__(self, points: Points, name: str, system: object) -> None:
        self._points, self._name, self._system = points, name, system

    def __call__(self, *args: Any, **options: Any) -> Any:
        return self.__getattr__("__call__")(*args, **options)

    def __getattr__(self, attribute: str) -> Any:
        member, text = getattr(self._system, attribute), f"{self._name}.{attribute}".removesuffix(".__call__")

        def call(*args: Any, **options: Any) -> Any:
            if inspect.iscoroutinefunction(member):
                raise self._points.escape(f"awaits {text}; here only the calls of plain functions are points")
            point = Point("outside", f"calls {text}", Access(writes={f"stand-in {self._name}"}))
            return self._points.visit(point, functools.partial(member, *args, **options))

        return call if callable(member) else member


class StandIns:
    """The stand-ins of a proof, by the last word of their names."""

    def __init__(self, points: Points, outside: Mapping[str, Callable[[], object]]) -> None:
        self._points = points
        self._calls: Counter[Record] = Counter()
        # The mocks that have got an argument which is not compared.
        self.partly_compared: set[str] = set()
        self.systems: dict[str, object] = {}
        for path, make in outside.items():
            owner, name = owner_of(path)
            self.systems[name] = make()
            points.replace(owner, name, _Proxy(points, name, self.systems[name]))
        if mock := sys.modules.get("unittest.mock"):
            points.wrap(mock.CallableMixin, "__call__", self._call_mock)
        for name in ("get", "has_key", "add", "set", "touch", "incr", "delete", "clear") if has_django() else ():
            cache = pkgutil.resolve_name("django.core.cache.backends.locmem:LocMemCache")
            points.wrap(cache, name, functools.partial(self._use_django_cache, name))
        # Flask-Caching and Flask-Session use these.
        self._simple_caches: list[Any] = []
        if cachelib := sys.modules.get("cachelib"):
            gc.unfreeze()  # frozen objects are not listed
            self._simple_caches = instances(cachelib.SimpleCache)
            for name in ("get", "has", "add", "set", "inc", "dec", "delete", "clear"):
                points.wrap(cachelib.SimpleCache, name, functools.partial(self._use_simple_cache, name))
        if flask_mail := sys.modules.get("flask_mail"):
            points.wrap(flask_mail.Connection, "send", self._send_flask_mail)
        for module, kind, name in _HTTP_TRANSPORTS:
            transport = getattr(sys.modules.get(module), kind, None)
            if inspect.isfunction(getattr(transport, name, None)):  # a `Mock` in its place is counted as one
                points.wrap(transport, name, self._send_http)

    def _call_mock(self, call: "functools.partial[T]", mock: Any, *args: object) -> T:
        name = mock._extract_mock_name()
        if name.endswith("__") or current_point():  # it only looks at a reply
            return call()
        # What a mock returns may be a client, as in `Gateway().charge`. To ignore the mock also ignores that client.
        subject = f"mock {name.partition('()')[0]}"
        parts: dict[str, object] = {"call": name}
        if mock._mock_wraps is None:  # otherwise the real code has the effect
            parts["args"] = self._plain(subject, {**dict(enumerate(args)), **call.keywords}, _DEPTH_MAX)
        record = Record.of(subject, parts)
        access = Access(writes={"mocks"} if mock.side_effect or mock._mock_wraps else set())
        point = Point("outside", f"calls the mock {name}", access, is_scripted=mock.side_effect is not None)
        try:
            return self._count(point, record, call)
        except _NO_ANSWER as error:
            if mock.side_effect is not None:
                point.error = type(error).__name__
                point.exhausted_mock = subject
            raise

    def _plain(self, subject: str, value: Any, depth: int) -> object:
        """Return the data in an argument. Other objects count by their class, since reading them may run queries."""
        kind = type(value)
        if issubclass(kind, _PLAIN_VALUES):
            return value
        if depth and issubclass(kind, dict):
            return {key: self._plain(subject, part, depth - 1) for key, part in dict.items(value)}
        if depth and issubclass(kind, list | tuple):
            return [self._plain(subject, part, depth - 1) for part in value]
        self.partly_compared.add(subject)
        return kind.__name__

    def _send_http(self, call: Callable[[], T], _transport: object, request: Any, *_: object) -> T:
        """Count a request that may have an effect. If no mock answers it, the proof refuses its connection."""
        if request.method in ("GET", "HEAD", "OPTIONS"):
            return call()
        url = urlsplit(str(request.url))
        subject = f"mock {url.hostname}"
        # requests has the first name, and httpx the second one unless the body is a stream.
        body = vars(request).get("body", vars(request).get("_content", request))
        parts = {"call": f"{request.method} {url.path}", "args": self._plain(subject, [url.query, body], _DEPTH_MAX)}
        record = Record.of(subject, parts)
        return self._count(Point("outside", f"sends {request.method} to {url.hostname}{url.path}"), record, call)

    def _count(self, point: Point, record: Record, call: Callable[[], T]) -> T:
        """Make a call right after its point. A mock may wrap real code, whose statements need points of their own."""
        try:
            self._points.visit(point, lambda: self._calls.update([record]))
        except TimeoutError:  # this fault loses only the reply
            call()
            raise
        return call()

    def _send_flask_mail(self, call: Callable[[], None], _connection: object, message: Any, *_: object) -> None:
        to = ", ".join(sorted(map(str, message.send_to)))

        def send() -> None:
            call()
            parts = {"to": to, "subject": str(message.subject), "body": message.body, "body.1": message.html}
            self._calls[Record.of("mail", parts)] += 1

        self._points.visit(Point("outside", f"mail to {to}: {message.subject}", verb="mail"), send)

    def _use_django_cache(self, method: str, call: Callable[[], T], cache: Any, key: object = "", *values: object) -> T:
        return self._use_cache(method, call, f"cache {cache.make_key(key)}", key, values)

    def _use_simple_cache(
        self, method: str, call: Callable[[], T], _cache: Any, key: object = "", *values: object
    ) -> T:
        return self._use_cache(method, call, f"cache {key}", key, values)

    def _use_cache(self, method: str, call: Callable[[], T], name: str, key: object, values: tuple[object, ...]) -> T:
        point = Point("call", f"cache.{method} {key}", Access({"cache", name}), verb="read", subjects={str(key)})
        if method not in ("get", "has", "has_key"):
            point.verb, point.committed = "write", {b"cache"}
            point.access.writes.add(name)
        if values:
            with contextlib.suppress(Exception):  # the cache will raise the same
                point.bound_text = repr(pickle.dumps((key, values[0])))
        if key == "":  # it clears the cache, or has passed its key by name
            point.access.writes.add("cache")
        return self._points.visit(point, call)

    def records(self) -> Iterator[Record]:
        """Yield their state."""
        yield from self._calls.elements()
        for name, system in self.systems.items():
            yield from system_records(name, system)
        for cache in getattr(sys.modules.get("django.core.cache.backends.locmem"), "_caches", {}).values():
            yield from (key_record(f"django:{{}}:{key}", value) for key, value in cache.items())
        for cache in self._simple_caches:
            yield from (key_record(f"django:{{}}:{key}", value) for key, (_, value) in cache._cache.items())
