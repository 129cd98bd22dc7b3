"""Makes points of the calls that stay in memory: those of stand-ins, of mocks, and of Django's local cache."""

import contextlib
import functools
import inspect
import pickle
import pkgutil
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

from quorate.lab.prove.orders import Access
from quorate.lab.prove.outcomes import Record, key_record, system_records
from quorate.lab.prove.points import Point, Points, current_point, has_django
from quorate.lab.prove.source import owner_of

T = TypeVar("T")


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
        self._mock_calls: Counter[Record] = Counter()
        self.systems: dict[str, object] = {}
        for path, make in outside.items():
            owner, name = owner_of(path)
            self.systems[name] = make()
            points.replace(owner, name, _Proxy(points, name, self.systems[name]))
        if mock := sys.modules.get("unittest.mock"):
            points.wrap(mock.CallableMixin, "__call__", self._call_mock)
        for name in ("get", "has_key", "add", "set", "touch", "incr", "delete", "clear") if has_django() else ():
            cache = pkgutil.resolve_name("django.core.cache.backends.locmem:LocMemCache")
            points.wrap(cache, name, functools.partial(self._use_cache, name))

    def _call_mock(self, call: Callable[[], T], mock: Any, *_: object) -> T:
        name = mock._extract_mock_name()
        if name.endswith("__") or "()" in name or current_point():  # it only looks at a reply
            return call()

        def run() -> T:
            self._mock_calls[Record.of(f"mock {name}", "a call")] += 1
            return call()

        access = Access(writes={"mocks"} if mock.side_effect or mock._mock_wraps else set())
        return self._points.visit(Point("outside", f"calls the mock {name}", access), run)

    def _use_cache(self, method: str, call: Callable[[], T], cache: Any, key: object = "", *values: object) -> T:
        name = f"cache {cache.make_key(key)}"
        point = Point("call", f"cache.{method} {key}", Access({"cache", name}), verb="read", subjects={str(key)})
        if method not in ("get", "has_key"):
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
        yield from self._mock_calls.elements()
        for name, system in self.systems.items():
            yield from system_records(name, system)
        for cache in getattr(sys.modules.get("django.core.cache.backends.locmem"), "_caches", {}).values():
            yield from (key_record(f"django:{{}}:{key}", value) for key, value in cache.items())
