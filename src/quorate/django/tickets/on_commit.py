"""Gives tickets to Celery's `delay_on_commit` and `apply_async_on_commit`; see `hooks.py`. This imports Celery."""

import functools
from collections.abc import Callable
from typing import Any, Final

from celery.contrib.django.task import DjangoTask
from celery.exceptions import SoftTimeLimitExceeded
from django.db import DEFAULT_DB_ALIAS, connections

from quorate.django.locations import is_url, locate_service
from quorate.django.tickets.chords import guard_chords
from quorate.django.tickets.hooks import PreparedCalls, PublishingHook
from quorate.django.tickets.outbox import DjangoOutbox, is_busy
from quorate.django.tickets.source import declare_broker
from quorate.django.tickets.tasks import never_commits, outbox_for
from quorate.django.tickets.transactions import choose_transaction, transactions_of_coroutine
from quorate.django.tickets.watchers import watcher_of
from quorate.services import tickets

# With these options, a message may go to another broker than that of its app.
_OTHER_BROKER: Final = ("connection", "producer")


@functools.cache
def replace_methods() -> None:
    """Replace the two methods for all apps. With another broker, they do what Celery's own do."""
    DjangoTask.delay_on_commit = _delay_on_commit
    DjangoTask.apply_async_on_commit = _apply_async_on_commit
    guard_chords()


def _delay_on_commit(self: Any, *args: object, **kwargs: object) -> None:
    """Call `delay` for the commit of the open transaction, with a ticket in it."""
    _on_commit(self.app, functools.partial(self.delay, *args, **kwargs), may_have_ticket=True)


def _apply_async_on_commit(self: Any, *args: object, **kwargs: object) -> None:
    """Call `apply_async` for the commit of the open transaction, with a ticket in it."""
    may_have_ticket = not any(kwargs.get(name) for name in _OTHER_BROKER)
    _on_commit(self.app, functools.partial(self.apply_async, *args, **kwargs), may_have_ticket=may_have_ticket)


def _on_commit(app: Any, publish: Callable[[], object], *, may_have_ticket: bool) -> None:
    wrapper = connections[DEFAULT_DB_ALIAS]
    if not (may_have_ticket and _url_of(app)) or never_commits(wrapper):
        wrapper.on_commit(publish)
        return
    hook = PublishingHook(publish, functools.partial(_prepare, app, publish))
    if wrapper.in_atomic_block:
        watcher_of(wrapper)
        # So that the error names this line, and not the commit.
        if _is_required(app) is not False and not is_busy(wrapper):
            _find_outbox(app)
        wrapper.on_commit(hook)
        return
    for other, tick in transactions_of_coroutine().items():
        register = functools.partial(other.on_commit, hook)
        if other.alias == DEFAULT_DB_ALIAS and watcher_of(other).postpone(register, tick):
            return
    wrapper.on_commit(publish)


def _url_of(app: Any) -> str:
    """Return the URL of the broker; empty if the tasks of an app do not go to Quorate."""
    url = app.conf.broker_write_url
    return str(url) if is_url(url) and not app.conf.task_always_eager else ""


def _is_required(app: Any) -> bool | None:
    is_required: bool | None = (app.conf.broker_transport_options or {}).get("require_tickets")
    return is_required


def _find_outbox(app: Any) -> DjangoOutbox | None:
    url = _url_of(app)
    declare_broker(url)
    return outbox_for(locate_service(url), connections[DEFAULT_DB_ALIAS], is_required=_is_required(app))


def _prepare(app: Any, publish: Callable[[], object]) -> PreparedCalls | None:
    """Make the call as late as possible, so that it sees its arguments and its context as after the commit."""
    if not _url_of(app):
        return None
    if choose_transaction(locate_service(_url_of(app)), None).others:
        return None  # the hook will run inside the transaction of another database, and its task follows that one
    if (outbox := _find_outbox(app)) is None:
        return None
    collected: list[tickets.NewTicket] = []
    error = None
    token = tickets.collected_tickets.set(collected)
    try:
        publish()
    except Exception as raised:
        if _is_required(app) or isinstance(raised, SoftTimeLimitExceeded):
            raise
        error = raised
    finally:
        tickets.collected_tickets.reset(token)
    held = [ticket._replace(is_held=True) for ticket in collected]
    for ticket in held:
        outbox.add(ticket)
    return PreparedCalls(tickets.TicketHold(outbox.source, held), error)
