"""The transport that `broker_transport` names."""

import functools
from typing import Any

from celery import signals
from celery.exceptions import ImproperlyConfigured
from kombu.transport import virtual

from quorate.api import celery_scheme
from quorate.celery import health, waits, worker
from quorate.celery.broker import Broker
from quorate.celery.channel import Channel
from quorate.celery.inbox import Inbox
from quorate.celery.options import TransportOptions, find_broker, hide_login, read_options, url_with_login
from quorate.services import OUTAGES
from quorate.version import __version__


class Transport(virtual.Transport):  # type: ignore[misc]
    """One connection of Kombu. All of a process share one client, which connects and fails over by itself."""

    Channel = Channel
    can_parse_url = True
    driver_name = "quorate"
    # Celery asks for the type to decide whether events are broadcasts, and whether workers mingle and gossip.
    driver_type = "redis"
    connection_errors = recoverable_connection_errors = (*virtual.Transport.connection_errors, *OUTAGES)
    recoverable_channel_errors = ()
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self._hub: Any = None
        hide_login(client)

    @functools.cached_property
    def broker(self) -> Broker:
        """The settings are checked only now. Tests with eager tasks make a connection too, often to `memory://`."""
        return find_broker(self.client)

    @functools.cached_property
    def options(self) -> TransportOptions:
        """See `broker`."""
        return read_options(self.client.transport_options)

    @functools.cached_property
    def inbox(self) -> Inbox:
        """The messages that have arrived. A connection that only publishes has none."""
        return Inbox()

    def driver_version(self) -> str:
        """Return the version of Quorate."""
        return __version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Return the URL for people."""
        del uri  # Kombu may have read it before the login was moved
        password = self.client.password
        return url_with_login(
            self.client.hostname, self.client.userid, password and (password if include_password else mask)
        )

    def drain_events(self, connection: object, timeout: float | None = None) -> None:
        """Pass one message to its consumer, or raise TimeoutError."""
        del connection
        if not self.inbox.drain(timeout):
            raise TimeoutError

    def register_with_event_loop(self, connection: object, loop: Any) -> None:
        """Deliver one message in each turn of Celery's hub, so that signals and timers are not delayed."""
        del connection
        self._hub = loop
        loop.add_reader(self.inbox.fileno(), self.inbox.drain, 0)

    def close_connection(self, connection: object) -> None:
        """Close all channels, which returns their messages to the queues."""
        super().close_connection(connection)
        if (inbox := self.__dict__.pop("inbox", None)) is not None:
            if self._hub is not None and self._hub.poller is not None:
                self._hub.remove(inbox.fileno())
            self._hub = None
            inbox.close()


def use_sqlalchemy(app: Any, source: Any) -> None:
    """Make the tasks of an app commit with the transactions of SQLAlchemy. This connects to nothing.

    Call it in every process, after the app has its settings. The database needs the tables of
    `quorate.sqlalchemy.ticket_tables`.

    Args:
        app: The app of Celery.
        source: An engine for PostgreSQL, or a scoped session or a sessionmaker that is bound to one. Each may be
            asynchronous.
    """
    from quorate.sqlalchemy import publishing

    transport = app.connection_for_write().transport
    if not isinstance(transport, Transport):
        raise ImproperlyConfigured(
            f'use_sqlalchemy needs an app whose broker_transport is "{celery_scheme.TRANSPORT_PATH}"'
        )
    broker = transport.broker
    for transactions in publishing.transactions_of(source, lambda: broker.db):
        broker.engines.append(transactions)
        # Without an id, older versions of Celery take the methods of two objects for one receiver.
        signals.worker_process_init.connect(transactions.leave_parent, weak=False, dispatch_uid=id(transactions))


# Celery makes a connection from the URL alone to hide its password, as in `celery report`.
celery_scheme.register_scheme()
health.check_ensured_connections()
waits.guard_results()
worker.connect_signals()
