"""Gives a fallback to the commit hooks that publish a task of Celery; see `hooks.py`. This imports Celery.

The message of the fallback is made by Celery's own `apply_async`, without its signals. A class that overrides the way
to the broker gets no fallback: its code must not run before the commit, and the message could be wrong without it.
For a router or a serializer of the application, see `unrouted.py`.
"""

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final

from celery import Celery, Task, signals
from celery._state import _get_active_apps
from celery.canvas import Signature
from celery.contrib.django.task import DjangoTask
from celery.exceptions import SoftTimeLimitExceeded
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from quorate.django.locations import Location, is_url, locate_service
from quorate.django.tickets import hooks, unrouted
from quorate.django.tickets.callbacks import MethodCall, is_plain
from quorate.django.tickets.chords import guard_chords
from quorate.django.tickets.fallbacks import hold_tickets
from quorate.django.tickets.outbox import is_busy
from quorate.django.tickets.source import declare_broker, routers
from quorate.django.tickets.tasks import never_commits, outbox_for
from quorate.django.tickets.transactions import transactions_of_coroutine
from quorate.django.tickets.watchers import watcher_of
from quorate.kernel.errors import UsageError
from quorate.services import tickets

# With these options, a message may go to another broker than that of its app.
_OTHER_BROKER: Final = ("connection", "producer")


@functools.cache
def replace_methods() -> None:
    """Replace the two methods for all apps. With another broker, they do what Celery's own do."""
    DjangoTask.delay_on_commit = _delay_on_commit
    DjangoTask.apply_async_on_commit = _apply_async_on_commit
    hooks.recognizers.append(_recognize)
    routers.append(_route)
    for signal in (signals.before_task_publish, signals.after_task_publish, signals.task_sent):
        signal._live_receivers = functools.partial(_receivers_unless_fallback, signal._live_receivers)
    guard_chords()


def _receivers_unless_fallback(find: Callable[[object], list[object]], sender: object) -> list[object]:
    return find(sender) if tickets.collected_tickets.get() is None else []


def _delay_on_commit(self: Any, *args: object, **kwargs: object) -> None:
    """Call `delay` after the commit of the open transaction, also if the process dies."""
    _on_commit(self, MethodCall(self.delay, args, kwargs))


def _apply_async_on_commit(self: Any, *args: object, **kwargs: object) -> None:
    """Call `apply_async` after the commit of the open transaction, also if the process dies."""
    _on_commit(self, MethodCall(self.apply_async, args, kwargs))


def _on_commit(task: Any, call: MethodCall) -> None:
    wrapper = connections[DEFAULT_DB_ALIAS]
    publish = functools.partial(call.method, *call.args, **call.kwargs)
    if not _url_of(task.app) or never_commits(wrapper):
        transaction.on_commit(publish)
        return
    is_required = (task.app.conf.broker_transport_options or {}).get("require_tickets")
    hook = hooks.PublishingHook(publish, functools.partial(_prepare, call, is_required=is_required))
    if wrapper.in_atomic_block:
        watcher_of(wrapper)
        # So that the error names this line, and not the commit.
        if is_required and _task_of(call) is None:
            raise UsageError(
                f"require_tickets is set, but this call of {task.name} cannot have a ticket, because its class or its "
                "arguments have code of their own; call delay or apply_async inside the transaction"
            )
        if is_required is not False and not is_busy(wrapper):
            outbox_for(_location_of(task.app), wrapper, is_required=is_required)
        transaction.on_commit(hook)
        return
    for other, tick in transactions_of_coroutine().items():
        register = functools.partial(other.on_commit, hook)
        if other.alias == DEFAULT_DB_ALIAS and watcher_of(other).postpone(register, tick):
            return
    transaction.on_commit(publish)


def _url_of(app: Any) -> str:
    """Return the URL of the broker; empty if the tasks of an app do not go to Quorate."""
    url = app.conf.broker_write_url
    return str(url) if is_url(url) and not app.conf.task_always_eager else ""


def _location_of(app: Any) -> Location:
    url = _url_of(app)
    declare_broker(url)
    return locate_service(url)


def _is_celerys_own(owner: object, base: type, *names: str) -> bool:
    """Return whether neither a subclass nor a mock has replaced some methods."""
    methods = {name: getattr(owner, name) for name in names}
    return all(
        getattr(method, "__func__", None) == getattr(base, name)
        and method.__module__ == base.__module__  # a wrapper for tracing keeps that
        and not hasattr(method, "mock")
        for name, method in methods.items()
    )


def _task_of(call: MethodCall) -> Any:
    """Return the task that a call sends to Quorate with Celery's own code; None for any other call."""
    owner: Any = getattr(call.method, "__self__", None)
    if type(owner) is Signature:
        task = owner._type or owner.app.tasks.get(owner.task)
        options = owner.options | call.kwargs
        values = [owner, call.args, call.kwargs]
    else:
        task = owner
        options = call.kwargs
        values = [call.args, call.kwargs]
    if not issubclass(type(task), Task) or call.method not in (owner.delay, owner.apply_async):
        return None
    if any(options.get(name) is not None for name in _OTHER_BROKER) or not is_plain(values):
        return None
    is_own = _is_celerys_own(task, Task, "delay", "apply_async", "shadow_name")
    return task if is_own and _is_celerys_own(task.app, Celery, "send_task") and _url_of(task.app) else None


def _recognize(call: MethodCall) -> hooks.PrepareHold | None:
    return None if _task_of(call) is None else functools.partial(_prepare, call, is_required=False)


def _prepare(call: MethodCall, *, is_required: bool | None) -> tickets.TicketHold | None:
    if (task := _task_of(call)) is None:
        return None
    make = functools.partial(_fallback_of, task, call)
    return hold_tickets(_location_of(task.app), task.name, make, is_required=is_required)


def _fallback_of(task: Any, call: MethodCall) -> list[tickets.NewTicket]:
    owner: Any = call.method.__self__
    try:
        base = owner if type(owner) is Signature else Signature(task, app=task.app)
        signature = base.clone(call.args, call.kwargs) if call.method == owner.delay else _applied(base, call)
        if unrouted.needs_application(task, signature.options):
            return [unrouted.unrouted_ticket(task, signature)]
        return _tickets_of(signature)
    except SoftTimeLimitExceeded:
        raise
    except Exception:  # noqa: BLE001  (the real call raises it at its own place)
        return []


def _applied(base: Signature, call: MethodCall) -> Signature:
    """Return a signature with the arguments of a call of `apply_async`."""
    bound = inspect.signature(call.method).bind(*call.args, **call.kwargs).arguments
    options = bound.pop("options", {}) | bound
    return base.clone(options.pop("args", None), options.pop("kwargs", None), **options)


def _route(payload: bytes) -> list[tickets.NewTicket]:
    return _tickets_of(unrouted.read_call(payload, filter(_url_of, list(_get_active_apps()))))


def _tickets_of(signature: Signature) -> list[tickets.NewTicket]:
    collected: list[tickets.NewTicket] = []
    token = tickets.collected_tickets.set(collected)
    try:
        signature.apply_async(add_to_parent=False)
    finally:
        tickets.collected_tickets.reset(token)
    return collected
