"""Stands in for the cluster behind Quorate's transport for Celery.

The transport itself decides which transaction a task follows, derives the keys of retries and callbacks, and writes
the receipts of `exactly_once`. Tickets are real too, but a committed one becomes a delivery, and not a job.
"""

import base64
import contextlib
import functools
import pickle
from collections.abc import Callable
from typing import Any

from quorate.base.common.celery_messages import CeleryMessage
from quorate.celery import broker, executions, publishing, tasks, waits
from quorate.races.deliveries import Delivery
from quorate.races.orders import Access
from quorate.races.patching import intercept
from quorate.races.points import Point, Points
from quorate.races.real import ticket_offers
from quorate.services import tickets

_QUEUE = "proof"


class ProofBroker(broker.Broker):
    """The broker of one app."""

    def __init__(
        self, app: Any, points: Points, deliver: Callable[[Delivery], None], delivery_of: Callable[..., Delivery]
    ) -> None:
        real = app.connection_for_write(transport="quorate.celery:Transport")
        has_url = real.hostname.startswith("quorate://")  # the settings of tests may have replaced it
        super().__init__(real.transport.broker.url if has_url else "quorate://127.0.0.1/proof")
        self.engines = broker.broker_at(self.url).engines
        self._app = app
        self._points = points
        self._deliver = deliver
        self._delivery_of = delivery_of
        self._deliveries: dict[str, Delivery] = {}
        self._held_keys: set[str] = set()
        self._count = 0
        waits.guard_results()
        intercept(publishing, "_commit_alone", lambda *_: False)

    def publish_task(self, task: Any, message: object, request: dict[str, Any]) -> None:
        """Do what the channel does with the message of a task."""
        self._count += 1
        content = base64.b64encode(pickle.dumps((message, request))).decode()
        stored = CeleryMessage(task.name, request["id"], "", "", content)
        outgoing = broker.Outgoing(_QUEUE, stored, retry_count=request["retries"] or 0)
        publishing.publish_task(self, outgoing.with_key(request["id"], self._count))

    def send(self, outgoing: broker.Outgoing) -> None:
        """See `Broker`."""
        access = Access(writes={f"message {outgoing.message.key}"})
        point = Point("call", f"enqueues {outgoing.message.task}", access, verb="enqueue")
        self._points.visit(point, functools.partial(self._deliver_once, outgoing.message))

    def as_chord_body(self, outgoing: broker.Outgoing, *, is_repetition: bool) -> broker.Outgoing:
        """See `Broker`. A proof kills one process, so no two parts are repeated together."""
        del is_repetition
        return outgoing

    def ticket_of(self, outgoing: broker.Outgoing) -> tickets.NewTicket:
        """See `Broker`."""
        ticket_offers.diverted[outgoing.message.key] = functools.partial(self._deliver_once, outgoing.message)
        return tickets.NewTicket(tickets.PutCall(_QUEUE, 1), b"", id=outgoing.message.key)

    def _deliver_once(self, stored: CeleryMessage, *, is_held: bool = False, is_withdrawn: bool = False) -> None:
        if stored.key not in self._deliveries:
            delivery = self._deliveries[stored.key] = self._new_delivery(stored)
            if is_held:
                delivery.is_patient = True
                self._held_keys.add(stored.key)
            self._deliver(delivery)
        elif stored.key in self._held_keys and not is_held:
            self._held_keys.remove(stored.key)
            held = self._deliveries[stored.key]
            real = self._new_delivery(stored)
            held.run = (lambda: None) if is_withdrawn else real.run
            held.arguments, held.delay_s, held.is_patient = real.arguments, real.delay_s, real.is_patient

    def _new_delivery(self, stored: CeleryMessage) -> Delivery:
        task = self._app.tasks[stored.task]
        tasks.prepare_task(task)
        message, request = pickle.loads(base64.b64decode(stored.content))
        assignment = executions.Assignment(stored.key, _QUEUE, 1, is_first=False, is_late=bool(task.acks_late))

        def context(whole_request: dict[str, Any]) -> contextlib.AbstractContextManager[None]:
            _ = self.frameworks  # which declares the databases of Django
            return tasks.executing(executions.Execution(self, assignment, task.name, whole_request, stored.key))

        delivery = self._delivery_of(task, message, request, context)
        delivery.arguments = (request["argsrepr"], request["kwargsrepr"])
        return delivery
