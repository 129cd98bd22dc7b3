"""Turns the messages of Celery into deliveries, whether the tests run tasks eagerly or have no broker at all.

Celery itself makes each message, and runs it with the tracer of its workers. So retries, chains, groups, chords and
signals behave as in production. Only the broker and the store of results are replaced. An app with Quorate's transport
keeps the rules of that transport; see `celery_tickets.py`.
"""

import contextlib
import datetime as dt
import functools
import importlib
import pkgutil
import time
from collections.abc import Callable
from typing import Any, TypeAlias

from quorate.races.deliveries import Delivery
from quorate.races.orders import Access
from quorate.races.patching import intercept, when_imported
from quorate.races.points import Point, Points

Message: TypeAlias = tuple[str, str, bytes]
"""The content type, the encoding and the body."""
RunContext: TypeAlias = Callable[[dict[str, Any]], contextlib.AbstractContextManager[Any]]
"""Returns what surrounds the tracer, given its request."""


class _Results:
    """The client of Celery's cache backend."""

    def __init__(self, points: Points) -> None:
        self._points = points
        self._values: dict[object, Any] = {}

    def get(self, key: object) -> Any:
        return self.get_multi([key]).get(key)

    def get_multi(self, keys: list[object]) -> dict[object, Any]:
        point = Point("call", "reads the result of a task", Access({f"task {key}" for key in keys}))
        return self._points.visit(point, lambda: {key: self._values[key] for key in keys if key in self._values})

    def set(self, key: object, value: object, *_: object) -> None:
        self._change(key, lambda _: value)

    def delete(self, key: object) -> None:
        self._change(key, lambda _: None)

    def incr(self, key: object, step: int = 1) -> Any:
        return self._change(key, lambda count: int(count) + step)

    def touch(self, *_: object) -> None:
        """Results do not expire within a run."""

    def _change(self, key: object, change: Callable[[Any], object]) -> Any:
        def run() -> Any:
            self._values[key] = change(self._values.get(key))
            return self._values[key]

        return self._points.visit(Point("call", "stores the result of a task", Access(writes={f"task {key}"})), run)


def _new_backend(app: Any) -> Any:
    """Return a store of results that fails no task for a value that the configured one would not encode."""
    kind = pkgutil.resolve_name("celery.backends.cache:CacheBackend")
    configured = app.conf.result_backend
    if not configured:
        return kind(app, backend="memory", serializer="pickle", accept=["pickle"])

    class WithArgumentTexts(kind):  # type: ignore[misc, valid-type]
        def encode(self, data: dict[str, Any]) -> Any:
            return super().encode(data | {name: repr(data[name]) for name in ("args", "kwargs") if name in data})

    if str(configured).startswith(("django-db", "django_celery_results.backends.database")):
        return WithArgumentTexts(app, backend="memory")
    return kind(app, backend="memory")


class CeleryTasks:
    """See the module. Creating it installs the hooks."""

    def __init__(self, points: Points, deliver: Callable[[Delivery], None], _module: object) -> None:
        self._points = points
        self._deliver = deliver
        self._results = _Results(points)
        self._kombu = importlib.import_module("kombu")
        self._trace = importlib.import_module("celery.app.trace")
        self._backends: dict[object, object] = {}
        self._brokers: dict[object, Any] = {}
        state = importlib.import_module("celery._state")
        if state._tls.current_app is not None:  # only the thread of the test knows it
            state.set_default_app(state._tls.current_app)
        app = pkgutil.resolve_name("celery.app.base:Celery")
        app.backend = property(self._backend_of)
        intercept(app, "producer_or_acquire", self._producer)
        pkgutil.resolve_name("celery.app.utils:Settings").task_always_eager = False
        refusal = points.escaping("sends a message to a broker that is not a task; replace that call with a mock")
        points.wrap(self._kombu.Producer, "publish", refusal)
        when_imported("quorate.django.tickets.on_commit", lambda module: intercept(module, "_url_of", self._url_of))
        # A proof has one queue, and no sweep that could route a fallback later.
        when_imported(
            "quorate.django.tickets.unrouted", lambda module: intercept(module, "needs_application", lambda *_: False)
        )

    def _url_of(self, _real: object, app: Any) -> str:
        """Give `delay_on_commit` its ticket also if the settings of tests have replaced the broker."""
        broker = self._broker_of(app)
        return "" if broker is None else str(broker.url)

    def _backend_of(self, app: Any) -> object:
        if app not in self._backends:
            backend = _new_backend(app)
            backend.client = self._results
            self._backends[app] = backend
        return self._backends[app]

    def _producer(self, _real: object, app: Any, *_: object, **__: object) -> Any:
        producer = self._kombu.Producer(self._kombu.Connection("memory://"), auto_declare=False)
        producer.publish = functools.partial(self._publish, app)
        return contextlib.nullcontext(producer)

    def _publish(self, app: Any, body: Any, headers: dict[str, Any], serializer: str, **options: Any) -> None:
        if "type" in body:  # an event for monitors
            return
        if "task" not in headers:
            raise self._points.escape("sends a task with protocol 1 of Celery; set task_protocol to 2")
        if headers["task"] not in app.tasks:
            app.loader.import_default_modules()
        if (task := app.tasks.get(headers["task"])) is None:
            raise self._points.escape(f"sends the task {headers['task']}, which its app lacks; import or mock it")
        message = self._kombu.serialization.dumps(body, serializer)
        route = {name: options.get(name) for name in ("exchange", "routing_key", "priority")}
        request = {**headers, "delivery_info": route, "reply_to": options.get("reply_to"), "hostname": "proof"}
        if (broker := self._broker_of(app)) is not None:
            broker.publish_task(task, message, request)
        else:
            delivery = self._delivery_of(task, message, request, contextlib.nullcontext)
            delivery.arguments = body[:2]
            self._points.visit(Point("call", f"enqueues {task.name}", verb="enqueue"), lambda: self._deliver(delivery))

    def _broker_of(self, app: Any) -> Any:
        """Return the stand-in for Quorate's transport; None if the app has another one."""
        if app not in self._brokers:
            self._brokers[app] = None
            names = (app.conf.broker_transport, app.conf.broker_write_url)
            if any(str(name).startswith(("quorate.celery", "quorate://")) for name in names):
                from quorate.races.celery_tickets import ProofBroker

                self._brokers[app] = ProofBroker(app, self._points, self._deliver, self._delivery_of)
        return self._brokers[app]

    def _delivery_of(self, task: Any, message: Message, request: dict[str, Any], context: RunContext) -> Delivery:
        delivery = Delivery(task.name, functools.partial(self._run, task, message, request, context))
        delivery.survives_crash = bool(task.acks_late)
        if request["eta"]:
            delivery.delay_s = max(0, dt.datetime.fromisoformat(request["eta"]).timestamp() - time.time())
        if retry_count := request["retries"]:
            delivery.is_retry = True
            delivery.is_patient = retry_count > 1 or retry_count == task.max_retries
        return delivery

    def _run(self, task: Any, message: Message, request: dict[str, Any], context: RunContext) -> None:
        kind, encoding, data = message
        args, kwargs, canvas = self._kombu.serialization.loads(data, kind, encoding, accept=[kind])
        task.app.set_current()
        tracer = self._trace.build_tracer(task.name, task, app=task.app, hostname=request["hostname"])
        with context(request | canvas):
            ending = tracer(request["id"], args, kwargs, request | canvas).info
        if ending is not None and ending.state == "REJECTED" and ending.retval.requeue:
            again = functools.partial(self._run, task, message, request, context)
            self._deliver(Delivery(task.name, again, is_retry=True, is_patient=True))
        elif ending is not None and ending.state in ("FAILURE", "REJECTED"):
            raise ending.retval
