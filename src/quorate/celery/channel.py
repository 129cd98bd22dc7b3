"""A channel of Kombu.

Its exchanges and queues become one of three things:

    fanout exchanges, and those of remote control    channels of the Redis port (`broadcasts.py`)
    the queues of `rpc://`                           lists that expire (`replies.py`)
    all other queues                                 our queues

Declarations never wait for the cluster, because each `delay` makes them.
"""

import base64
import contextlib
import functools
import logging
import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
from celery.exceptions import ImproperlyConfigured
from celery.worker import state as worker_state
from kombu import compression, serialization
from kombu.transport import virtual
from kombu.utils import json

from quorate.celery import broadcasts, headers, health
from quorate.celery.bindings import Binding, bindings_of
from quorate.celery.bridge import ConsumerBridge, Reception, Window
from quorate.celery.broker import Broker, Outgoing
from quorate.celery.contents import is_task, to_kombu, to_outgoing
from quorate.celery.deliveries import Delivery, Ending
from quorate.celery.executions import current_execution
from quorate.celery.feeds import KeepSeat
from quorate.celery.publishing import publish_task
from quorate.celery.replies import ReplyList, is_reply_name
from quorate.celery.revocations import names_revoked_by
from quorate.celery.screening import TaskRules
from quorate.celery.start_requests import StartRequests
from quorate.client import fork_count
from quorate.kernel.errors import DefiniteError, Unreachable
from quorate.services import OUTAGES, tickets

log = logging.getLogger("quorate.celery")

PUBLICATION_ID: Final = "quorate_publication_id"
"""A property that is not stored. Publications with the same value are one message."""
_CONTROL_SUFFIX: Final = ".pidbox"
_REPLY_PREFIX: Final = "reply."
_COUNT_S_MAX: Final = 20.0


@dataclass
class _Declaration:
    """The reply to `queue_declare`. It asks for a number only if the caller reads that."""

    queue: str
    count_messages: Callable[[], int]
    count_consumers: Callable[[], int]

    @property
    def message_count(self) -> int:
        return self.count_messages()

    @property
    def consumer_count(self) -> int:
        return self.count_consumers()

    def __getitem__(self, index: int) -> object:
        return getattr(self, ("queue", "message_count", "consumer_count")[index])

    def __iter__(self) -> Iterator[object]:
        return iter((self.queue, self.message_count, self.consumer_count))


@dataclass
class _Subscriber:
    """The consumer of one queue."""

    callback: Callable[[Any], object]
    no_ack: bool


@dataclass
class _Listening:
    """The subscriptions or the watch of a queue that is not stored."""

    # For the event loop.
    ends: list[Callable[[], None]] = field(default_factory=list)
    # Replies that have arrived between the declaration of their queue and its consumer.
    early: list[bytes] = field(default_factory=list)


@contextlib.contextmanager
def _as_revoked(task_id: object) -> Iterator[None]:
    """Have Celery discard a revoked task that it receives in a block. A later task with the same id is not affected."""
    if task_id in worker_state.revoked:
        yield
        return
    worker_state.revoked.add(task_id)
    try:
        yield
    finally:
        worker_state.revoked.discard(task_id)


class Channel(virtual.Channel):  # type: ignore[misc]
    """See the module."""

    supports_fanout = True

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self._transport = connection
        self._broker: Broker = connection.broker
        self._options = connection.options
        self._fork_count = fork_count()
        self._bridge: ConsumerBridge | None = None
        self._window = Window(0, 0, prefetches=True)
        self._subscribers: dict[str, _Subscriber] = {}
        self._listenings: dict[str, _Listening] = {}
        self._temporary_queues: set[str] = set()
        # What handles the answer to each message that has none yet.
        self._unanswered: dict[str, Callable[[Ending], None]] = {}

    @property
    def client(self) -> health.RedisView:
        """What applications expect of a channel whose driver type is `redis`."""
        return health.RedisView(self._broker)

    def conn_or_acquire(self, _client: object = None) -> contextlib.nullcontext[health.RedisView]:
        """Return `client` for a block, as the channel of Redis does."""
        return contextlib.nullcontext(self.client)

    # Declarations

    def exchange_declare(self, exchange: str | None = None, type: str = "direct", *args: Any, **options: Any) -> None:  # noqa: A002
        """Refuse the types of exchanges that only AMQP has."""
        if (type or "direct") not in self.exchange_types:
            raise ImproperlyConfigured(
                f"the type of the exchange {exchange!r} must be direct, topic or fanout: {type!r}"
            )
        super().exchange_declare(exchange, type, *args, **options)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> _Declaration:
        """Accept any queue. It exists from its first message on."""
        name = queue or f"amq.gen-{secrets.token_hex(16)}"
        if options.get("auto_delete") and not passive:
            self._temporary_queues.add(name)
        return _Declaration(name, functools.partial(self._size, name), functools.partial(self._consumer_count, name))

    def _queue_bind(self, exchange: str, routing_key: str, _pattern: object, queue: str) -> None:
        exchange_type = self.typeof(exchange).type
        if exchange_type == "fanout":
            return
        if exchange.endswith(_CONTROL_SUFFIX):  # the request follows, and its replies may precede their consumer
            self._subscribe(queue)
        else:
            self._broker.queue(queue)  # which checks the name
            bindings_of(self._broker, exchange).declare(Binding(exchange_type, routing_key or "", queue))

    def queue_unbind(self, queue: str, exchange: str | None = None, routing_key: str = "", **options: Any) -> None:
        """Remove a binding."""
        if exchange and not self._is_broadcast(exchange):
            bindings_of(self._broker, exchange).remove(Binding(self.typeof(exchange).type, routing_key or "", queue))
        super().queue_unbind(queue, exchange, routing_key, **options)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_options: Any) -> None:
        """Remove the bindings and the waiting messages of a queue."""
        del if_unused
        if if_empty and self._size(queue):
            return
        self._purge(queue)
        self._stop_listening(queue)
        for exchange, routing_key, _ in list(self.state.queue_bindings(queue)):
            self.queue_unbind(queue, exchange, routing_key)
        self.state.queue_bindings_delete(queue)
        self._temporary_queues.discard(queue)

    def _is_broadcast(self, exchange: str) -> bool:
        return exchange.endswith(_CONTROL_SUFFIX) or self.typeof(exchange).type == "fanout"

    def _broadcast_bindings(self, queue: str) -> list[tuple[str, str]]:
        bindings = self.state.queue_bindings(queue)
        return [(exchange, routing_key or "") for exchange, routing_key, _ in bindings if self._is_broadcast(exchange)]

    def _is_for_replies(self, queue: str) -> bool:
        return queue in self._temporary_queues and is_reply_name(queue) and not any(self.state.queue_bindings(queue))

    def _is_stored(self, queue: str) -> bool:
        # A starting worker counts the consumers of its queue for commands before it binds that queue. It must not ask
        # the cluster for that number, because Celery would end the worker during an outage.
        is_for_commands = queue.endswith(_CONTROL_SUFFIX)
        return not (is_for_commands or self._broadcast_bindings(queue) or self._is_for_replies(queue))

    def _size(self, queue: str) -> int:
        if self._is_for_replies(queue):
            return ReplyList(self._broker, queue).count()
        return health.counts_of(self._broker, queue, _COUNT_S_MAX).ready if self._is_stored(queue) else 0

    def _consumer_count(self, queue: str) -> int:
        if self._is_stored(queue):
            return health.counts_of(self._broker, queue, _COUNT_S_MAX).workers
        return len([name for name in self._subscribers if name == queue])

    def _purge(self, queue: str) -> int:
        if not self._is_stored(queue):
            return 0
        return sum(self._broker.cancel(queue, jobs) for jobs in self._broker.waiting_pages(queue))

    # Publishing

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **_options: Any) -> None:
        """Send a message to all its destinations."""
        # Kombu repeats a publication with the same properties, also after an error that leaves its outcome unknown.
        publication_id = message["properties"].setdefault(PUBLICATION_ID, secrets.token_urlsafe(16))
        message["properties"] = {name: value for name, value in message["properties"].items() if name != PUBLICATION_ID}
        self._inplace_augment_message(message, exchange, routing_key)
        outgoing = to_outgoing(message, self._get_message_priority(message))
        execution = current_execution.get()
        if execution is not None and (execution.is_successor(outgoing) or execution.has_function_ended):
            origin: dict[str, object] = {
                headers.ORIGIN_AT: headers.origin_at_of(execution.request.get("properties") or {})
            }
            outgoing = to_outgoing(headers.with_properties(message, origin), self._get_message_priority(message))
        queues = self._route(exchange, routing_key or "")
        if queues is None:
            channel = self._broker.channel(exchange) + (routing_key or "")
            self._broadcast(msgspec.structs.replace(outgoing, channel=channel).with_key(publication_id), exchange)
            if exchange.endswith(_CONTROL_SUFFIX) and not exchange.startswith(_REPLY_PREFIX):
                self._store_revocations(message)
            return
        for queue in queues:
            addressed = msgspec.structs.replace(outgoing, queue=queue).with_key(publication_id)
            if is_task(message):
                publish_task(self._broker, addressed, is_ticket_required=self._options.requires_tickets)
            elif not exchange and is_reply_name(queue) and "correlation_id" in message["properties"]:
                ReplyList(self._broker, queue).add(outgoing.message.content)
            else:
                self._broker.send(addressed)

    def _store_revocations(self, message: dict[str, Any]) -> None:
        """Store what a command of remote control revokes. This process has made the message, so it is trusted."""
        body = base64.b64decode(message["body"])
        if method := message["headers"].get("compression"):
            body = compression.decompress(body, method)
        kind = message["content-type"]
        command = serialization.loads(body, kind, message["content-encoding"], accept=[kind])
        try:
            if names := names_revoked_by(command):
                self._broker.run(self._broker.revocations.add(names))
        except OUTAGES:
            raise
        except DefiniteError as refusal:  # a full disk, or a login that is only for remote control
            log.warning("only the workers that run now know of a revocation, because it is not stored: %s", refusal)

    def _next_delivery_tag(self) -> str:
        return secrets.token_hex(8)

    def _route(self, exchange: str, routing_key: str) -> list[str] | None:
        """Return the queues for a message; None for a broadcast."""
        if not exchange:
            return [routing_key]
        if self._is_broadcast(exchange):
            return None
        bindings, is_complete = bindings_of(self._broker, exchange).read()
        # Celery does not declare the exchange of a `Broadcast` queue before it publishes there.
        if exchange not in self.state.exchanges and any(binding.exchange_type == "fanout" for binding in bindings):
            return None
        queues: dict[str, None] = {}
        for exchange_type, binding_key, queue in bindings:
            router = self.exchange_types[exchange_type]
            table = [router.prepare_bind(queue, exchange, binding_key, None)]
            if queue and router.lookup(table, exchange, routing_key, None):
                queues[queue] = None
        if not queues and not is_complete:
            raise Unreachable(f"the bindings of the exchange {exchange!r} are not available; nothing was sent")
        if not queues:
            log.warning("a message is dropped: no queue is bound to %r with the key %r", exchange, routing_key)
        return list(queues)

    def _broadcast(self, outgoing: Outgoing, exchange: str) -> None:
        if outgoing.message.task:
            publish_task(self._broker, outgoing, is_ticket_required=self._options.requires_tickets)
        elif exchange.endswith(_CONTROL_SUFFIX):
            self._broker.send(outgoing)
        elif tickets.collected_tickets.get() is None:
            # An event must delay neither `delay` nor the main loop of a worker.
            self._broker.in_background(self._broker.publish(outgoing.channel, outgoing.message.content))

    # Consuming

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        """Set how many messages of all queues may be without an answer."""
        del prefetch_size, apply_global
        self._window = self._window._replace(prefetch_count=prefetch_count)
        if self._bridge is not None:
            self._bridge.set_window(self._window)

    def serve_pool(
        self, rules: TaskRules, keep_seat: KeepSeat | None, start_requests: StartRequests, *, prefetches: bool
    ) -> None:
        """Adapt to the pool of a worker; see `Window`."""
        self._connected_bridge().serve_pool(rules, keep_seat, start_requests)
        self._window = self._window._replace(pool_size=rules.pool_size, prefetches=prefetches)
        self._connected_bridge().set_window(self._window)

    def basic_consume(
        self,
        queue: str,
        no_ack: bool,
        callback: Callable[[Any], object],
        consumer_tag: str,
        **_options: Any,
    ) -> None:
        """Pass the messages of a queue to a callback, in `drain_events`."""
        inbox = self._transport.inbox
        for exchange, routing_key, _ in self.state.queue_bindings(queue):
            exchange_type = self.typeof(exchange).type
            if exchange.endswith(_CONTROL_SUFFIX):
                continue
            stored = ("", "") if exchange_type == "fanout" else (routing_key or "", queue)
            bindings_of(self._broker, exchange).store(Binding(exchange_type, *stored))
        if self._broadcast_bindings(queue):
            early = self._subscribe(queue).early
            while early:
                inbox.add_urgent(functools.partial(self._pass_broadcast, queue, early.pop(0)))
        elif self._is_for_replies(queue):
            on_change = functools.partial(inbox.add, functools.partial(self._pass_reply, queue))
            self._listenings[queue] = _Listening([ReplyList(self._broker, queue).watch(on_change)])
        else:
            self._connected_bridge().start(queue)
        self._subscribers[queue] = _Subscriber(callback, bool(no_ack))
        self._tag_to_queue[consumer_tag] = queue
        self._consumers.add(consumer_tag)

    def basic_cancel(self, consumer_tag: str) -> None:
        """End a consumer. Its messages can still be answered."""
        self._consumers.discard(consumer_tag)
        queue = self._tag_to_queue.pop(consumer_tag, None)
        if queue is None or queue in self._tag_to_queue.values():
            return
        del self._subscribers[queue]
        if queue in self._listenings:
            self._stop_listening(queue)
        elif self._bridge is not None and self._is_stored(queue):
            self._bridge.pause(queue)

    def basic_get(self, queue: str, no_ack: bool = False, **_options: Any) -> Any:
        """Return the next message of a queue, or None."""
        if self._is_for_replies(queue):
            return self._pop_reply(queue, no_ack=no_ack)
        delivery = self._connected_bridge().poll(queue) if self._is_stored(queue) else None
        return None if delivery is None else self._receive(delivery, no_ack=no_ack)

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        """Acknowledge a message. As on Redis, `multiple` has no effect."""
        del multiple
        self._answer(delivery_tag, Ending.DONE)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Return a message to its queue, or make it a dead letter."""
        self._answer(delivery_tag, Ending.REQUEUED if requeue else Ending.DEAD_LETTER)

    def basic_recover(self, requeue: bool = False) -> None:
        """Return all messages without an answer to their queues."""
        del requeue
        for delivery_tag in list(self._unanswered):
            self._answer(delivery_tag, Ending.UNTOUCHED)

    def close(self) -> None:
        """Return the messages of this channel to their queues."""
        if not self.closed:
            for consumer_tag in list(self._consumers):
                self.basic_cancel(consumer_tag)
            for queue in list(self._listenings):
                self._stop_listening(queue)
            if self._bridge is not None:
                self._bridge.close()
        super().close()

    def _answer(self, delivery_tag: str, ending: Ending) -> None:
        if (handle := self._unanswered.pop(delivery_tag, None)) is not None:
            handle(ending)

    def _connected_bridge(self) -> ConsumerBridge:
        if self._bridge is None:
            inbox = self._transport.inbox
            options = self._options

            def deliver(deliveries: list[Delivery]) -> None:
                inbox.add(*(functools.partial(self._pass_delivery, delivery) for delivery in deliveries))

            self._bridge = ConsumerBridge(
                self._broker,
                deliver,
                lease_s=options.lease_s,
                keep_failed=options.keep_failed_s,
                is_ordered=options.is_ordered,
            )
            self._bridge.set_window(self._window)
        return self._bridge

    def _pass_delivery(self, delivery: Delivery) -> bool:
        subscriber = self._subscribers.get(delivery.queue)
        if subscriber is None or not delivery.is_current:
            self._connected_bridge().settle(delivery, Ending.UNTOUCHED)
            return False
        if (message := self._receive(delivery, no_ack=subscriber.no_ack)) is not None:
            with _as_revoked(message.headers["id"]) if delivery.is_revoked else contextlib.nullcontext():
                subscriber.callback(message)
            if not self._window.prefetches:
                message.reception.maybe_set_aside()
        return message is not None

    def _receive(self, delivery: Delivery, *, no_ack: bool) -> Any:
        bridge = self._connected_bridge()
        reception = Reception(bridge, delivery)
        try:
            content = to_kombu(delivery)
            content["properties"]["delivery_tag"] = reception.tag
            message = self.Message(content, channel=self)
        except (ValueError, TypeError, KeyError) as error:
            bridge.settle(delivery, Ending.DEAD_LETTER, f"BadPayload: the message is damaged: {error!r}")
            return None
        message.reception = reception  # which lasts as long as Celery has the message
        if no_ack:
            reception.answer(Ending.DONE)
        else:
            self._unanswered[reception.tag] = reception.answer
        return message

    def _subscribe(self, queue: str) -> _Listening:
        if queue not in self._listenings:
            inbox = self._transport.inbox
            listening = _Listening()

            def listener(content: bytes) -> None:
                inbox.add_urgent(functools.partial(self._pass_broadcast, queue, content))

            for exchange, routing_key in self._broadcast_bindings(queue):
                is_filtered = not exchange.endswith(_CONTROL_SUFFIX)  # as on Redis, the key of a fanout is a pattern
                ending = (routing_key.replace("#", "*") or "*") if is_filtered else routing_key
                topic = broadcasts.topic_of(self._broker.channel(exchange), ending, has_wildcards=is_filtered)
                subscribing = broadcasts.subscribe(self._broker.db._inner, topic, listener)
                listening.ends.append(self._broker.run(subscribing))
            self._listenings[queue] = listening
        return self._listenings[queue]

    def _stop_listening(self, queue: str) -> None:
        listening = self._listenings.pop(queue, None)
        if listening is not None and self._fork_count == fork_count():
            for end in listening.ends:
                self._broker.db._loop.call_soon(end)

    def _pass_broadcast(self, queue: str, content: bytes) -> bool:
        if queue not in self._subscribers:
            if queue in self._listenings:
                self._listenings[queue].early.append(content)
            return False
        try:
            message = self.Message(json.loads(content), channel=self)
        except (ValueError, TypeError, KeyError) as error:
            log.warning("a broadcast for %r is ignored, because it is not a message of Kombu: %r", queue, error)
            return False
        self._subscribers[queue].callback(message)
        return True

    def _pass_reply(self, queue: str) -> bool:
        """Take a reply only now. Until then, another connection of the client may poll for it."""
        subscriber = self._subscribers.get(queue)
        if subscriber is None or (message := self._pop_reply(queue, no_ack=subscriber.no_ack)) is None:
            return False
        self._transport.inbox.add(functools.partial(self._pass_reply, queue))
        subscriber.callback(message)
        return True

    def _pop_reply(self, queue: str, *, no_ack: bool) -> Any:
        replies = ReplyList(self._broker, queue)
        if (content := replies.pop()) is None:
            return None
        message = self.Message(json.loads(content), channel=self)

        def handle(ending: Ending) -> None:
            if ending in (Ending.REQUEUED, Ending.UNTOUCHED):
                replies.add(content.decode(), is_returned=True)

        if not no_ack:
            self._unanswered[message.delivery_tag] = handle
        return message
