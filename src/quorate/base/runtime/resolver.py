"""Lookups of host names that survive a slow or dead name server.

With a dead first name server, every lookup takes five seconds and then succeeds. A caller that gives up sooner and
begins again would never get an answer. So a lookup belongs to no caller: it continues after a timeout, and the process
keeps its result. Later callers wait only briefly for a new answer, and use the known addresses meanwhile. They do wait,
because a name often moves to another machine exactly when its connection breaks.
"""

import asyncio
import contextlib
import ipaddress
import logging
import socket
import sys
import threading
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Final

from quorate.kernel.processes import per_process

log = logging.getLogger("quorate.names")

_WAIT_S: Final = 0.25
"""If addresses are known, callers wait at most this long after the beginning of a lookup."""
_NAME_COUNT_MAX: Final = 1_000


@dataclass
class _Name:
    # Numeric addresses, in the order in which they are tried.
    addresses: list[str]
    # Whether the log says that these addresses are in use without a new answer.
    is_reported: bool = False


@dataclass
class _KnownNames:
    """The last answer for each name, oldest first. All threads of a process share them."""

    names: dict[str, _Name] = field(default_factory=dict)

    def store(self, host: str, addresses: list[str]) -> None:
        old = self.names.pop(host, None)
        if old is not None and sorted(old.addresses) == sorted(addresses):
            self.names[host] = old
        else:
            self.names[host] = _Name(addresses)
        for oldest in list(self.names)[:-_NAME_COUNT_MAX]:
            self.names.pop(oldest, None)


_known: Final = _KnownNames()
per_process(_KnownNames, names=lambda _: {})


@dataclass(frozen=True)
class _Lookup:
    # Its result is the error, if any. The task may end when no caller waits, so it raises nothing.
    task: asyncio.Task[OSError | None]
    began_s: float


def _is_numeric(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


async def _get_address_info(host: str) -> list[Any]:
    """With uvloop, a lookup gets a thread of its own.

    uvloop runs only two lookups at a time in the whole process, and also needs one to connect a socket to a numeric
    address, or to listen. So two names without an answer would delay all connections, also those to known addresses.
    """
    loop, uvloop = asyncio.get_running_loop(), sys.modules.get("uvloop")
    if uvloop is not None and isinstance(loop, uvloop.Loop):
        result: Future[list[Any]] = Future()
        with contextlib.suppress(RuntimeError):  # no thread can be started
            threading.Thread(target=_look_up_into, args=[result, host], name="lookup", daemon=True).start()
            return await asyncio.wrap_future(result)
    return await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)


def _look_up_into(result: Future[list[Any]], host: str) -> None:
    if result.set_running_or_notify_cancel():
        try:
            result.set_result(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        except (OSError, ValueError) as cause:  # the latter for a malformed name
            result.set_exception(cause)


async def _ask_name_server(host: str) -> OSError | None:
    try:
        answers = await _get_address_info(host)
    except OSError as cause:
        if cause.errno == socket.EAI_NONAME:  # the name is gone, and its address may be another machine's by now
            _known.names.pop(host, None)
        return cause
    _known.store(host, list(dict.fromkeys(numeric_host(place) for *_, place in answers)))
    return None


def numeric_host(place: tuple[object, ...]) -> str:
    """Return the host of a socket address, with the interface that a link-local address of IPv6 needs."""
    match place:
        case (host, _, _, scope) if scope and "%" not in str(host):
            return f"{host}%{scope}"
        case _:
            return str(place[0])


class Resolver:
    """The lookups of one node or client: at most one at a time for each name."""

    def __init__(self) -> None:
        self._lookups: dict[str, _Lookup] = {}

    async def addresses(self, host: str) -> list[str]:
        """Return the numeric addresses of a host; raise the error of the lookup if none is known."""
        if _is_numeric(host):
            return [host]
        loop, lookup = asyncio.get_running_loop(), self._lookup(host)
        if not lookup.task.done():
            await asyncio.wait([lookup.task], timeout=max(0, lookup.began_s + _WAIT_S - loop.time()))
        while host not in _known.names and not lookup.task.done():  # `assume` or another resolver may be quicker
            await asyncio.wait([lookup.task], timeout=_WAIT_S)
        name = _known.names.get(host)
        failure = lookup.task.result() if lookup.task.done() else TimeoutError("the name server is slow")
        if name is None:
            raise failure or socket.gaierror(socket.EAI_AGAIN, "the name has changed during its lookup")
        if failure is not None and not name.is_reported:
            log.warning("the lookup of %s has no answer (%s); using %s meanwhile", host, failure, name.addresses[0])
        name.is_reported = failure is not None
        return name.addresses

    def _lookup(self, host: str) -> _Lookup:
        """Return the lookup that is in progress or has just succeeded, or begin one."""
        loop = asyncio.get_running_loop()
        self._lookups = {
            name: lookup
            for name, lookup in self._lookups.items()
            if lookup.task.get_loop() is loop  # a forked process has another one
            and (not lookup.task.done() or (name in _known.names and loop.time() < lookup.began_s + _WAIT_S))
        }
        if host not in self._lookups:
            self._lookups[host] = _Lookup(loop.create_task(_ask_name_server(host), name="look up a name"), loop.time())
        return self._lookups[host]

    def last_addresses(self, hosts: Iterable[str]) -> dict[str, list[str]]:
        """Return what the process knows about some hosts, without a lookup."""
        return {host: name.addresses for host in hosts if (name := _known.names.get(host)) is not None}

    def assume(self, host: str, addresses: list[str]) -> None:
        """Use these addresses in the whole process until the name server answers, unless others are known."""
        if host not in _known.names:
            _known.store(host, addresses)

    def demote(self, host: str, address: str) -> None:
        """Try an address last from now on. Otherwise a silent one would use up the time of every attempt."""
        if (name := _known.names.get(host)) is not None:
            name.addresses = sorted(name.addresses, key=lambda other: other == address)
