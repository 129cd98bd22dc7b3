"""URLs of SQL databases and buckets, and the client that all connections with the same URL share."""

import os
import threading
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from quorate.api.blocking.database import SyncDatabase
from quorate.api.blocking.opening import connect_sync, open_sync
from quorate.api.url_options import CONNECTION_OPTIONS
from quorate.api.url_parts import with_default_port
from quorate.base.common.urls import SCHEME, split_url
from quorate.base.system.shutdown import closers
from quorate.kernel.errors import UsageError
from quorate.kernel.processes import hooks, per_process

_OPTIONS: Final = ("authority", "certificate", "directory", "key", "keyspace", "password", "request_timeout", "user")


class _Shared:
    def __init__(self) -> None:
        self.clients: dict[tuple[Any, ...], SyncDatabase] = {}
        self.locks: dict[int, threading.Lock] = {}


_shared: Final = _Shared()
per_process(_Shared, clients=lambda _: {}, locks=lambda _: {})


class Location(NamedTuple):
    """The parts of a URL."""

    # The URL for `quorate.connect`, and its keywords. Empty for an embedded store.
    cluster: str
    options: dict[str, Any]
    # The directory of an embedded store.
    directory: str
    keyspace: str
    name: str

    def __repr__(self) -> str:
        return f"Location({self.cluster or self.directory!r}, keyspace={self.keyspace!r}, name={self.name!r})"


def parse_url(url: str) -> Location:
    """Return the parts of "quorate://[user:password@]host:port,host:port/name[?option=value&…]". Raise UsageError."""
    if not url.startswith(SCHEME):
        raise UsageError(f"the URL of a database must be like {SCHEME}host:port/name, and begin with {SCHEME}")
    parts = split_url(url)
    pairs, known = parse_qsl(parts.query, keep_blank_values=True), sorted([*_OPTIONS, *CONNECTION_OPTIONS, "node"])
    if unknown := sorted(dict(pairs).keys() - known):
        raise UsageError(f"the URL has the unknown option {unknown[0]!r}; known are: {', '.join(known)}")
    options: dict[str, Any] = {word: text for word, text in pairs if word in _OPTIONS}
    # SQLAlchemy accepts only one address before the path.
    addresses = ",".join(filter(None, [parts.addresses, *(text for word, text in pairs if word == "node")]))
    addresses = ",".join(map(with_default_port, addresses.split(",")))
    options |= parts.credentials
    if "request_timeout" in options:
        try:
            options["timeout"] = float(text := options.pop("request_timeout"))
        except ValueError:
            raise UsageError(f"request_timeout must be a number of seconds, got {text!r}") from None
    directory, keyspace = options.pop("directory", ""), options.pop("keyspace", "")
    if bool(directory) == bool(addresses) or (directory and (options or keyspace)):
        raise UsageError(
            f"the URL needs either addresses, as in {SCHEME}host:port/name, or only a directory, as in "
            f"{SCHEME}/name?directory=./data"
        )
    if directory and directory != ":memory:":
        directory = str(Path(directory).resolve())
    return Location(addresses and SCHEME + addresses, options, directory, keyspace, unquote(parts.name.rstrip("/")))


def shared_client(url: str) -> SyncDatabase:
    """Return the client or embedded store of this process for a URL. It stays open until the process ends."""
    location = parse_url(url)
    if simulated := hooks.redirect(location.cluster or location.directory):
        location = parse_url(simulated)
    key = (location.cluster, location.directory, *sorted(location.options.items()))
    with _shared.locks.setdefault(os.getpid(), threading.Lock()):  # another thread may have held that of the parent
        client = _shared.clients.get(key)
        if client is None or client._loop.is_closed:
            is_embedded = bool(location.directory)
            client = (
                open_sync(location.directory) if is_embedded else connect_sync(location.cluster, **location.options)
            )
            _shared.clients[key] = client
            closers.append(_close_clients)  # after the entry of a temporary directory, so that it runs before it
        return client


def _close_clients() -> None:
    while _shared.clients:
        _shared.clients.popitem()[1].close()
