"""The result backend `quorate://`.

It differs from Celery's backend for Redis in two ways. A worker waits through an outage instead of failing a task that
has run, so every write here is safe to repeat. And callers poll, so that `delay` sends nothing to the cluster.
"""

import asyncio
import itertools
import logging
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

from celery import exceptions, states
from celery._state import get_current_worker_task
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.result import GroupResult, ResultSet
from celery.utils.functional import _regen

from quorate.base.common.urls import SCHEME, split_url
from quorate.celery.broker import Broker, broker_at
from quorate.celery.chord_counts import SUFFIX_BYTES_MAX, ChordCount
from quorate.celery.keys import fitting_key
from quorate.client import Database
from quorate.kernel.errors import Conflict, TimedOut, TooLarge, UsageError
from quorate.kernel.stored_names import current_path
from quorate.services import OUTAGES, RETRY_S, to_seconds

log = logging.getLogger("quorate.celery")

T = TypeVar("T")
_Meta = dict[str, Any]

_OUTAGE_TIMEOUT_S: Final = 30
# A caller polls again after this share of the time that it has waited, so polling adds at most that share.
_POLL_SHARE: Final = 0.1
_POLL_S_MIN: Final = 0.01
_POLL_S_MAX: Final = 0.5
# The time for one attempt, even if the caller's timeout is shorter. `get(timeout=0)` must find a result that exists.
_ATTEMPT_S_MIN: Final = 1.0
_PAGE_COUNT: Final = 500


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """Keeps results and the counts of chords beside the queues of a project, so that one restore brings back both."""

    supports_autoexpire = True
    supports_native_join = True
    supports_failure_expires = True
    supports_result_compression = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        super().__init__(app, url=url, **options)
        self.url = url or SCHEME
        given = app.conf.get("result_backend_transport_options") or {}
        try:
            self._broker = _broker_of(app, self.url)
            self._outage_timeout_s = to_seconds(given.get("outage_timeout", _OUTAGE_TIMEOUT_S), "outage_timeout")
        except UsageError as cause:
            raise exceptions.ImproperlyConfigured(f"the result backend is invalid: {cause}") from None
        of_failures = app.conf.get("result_failure_expires")  # Celery 5.7 added this setting
        self._failure_expires = self.expires if of_failures is None else self.prepare_expires(of_failures)

    def as_uri(self, include_password: bool = False) -> str:  # noqa: FBT001, FBT002  (Celery's signature)
        """Return the URL for people. Celery's own method cannot parse several addresses."""
        if include_password:
            return str(self.url)
        return split_url(str(self.url))._replace(login="", query="").to_url()

    def __reduce__(self, args: tuple[object, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def exception_to_python(self, exc: Any) -> Any:
        """Return the exception of a stored failure, also if its class has moved since an earlier release stored it."""
        if isinstance(exc, dict) and isinstance(module := exc.get("exc_module"), str):
            exc = exc | {"exc_module": current_path(module)}
        return super().exception_to_python(exc)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self.mget([key])[0]

    def mget(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of some keys."""
        return self._read(keys, self._timeout_s())

    def set(self, key: bytes, value: str | bytes) -> None:
        """Store a value until `result_expires`."""
        name = self._name(key)
        self._request(lambda db: db.put(name, value, ttl=self.expires or None), self._timeout_s())

    def delete(self, key: bytes) -> None:
        """Remove a key."""
        name = self._name(key)
        self._request(lambda db: db.delete(name), self._timeout_s())

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_options: Any
    ) -> Any:
        """Keep a success, as Celery does. The version also stops an earlier attempt that arrives late."""
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        value = self.encode({**meta, "task_id": str(task_id)})
        name = self._name(self.get_key_for_task(task_id))
        ttl = self._failure_expires if state == states.FAILURE else self.expires

        async def store(db: Database) -> None:
            while True:
                stored = await db.get_versioned(name)
                if stored.value is not None and self.decode(stored.value)["status"] == states.SUCCESS:
                    return
                try:
                    await db.put(name, value, if_version=stored.version, ttl=ttl or None)
                except Conflict:
                    continue
                return

        self._request(store, self._timeout_s() if request is None else math.inf)
        return result

    def wait_for_pending(
        self, result: Any, *, callback: Any = None, propagate: bool = True, no_ack: bool = True, **options: Any
    ) -> Any:
        """Wait until a task is ready, and return its value or raise its error."""
        del no_ack
        self._ensure_not_eager()
        for _, meta in self.get_many([result.id], **options):
            result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = None,
        *,
        on_message: Callable[[_Meta], None] | None = None,
        on_interval: Callable[[], None] | None = None,
        max_iterations: int | None = None,
        **_options: Any,
    ) -> Iterator[tuple[str, _Meta]]:
        """Yield each task when it is ready. Only `timeout` ends the wait during an outage."""
        began_at = time.monotonic()
        deadline = math.inf if timeout is None else began_at + timeout
        # The value that each of the remaining tasks had in the last round.
        waiting: dict[str, bytes | None] = dict.fromkeys(task_ids)
        round_count = 0
        while True:
            for task_id, meta in self._poll(waiting, deadline, is_thorough=round_count == 0):
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in states.READY_STATES:
                    yield task_id, meta
            round_count += 1
            if not waiting or round_count == max_iterations:
                return
            if on_interval is not None:
                on_interval()
            now = time.monotonic()
            if now >= deadline:
                raise exceptions.TimeoutError("The operation timed out.")
            pause_s = max(_POLL_S_MIN, (now - began_at) * _POLL_SHARE)
            time.sleep(min(pause_s, interval or _POLL_S_MAX, deadline - now))

    def _poll(
        self, waiting: dict[str, bytes | None], deadline: float, *, is_thorough: bool
    ) -> Iterator[tuple[str, _Meta]]:
        """Yield the new states of some tasks, and remove the ready ones from `waiting`.

        Reading all tasks in each round would take quadratic time. So a round ends at a page that mostly still waits,
        unless it is thorough, and the next round begins with the other pages.
        """
        unread_count = len(waiting)
        while unread_count:
            page = list(itertools.islice(waiting, min(_PAGE_COUNT, unread_count)))
            unread_count -= len(page)
            try:
                values = self._read([self.get_key_for_task(task) for task in page], deadline - time.monotonic())
            except OUTAGES as cause:
                raise exceptions.TimeoutError(f"The operation timed out: {cause}") from cause
            for task_id, value in zip(page, values, strict=True):
                earlier = waiting.pop(task_id)
                meta = None if value in (None, earlier) else self.decode_result(value)
                if meta is None or meta["status"] not in states.READY_STATES:
                    waiting[task_id] = value or earlier
                if meta is not None:
                    yield task_id, meta
            if not is_thorough and 2 * sum(task_id in waiting for task_id in page) > len(page):
                return

    def apply_chord(self, header_result_args: tuple[str, Any], body: Any, **_options: Any) -> None:
        """Prepare the count of a chord, before its parts are published."""
        del body
        group_id, results = header_result_args
        self._request(self._count_of(group_id).begin, self._timeout_s())
        # The callback gets a nested list for a nested group. A generator must not be read yet, and has no such groups.
        if not isinstance(results, _regen) and any(isinstance(result, GroupResult) for result in results):
            name = self._name(self.get_key_for_group(group_id))
            header = self.encode({"result": self.app.GroupResult(group_id, results).as_tuple()})
            self._request(lambda db: db.put(name, header, ttl=self._chord_ttl_s), self._timeout_s())

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Store the number of parts. Celery calls this before it publishes the last one."""
        count = self._count_of(group_id)
        self._request(lambda db: count.set_size(db, chord_size), self._timeout_s())

    def add_to_chord(self, group_id: str, result: Any) -> None:
        """Make a chord wait for one more task."""
        count = self._count_of(group_id)
        self._request(lambda db: count.add_part(db, str(result.id)), self._timeout_s())

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_options: Any) -> None:
        """Count a part of a chord, and call the callback after the last one."""
        if not (request.group and request.id):
            return
        count = self._count_of(request.group)
        part = self.encode([request.group_index, state, self.encode_result(result, state)])
        is_success = state == states.SUCCESS
        name = self._request(lambda db: count.name_part(db, str(request.id), request.group_index), math.inf)
        try:
            parts = self._request(lambda db: count.end_part(db, name, part, is_success=is_success), math.inf)
        except TooLarge as error:  # the part must still count, or the chord would never end
            failure = self.encode([request.group_index, states.FAILURE, self.encode_result(error, states.FAILURE)])
            parts = self._request(lambda db: count.end_part(db, name, failure, is_success=False), math.inf)
        if parts is None:
            return
        callback = maybe_signature(request.chord, app=self.app)
        try:
            callback.delay(self._results_of_header(request.group, parts))
        except Exception as error:
            log.exception("the chord %s has failed", request.group)
            is_described = isinstance(error, exceptions.ChordError)
            self.chord_error_from_stack(
                callback, error if is_described else exceptions.ChordError(f"Callback error: {error!r}")
            )
        self._request(lambda db: count.finish(db, name), math.inf)

    def _results_of_header(self, group_id: str, parts: dict[str, bytes]) -> list[Any]:
        """Return the argument of the callback. Raise ChordError if a part has failed."""
        places = []
        values = {}
        for task_id, part in parts.items():
            index, state, value = self.decode(part)
            places.append((math.inf if index is None else index, task_id))
            values[task_id] = self.exception_to_python(value) if state in states.EXCEPTION_STATES else value
            if state in states.PROPAGATE_STATES:
                raise exceptions.ChordError(f"Dependency {task_id} raised {values[task_id]!r}") from values[task_id]

        def value_of(result: Any) -> Any:
            if isinstance(result, ResultSet):
                return [value_of(member) for member in result.results]
            if str(result.id) in values:
                return values[str(result.id)]
            return result.get(timeout=self.app.conf.result_chord_join_timeout, disable_sync_subtasks=False)

        nested = self.restore_group(group_id, cache=False)
        if nested is None:
            return [values[task_id] for _, task_id in sorted(places)]
        return [value_of(member) for member in nested.results]

    @property
    def _chord_ttl_s(self) -> float | None:
        """Celery 5.7 added the setting for chords."""
        return getattr(self, "chord_expires", self.expires) or None

    def _count_of(self, group_id: str) -> ChordCount:
        header_key = self._name(self.get_key_for_group(group_id))
        key = self._name(self.get_key_for_chord(group_id), spare_bytes=SUFFIX_BYTES_MAX)
        return ChordCount(key, self._chord_ttl_s, header_key=header_key)

    def _name(self, key: bytes, *, spare_bytes: int = 0) -> bytes:
        return fitting_key(self._broker.key("results:"), key, spare_bytes=spare_bytes)

    def _timeout_s(self) -> float:
        """A task waits for the cluster, as it does when it publishes. A web request must not wait forever."""
        return self._outage_timeout_s if get_current_worker_task() is None else math.inf

    def _read(self, keys: Sequence[bytes], timeout_s: float) -> list[bytes | None]:
        names = [self._name(key) for key in keys]

        async def read(db: Database) -> list[bytes | None]:
            values: list[bytes | None] = []
            for start in range(0, len(names), _PAGE_COUNT):
                values += await db.get_many(names[start : start + _PAGE_COUNT])
            return values

        return self._request(read, timeout_s)

    def _request(self, work: Callable[[Database], Awaitable[T]], timeout_s: float) -> T:
        """Repeat some work during an outage. After the timeout, raise the last error."""
        deadline = time.monotonic() + timeout_s
        has_warned = False
        while True:
            try:
                attempt_s = max(deadline - time.monotonic(), _ATTEMPT_S_MIN)
                return self._broker.run(_within(attempt_s, work(self._broker.db._inner)))
            except OUTAGES as error:
                if time.monotonic() + RETRY_S >= deadline:
                    raise
                if not has_warned:
                    log.warning("the result backend waits for the cluster: %s", error)
                has_warned = True
                time.sleep(RETRY_S)


async def _within(timeout_s: float, work: Awaitable[T]) -> T:
    try:
        return await asyncio.wait_for(work, None if math.isinf(timeout_s) else timeout_s)
    except TimeoutError as cause:
        raise TimedOut("the cluster has not answered in time; the request may still happen") from cause


def _broker_of(app: Any, url: str) -> Broker:
    if url != SCHEME:
        return broker_at(url)
    broker_url = app.conf.broker_write_url
    if not (isinstance(broker_url, str) and broker_url.startswith(SCHEME)):
        raise UsageError(f"the broker is not Quorate, so the URL needs a cluster and a name: {SCHEME}host:6380/shop")
    return broker_at(broker_url)
