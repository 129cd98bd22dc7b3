"""Joins the main process of `celery worker`: checks its settings, and learns how each task ends."""

import asyncio
import contextlib
import functools
import logging
import secrets
import threading
from collections.abc import Callable
from typing import Any, Final

import celery
from billiard.einfo import ExceptionWithTraceback
from celery import bootsteps, signals
from celery.app import trace
from celery.concurrency import prefork, solo
from celery.exceptions import Ignore, ImproperlyConfigured, Retry, WorkerLostError

from quorate.celery import start_requests
from quorate.celery.bridge import Reception, reception_of
from quorate.celery.deliveries import Ending
from quorate.celery.executions import Assignment
from quorate.celery.options import TransportOptions
from quorate.celery.renewer import Renewer
from quorate.celery.screening import TaskRules
from quorate.celery.survivors import find_survivors
from quorate.celery.tasks import NotStarted, TracerCall, prepare_task
from quorate.client import Database, WrongSettings
from quorate.services import OUTAGES, handler_calls, tickets

log = logging.getLogger("quorate.celery")

_CHECK_S_MAX: Final = 3.0
# The transport depends on details of Celery, so each minor version is tested.
_TESTED_VERSIONS: Final = ((5, 4), (5, 7))


class WorkerStep(bootsteps.StartStopStep):  # type: ignore[misc]
    """Celery creates it before the pool starts, and before it builds the tracers."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        app = consumer.app
        transport = consumer.conninfo.transport
        self._consumer = consumer
        self._broker = transport.broker
        self._options: TransportOptions = transport.options
        # While its task runs, a solo worker takes nothing from Redis. Our thread would, and leave other workers idle.
        self._keeps_places = bool(app.conf.get("worker_disable_prefetch")) or isinstance(consumer.pool, solo.TaskPool)
        self._main_thread_id = threading.get_ident()
        _ = self._broker.frameworks  # which declares the databases of Django
        _check_app(app, self._broker)
        self._broker.run(_check_url(self._broker.db._inner))
        for task in app.tasks.values():
            prepare_task(task)
        self._renewer: Renewer | None = None
        self._requests_number = secrets.randbits(64)
        start_requests.by_worker[self._requests_number] = start_requests.StartRequests()
        # Celery sends no signal to the main process when a task has ended, and a task's own `Request` class would
        # replace ours. The strategies look this method up when they are started.
        vars(consumer.pool)["apply_async"] = functools.partial(self._apply_async, consumer.pool.apply_async)

    def start(self, consumer: Any) -> None:
        """Describe the pool to the channel. Celery implements `worker_disable_prefetch` only for that of Redis."""
        self._main_thread_id = threading.get_ident()
        size = getattr(consumer.controller, "max_concurrency", None) or consumer.pool.limit
        warn_if_untested(celery.VERSION[:2])  # only now the worker has its log
        options = self._options
        if self._renewer is None and not isinstance(consumer.pool, prefork.TaskPool):
            url = self._broker.client_url
            self._renewer = Renewer(url, lease_s=options.lease_s, silence_s_max=options.blocked_s_max)
        rules = TaskRules(
            self._broker.revocations, self._is_known, options.unknown_wait_s, size, options.is_shared, find_survivors()
        )
        keep_seat = None if self._renewer is None else self._renewer.keep
        requests = start_requests.by_worker[self._requests_number]
        consumer.task_consumer.channel.serve_pool(rules, keep_seat, requests, prefetches=not self._keeps_places)

    def shutdown(self, consumer: Any) -> None:
        """Celery calls this after the end of the pool. A test may start many workers in one process."""
        del consumer
        for part in (self._renewer, start_requests.by_worker.pop(self._requests_number, None)):
            if part is not None:
                self._broker.db._loop.call_soon(part.close)
        self._renewer = None

    def _is_known(self, task_name: str) -> bool:
        """Look a task up as Celery does. An application may have given its table a default."""
        try:
            self._consumer.strategies[task_name]
        except KeyError:
            return False
        return True

    def _apply_async(self, apply: Callable[..., Any], target: Any, args: Any = None, *rest: Any, **options: Any) -> Any:
        reception = None
        if target in (trace.fast_trace_task, trace.trace_task_ret):
            reception = reception_of(args[2].get("properties"))
        if reception is None:
            return apply(target, args, *rest, **options)
        task = self._consumer.app.tasks[args[0]]
        is_late = bool(task.acks_late)
        reception.keeps_place = self._keeps_places
        reception.submit(is_at_most_once=not is_late)
        report = _EndingReport(reception, is_exactly_once=handler_calls.is_declared(task.run))
        before = {
            "accept_callback": None,
            "callback": report.on_result,
            "error_callback": report.on_error,
            "timeout_callback": report.on_timeout,
        }
        for name, first in before.items():
            options[name] = functools.partial(self._call_back, reception, first, options[name])
        delivery = reception.delivery
        permit = None if is_late else delivery.permit
        assignment = self._assignment_of(reception, is_late=is_late)
        call = TracerCall(
            target=target,
            url=self._broker.url,
            key_prefix=self._broker.key_prefix,
            own_name=task.name,
            assignment=assignment,
            is_current=delivery.is_current,
            permit=permit,
            requests_number=self._requests_number,
            lease_s=self._options.lease_s,
        )
        return apply(call, args, *rest, **options)

    def _assignment_of(self, reception: Reception, *, is_late: bool) -> Assignment:
        delivery = reception.delivery
        queue = self._broker.queue(delivery.queue).name
        restored_at = delivery.tenure.restored_at
        assignment = Assignment(
            delivery.message.key, queue, delivery.job_id, delivery.is_first, is_late, restored_at=restored_at
        )
        if delivery.ticket is None or (source := delivery.ticket.duty.ticket_source) is None:
            return assignment
        index = tickets.registry.sources.index(source)
        return assignment._replace(source_index=index, schema=delivery.ticket.duty.ticket_schema)

    def _call_back(
        self, reception: Reception, first: Callable[..., None] | None, callback: Any, *args: Any, **options: Any
    ) -> Any:
        if first is not None:
            first(*args, **options)
        try:
            return callback(*args, **options)
        except Exception:
            # Celery raises the MemoryError of a task again before it answers. The message would then keep its place
            # forever, or return and stop the next worker too.
            reception.answer_as_ended()
            raise
        finally:
            # Celery leaves the acknowledgement to its main loop, and some versions do not wake that loop for it.
            connection = self._consumer.connection
            if not reception.is_answered and threading.get_ident() != self._main_thread_id and connection is not None:
                connection.transport.inbox.interrupt()


class _EndingReport:
    """Reads the arguments of the pool's callbacks."""

    def __init__(self, reception: Reception, *, is_exactly_once: bool) -> None:
        self._reception = reception
        self._is_exactly_once = is_exactly_once

    def on_result(self, result: Any, **_options: object) -> None:
        if not isinstance(result, tuple):  # a pool without processes reports SystemExit in this way
            self.on_error(result)
        elif result[0]:
            self.on_error(result[1])
        else:
            self._reception.end(Ending.DONE)

    def on_error(self, info: Any, *_args: object, **_options: object) -> None:
        error = info.exception
        if isinstance(error, ExceptionWithTraceback):
            error = error.exc
        ending = Ending.DEAD_LETTER
        if isinstance(error, Retry | Ignore):
            ending = Ending.DONE
        elif isinstance(error, NotStarted):
            ending = Ending.REQUEUED
        elif isinstance(error, WorkerLostError) and self._is_exactly_once:
            ending = Ending.REQUEUED  # also if its result is stored, because its chord may not have counted it
        self._reception.end(ending, "" if ending == Ending.DONE else f"{type(error).__name__}: {error}")

    def on_timeout(self, soft: bool, timeout: float) -> None:  # noqa: FBT001  (the pool passes them by name or place)
        if not soft:
            self._reception.end(Ending.DEAD_LETTER, f"TimeLimitExceeded: it has run for more than {timeout} s")


@functools.cache
def warn_if_untested(version: tuple[int, int]) -> None:
    """Log once that the transport has not been tested with a minor version of Celery."""
    oldest, newest = _TESTED_VERSIONS
    if not oldest <= version <= newest:
        log.warning(
            "Quorate's transport is tested with Celery %d.%d to %d.%d, but this is %d.%d; it depends on details of "
            "Celery's worker, so upgrade Quorate or test your tasks with this version",
            *oldest,
            *newest,
            *version,
        )


def _check_app(app: Any, broker: object) -> None:
    """Raise ImproperlyConfigured for what would otherwise lose a guarantee."""
    if app.conf.task_protocol != 2:
        raise ImproperlyConfigured(f"Quorate needs task_protocol 2, got {app.conf.task_protocol!r}")
    with app.connection_for_write() as connection:
        if getattr(connection.transport, "broker", None) is not broker:
            raise ImproperlyConfigured("with Quorate, broker_write_url must be the same as broker_read_url")
    for task in app.tasks.values():
        if handler_calls.is_declared(task.run) and handler_calls.declared_source(task.run) is None:
            raise ImproperlyConfigured(
                f"the task {task.name} has exactly_once, which needs tickets in a real PostgreSQL; with Django, add "
                '"quorate.django" to INSTALLED_APPS, and with SQLAlchemy, call quorate.celery.use_sqlalchemy'
            )


async def _check_url(db: Database) -> None:
    """Refuse settings that no node accepts. Celery would take them for an outage, and reconnect without a pause."""
    with contextlib.suppress(TimeoutError, *OUTAGES):  # a worker may start before its cluster
        try:
            async with asyncio.timeout(_CHECK_S_MAX):
                await db.executor.admin([b"STATUS"])
        except WrongSettings as cause:
            raise ImproperlyConfigured(f"the broker URL cannot work: {cause}") from None


def _add_step(sender: Any, **_signal: object) -> None:
    if sender.app.connection_for_read().transport.driver_name == "quorate":
        sender.app.steps["consumer"].add(WorkerStep)


def _end_revoked(request: Any, **_signal: object) -> None:
    """Handle a task that was terminated. Some pools call none of its callbacks."""
    if (reception := reception_of(getattr(request, "properties", None))) is not None:
        reception.end(Ending.DONE)


def connect_signals() -> None:
    """Prepare for a worker. It loads its transport before it sends `worker_init`."""
    signals.worker_init.connect(_add_step)
    signals.task_revoked.connect(_end_revoked)
