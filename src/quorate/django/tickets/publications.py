"""The one rule by which a task follows a transaction of Django, for Celery's tasks and for Django's own.

the connection                                       the task
is another thread's, or in the middle of a COPY      waits until the connection is free, at the latest for the commit
can have tickets                                     gets one
cannot, and is in a block                            is refused; or sent after the commit, if that is declared
cannot, and is not in a block                        is sent now
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass, field

from quorate.django import internals
from quorate.django.locations import Location
from quorate.django.tickets.blocks import is_in_transaction
from quorate.django.tickets.hooks import UncountedHook
from quorate.django.tickets.outbox import DjangoOutbox, is_busy
from quorate.django.tickets.tasks import never_commits, outbox_for
from quorate.django.tickets.transactions import TransactionChoice
from quorate.django.tickets.watchers import watcher_of
from quorate.services import tickets


def _never() -> bool:
    return False


@dataclass(slots=True)
class PublicationState:
    """The part of a publication that may be kept after it, because it refers to no payload."""

    # Whether the task was sent or withdrawn.
    is_over: bool = False
    is_open: Callable[[], bool] = _never

    def is_pending(self) -> bool:
        """Return whether an open transaction holds the task."""
        return not self.is_over and self.is_open()


@dataclass(kw_only=True)
class Publication:
    """One task on its way."""

    location: Location
    choice: TransactionChoice
    ticket: tickets.NewTicket
    # Gives the task to the cluster without its ticket.
    send: Callable[[], object]
    # The setting that requires a ticket; see `outbox_for`.
    is_required: bool | None
    # Of a task of Django, whose transaction can look it up and cancel it. Empty for one of Celery.
    result_id: str = ""

    _outbox: DjangoOutbox | None = field(default=None, init=False)
    state: PublicationState = field(default_factory=PublicationState, init=False)

    def start(self) -> None:
        """Apply the rule of this module."""
        if not self._maybe_postpone():
            self._join()
        self.choice.on_rollback_of_others(self.withdraw)

    def withdraw(self) -> None:
        """Keep the task from being published, if its transaction is still open."""
        self.state.is_over = True
        if self._outbox is not None:
            self._outbox.withdraw(self.ticket.id)

    def _maybe_postpone(self) -> bool:
        wrapper = self.choice.wrapper
        tick = self.choice.ticks.get(wrapper)
        if tick is None and not is_in_transaction(wrapper):
            return False
        watcher = watcher_of(wrapper)
        if tick is None:
            if not is_busy(wrapper):
                watcher.catch_up()
                return False
            watcher.note_open_transaction()
            tick = watcher.tick
        self.state.is_open = functools.partial(watcher.is_open_at, tick)
        if not watcher.postpone(self._join, tick):  # a coroutine has outlasted the transaction of its caller
            self._send_once()
        return True

    def _join(self) -> None:
        wrapper = self.choice.wrapper
        if self.state.is_over:
            return
        if (outbox := outbox_for(self.location, wrapper, is_required=self.is_required)) is not None:
            self._add_to(outbox)
        elif wrapper.in_atomic_block:  # no commit can include both
            self._send_after_commit()
            block = internals.outermost_block(wrapper)
            self.state.is_open = lambda: internals.outermost_block(wrapper) is block
        else:
            self._send_once()

    def _add_to(self, outbox: DjangoOutbox) -> None:
        self._outbox = outbox
        self.state.is_open = functools.partial(outbox.has_added, self.ticket.id)
        outbox.add(self.ticket)
        if self.result_id and outbox.has_added(self.ticket.id):  # otherwise it has committed
            outbox.task_tickets.setdefault(self.result_id, []).append(self.ticket.id)
        if never_commits(self.choice.wrapper):  # for `captureOnCommitCallbacks`
            self._send_after_commit()

    def _send_after_commit(self) -> None:
        """Tests that count hooks expect one for a task of Django, and none for `delay`, which has none on Redis."""
        self.choice.wrapper.on_commit(self._send_once if self.result_id else UncountedHook(self._send_once))

    def _send_once(self) -> None:
        if not self.state.is_over:
            self.state.is_over = True
            self.send()
