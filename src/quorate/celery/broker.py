"""The cluster behind a broker URL: the names of its queues, and the requests that need no consumer."""

import asyncio
import atexit
import base64
import concurrent.futures
import functools
import hashlib
import logging
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, Final, Protocol, TypeVar
from urllib.parse import urlencode

import msgspec

from quorate.api import SyncDatabase, parse_url, shared_client
from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import QUEUE_INFIX, CeleryMessage
from quorate.celery.keys import fitting_key
from quorate.celery.revocations import Revocations
from quorate.client import fork_count
from quorate.kernel.errors import TooLarge, UsageError
from quorate.kernel.processes import per_process
from quorate.services import OUTAGES, RETRY_S, Queue, Span, stored_jobs, tickets

log = logging.getLogger("quorate.celery")

T = TypeVar("T")

# For this time after its end, a message that is published again with the same key is ignored.
_KEEP_KEYS_S: Final = 600
_OF_REPETITION: Final = "?"
_BACKOFF: Final = (0.1, 4)
_PAYLOAD_BYTES_MAX: Final = 64 << 20
# A broadcast is one argument of a command. A job is stored in chunks.
_BROADCAST_BYTES_MAX: Final = 20 << 20
_PAGE_COUNT: Final = 200
_BACKGROUND_COUNT_MAX: Final = 10_000
_FLUSH_S_MAX: Final = 1.0
_LOGIN: Final = ("user", "password", "certificate", "key", "authority")
# A logged command cannot publish, but a script can.
_PUBLISH_SCRIPT: Final = b"return redis.call('PUBLISH', ARGV[1], ARGV[2])"


class Outgoing(msgspec.Struct, frozen=True):
    """A message on its way to one queue, or to the subscribers of one channel."""

    # The name that Celery uses. Empty for a broadcast.
    queue: str
    message: CeleryMessage
    # Higher ones run first.
    priority: int = 0
    # In seconds since 1970; 0 for now.
    due_at: float = 0
    retry_count: int = 0
    channel: str = ""

    @property
    def delay_ms(self) -> int:
        """The time from now until it is due."""
        return max(0, round((self.due_at - time.time()) * 1000))

    def with_key(self, *parts: object) -> "Outgoing":
        """Return a copy whose key follows from its destination and from some values."""
        digest = hashlib.blake2b(msgspec.msgpack.encode([self.queue, *parts]), digest_size=16).digest()
        return self.with_exact_key(base64.urlsafe_b64encode(digest).decode().rstrip("="))

    def with_exact_key(self, key: str) -> "Outgoing":
        """Return a copy with another key."""
        return msgspec.structs.replace(self, message=msgspec.structs.replace(self.message, key=key))


class OpenTransaction(Protocol):
    """A transaction of the application."""

    # Whether it has begun by itself, so that the program may never end it.
    is_implicit: bool

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        """Commit a ticket with it, and return a test of whether that is pending.

        If it cannot have a ticket, raise UsageError; or call `send` after its commit, if `is_required` is False.
        """

    def on_rollback(self, function: Callable[[], None]) -> None:
        """Call a function if it rolls back, or its current savepoint does."""


class Framework(Protocol):
    """How Django or SQLAlchemy shows its transactions; see their modules `publishing`."""

    def open_transactions(self) -> list[object]:
        """Return an object for each transaction of the caller. This runs no statement."""

    def find_transactions(self, choice: object, ignored: Sequence[object]) -> Sequence[OpenTransaction]:
        """Return the transactions that a message could follow, the likeliest first. See `commit_with` for `choice`."""

    def can_follow(self, choice: object) -> bool:
        """Return whether the argument of `commit_with` is one of its own."""

    def commit_alone(self, ticket: tickets.NewTicket, alias: str | None) -> bool:
        """Write a ticket on an idle connection of the caller. Return False if there is none, or it has failed."""

    def report_if_in_hook(self, task_name: str) -> None:
        """Log the place of the caller once, if that is a commit hook. A crash can lose its task."""

    def source_for(self, alias: str | None) -> tickets.TicketSource | None:
        """Return the database for tickets outside of transactions."""

    def interruption_of(self, error: BaseException) -> tickets.Interruption | None:
        """Return how a connection has failed, if an error reports that."""


class Broker:
    """Any thread may use it. Nothing here connects before a request."""

    def __init__(self, url: str, key_prefix: str = "") -> None:
        """`key_prefix` begins the names of its queues and exchanges, as `global_keyprefix` does on Redis."""
        parts = parse_url(url)
        if parts.directory or not parts.name:
            raise UsageError(
                "the broker URL needs the addresses of a cluster and a name, as in quorate://host:6380/shop"
            )
        self.url = url
        self.key_prefix = key_prefix
        # One for each call of `use_sqlalchemy`.
        self.engines: list[Framework] = []
        self._name = parts.name
        self._django: Any = None
        self._clients: dict[str, SyncDatabase] = {}
        self._queues: dict[tuple[SyncDatabase, str], Queue] = {}
        # By the number of forks.
        self._background: dict[int, set[concurrent.futures.Future[Any]]] = {}
        atexit.register(self.flush)

    @property
    def frameworks(self) -> list[Framework]:
        """Those whose transactions a message can follow."""
        django = self._find_django()
        return self.engines if django is None else [*self.engines, django]

    def _find_django(self) -> Any:
        if self._django is None and getattr(
            getattr(sys.modules.get("django.apps"), "apps", None), "models_ready", False
        ):
            from quorate.django import publishing

            self._django = publishing.DjangoTransactions(self.url)
        return self._django

    def locate(self) -> tuple[SyncDatabase, str]:
        """Return the client, and the name of the project. Under Django's test runner, that is a name for tests."""
        location = None if (django := self._find_django()) is None else django.location
        url = self.url if location is None else location.url
        db = self._clients.get(url)
        if db is None or db._loop.is_closed:
            db = self._clients[url] = shared_client(_with_login(url)) if location is None else location.client
        return db, self._name if location is None else location.name

    @property
    def db(self) -> SyncDatabase:
        """The client that the process shares."""
        return self.locate()[0]

    @property
    def client_url(self) -> str:
        """The URL with which another process reaches the cluster of `db`. It has the login."""
        django = self._find_django()
        return _with_login(self.url) if django is None else str(django.location.url)

    @property
    def revocations(self) -> Revocations:
        """Those of the project."""
        db, project = self.locate()
        return Revocations(db._inner, self.key(""), project + QUEUE_INFIX)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the event loop of the client."""
        return self.db._loop.run(work)

    def queue(self, name: str, *, keep_failed: Span | None = None) -> Queue:
        """Return the queue for a name of Celery. Only consumers apply `keep_failed`."""
        db, project = self.locate()
        full_name = project + QUEUE_INFIX + _without_braces(self.key_prefix + name)
        options: dict[str, Any] = {"attempts": None, "backoff": _BACKOFF, "keep_keys": _KEEP_KEYS_S}
        if keep_failed is not None:
            return Queue(db._inner, full_name, keep_failed=keep_failed, **options)
        if (db, full_name) not in self._queues:
            self._queues[db, full_name] = Queue(db._inner, full_name, **options)
        return self._queues[db, full_name]

    def key(self, part: str) -> bytes:
        """Return a key that belongs to no queue. The permission for the project's queues covers it."""
        return f"quorate:queue:{{{self.locate()[1]}:celery:}}:{self.key_prefix}{part}".encode()

    def channel(self, exchange: str) -> str:
        """Return the prefix of the channels of an exchange. The routing key follows it."""
        return f"{self.locate()[1]}:celery:{self.key_prefix}{exchange}/"

    def ticket_of(self, outgoing: Outgoing) -> tickets.NewTicket:
        """Return the ticket that sends a message."""
        key = outgoing.message.key
        if outgoing.channel:
            prefix = self.key("")
            script = [b"EVAL", _PUBLISH_SCRIPT, b"1", prefix, outgoing.channel.encode()]
            return tickets.NewTicket(
                tickets.calls.CommandCall(prefix, script), _broadcast(outgoing.message.content), id=key
            )
        name = self.queue(outgoing.queue).name
        call = tickets.PutCall(name, messages.CAPACITY_MAX, delay_ms=outgoing.delay_ms, priority=outgoing.priority)
        return tickets.NewTicket(call, _payload_of(outgoing), tickets.calls.line_of_queue(call), key)

    def send(self, outgoing: Outgoing) -> None:
        """Give a message to the cluster now. For a queue, this is safe to repeat."""
        if outgoing.channel:
            self.run(self.publish(outgoing.channel, outgoing.message.content))
            return
        queue = self.queue(outgoing.queue)
        payload = _payload_of(outgoing)
        tx = queue.db.transaction()
        is_large = len(payload) > messages.BATCH_BYTES_MAX
        if is_large:
            payload = queue.payloads.store(tx, payload)
        job = messages.NewJob(payload, outgoing.delay_ms, outgoing.message.key.encode(), priority=outgoing.priority)
        command = [b"QUORATE.QPUT", queue.key, msgspec.msgpack.encode(messages.Put(messages.CAPACITY_MAX, [job]))]
        if is_large:
            tx.execute(*command)
            self.run(tx.commit())
        else:
            self.db._loop.run_direct(queue.db.executor.write(command))

    def send_patiently(self, outgoing: Outgoing) -> None:
        """Like `send`, but wait for the end of an outage."""
        _patiently(outgoing, functools.partial(self.send, outgoing))

    def as_chord_body(self, outgoing: Outgoing, *, is_repetition: bool) -> Outgoing:
        """Return the body of a chord with the key that another part of its header has given it, if one has.

        A part that is delivered again may find the header complete, beside the part that has really completed it. The
        ids of the chord cannot be the key, because a program may run a frozen chord again. So the parts leave a note.
        Of two first deliveries, the later one belongs to another run.
        """
        note = fitting_key(self.key("chord:"), f"{outgoing.queue}:{outgoing.message.id}".encode())

        def swap(value: str, *condition: str) -> str:
            command: tuple[str | bytes | int, ...] = ("SET", note, value, *condition, "GET", "EX", _KEEP_KEYS_S)
            return (_patiently(outgoing, lambda: self.db.execute(*command)) or b"").decode()

        if is_repetition:
            key = swap(_OF_REPETITION + outgoing.message.key, "NX").removeprefix(_OF_REPETITION)
        elif (earlier := swap(outgoing.message.key)).startswith(_OF_REPETITION):
            swap(key := earlier.removeprefix(_OF_REPETITION))
        else:
            key = ""
        return outgoing.with_exact_key(key or outgoing.message.key)

    def publish(self, channel: str, content: str) -> Coroutine[Any, Any, Any]:
        """Return the request that sends a message to the subscribers of a channel."""
        return self.db._inner.executor.send([b"PUBLISH", channel.encode(), _broadcast(content)], is_write=True)

    def in_background(self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T] | None:
        """Start a request that may be lost. Return None if it was dropped, because too many are in progress."""
        pending = self._background.setdefault(fork_count(), set())
        if len(pending) >= _BACKGROUND_COUNT_MAX:
            work.close()
            return None
        future = asyncio.run_coroutine_threadsafe(work, self.db._loop.event_loop)
        pending.add(future)
        future.add_done_callback(pending.discard)
        return future

    def flush(self) -> None:
        """Wait briefly for the requests in the background, before the process ends."""
        concurrent.futures.wait(list(self._background.get(fork_count(), ())), _FLUSH_S_MAX)

    def waiting_pages(self, name: str) -> Iterator[list[messages.Found]]:
        """Yield the delayed and the ready jobs of a queue; at most about as many as there were at the start."""
        queue = self.queue(name)
        self.run(tickets.sources.wait_for_own_offers())
        for state in ("delayed", "ready"):
            left_count = getattr(self.run(queue.counts()), state)
            cursor = None
            while left_count > 0:
                jobs, cursor = self.run(stored_jobs(queue, state, _PAGE_COUNT, cursor))
                yield jobs
                left_count = 0 if cursor is None else left_count - len(jobs)

    def cancel(self, name: str, jobs: list[messages.Found]) -> int:
        """Remove those of some jobs that still wait, and return their number."""
        queue = self.queue(name)
        tx = queue.db.transaction()
        for job in jobs:
            tx.execute("QUORATE.QCANCEL", queue.key, "ID", job.id)
        return sum(self.run(tx.commit())) if jobs else 0


per_process(Broker, _clients=lambda _: {})


def _patiently(outgoing: Outgoing, request: Callable[[], T]) -> T:
    has_warned = False
    while True:
        try:
            return request()
        except OUTAGES as error:
            if not has_warned:
                log.warning("%s[%s] waits for the cluster: %s", outgoing.message.task, outgoing.message.id, error)
            has_warned = True
            time.sleep(RETRY_S)


def _without_braces(name: str) -> str:
    """Return a name that a queue can have. Names for Redis Cluster have braces, which would end our own hash tag."""
    return name.replace("{", "%7B").replace("}", "%7D") if "}" in name else name


def _payload_of(outgoing: Outgoing) -> bytes:
    payload = msgspec.json.encode(outgoing.message)
    if len(payload) > _PAYLOAD_BYTES_MAX:
        raise TooLarge(f"a message may have at most {_PAYLOAD_BYTES_MAX:,} bytes, got {len(payload):,}")
    return payload


def _broadcast(content: str) -> bytes:
    data = content.encode()
    if len(data) > _BROADCAST_BYTES_MAX:
        raise TooLarge(f"a broadcast may have at most {_BROADCAST_BYTES_MAX:,} bytes, got {len(data):,}")
    return data


def _with_login(url: str) -> str:
    """Complete a URL that has no secret from the environment, as the settings of Django are."""
    options = parse_url(url).options
    if "password" in options or "certificate" in options:
        return url
    found = {
        word: text for word in _LOGIN if word not in options and (text := os.environ.get(f"QUORATE_{word.upper()}"))
    }
    return f"{url}{'&' if '?' in url else '?'}{urlencode(found)}" if found else url


_broker_at: Final = functools.cache(Broker)


def broker_at(url: str, key_prefix: str = "") -> Broker:
    """Return the broker of this process for a URL."""
    return _broker_at(url, key_prefix)
