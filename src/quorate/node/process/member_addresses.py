"""Keeps the addresses of the members in the data directory, so that a node can start while the name server is down.

The file `addresses.json` (format 1) is only a hint. A node that cannot read or write it needs the name server.

A copy of the directory may run in another network, where the same names mean other machines. It must not join the
original. So a stored address counts only after a lookup has got no answer, and only if this machine still reaches that
address from the same address of its own.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, Literal

import msgspec

from quorate.base.env import Address
from quorate.base.runtime import Resolver, replace_file
from quorate.kernel.errors import StorageError

log = logging.getLogger("quorate.names")

_INTERVAL_S: Final = 30.0
_RETRY_S: Final = 1.0
# A socket for datagrams needs a port to choose its route. Nothing is sent.
_ANY_PORT: Final = 9


class _Host(msgspec.Struct, frozen=True):
    addresses: list[str]
    # The address from which this machine reached them.
    source: str


class _File(msgspec.Struct, frozen=True):
    format: Literal[1]
    hosts: dict[str, _Host]


class MemberAddresses:
    """The file of one node. `members` returns the addresses of all members, also that of this node."""

    def __init__(self, directory: Path, members: Callable[[], Iterable[Address]]) -> None:
        # For each name of a member that has any: the addresses that this process uses.
        self.known: dict[str, list[str]] = {}
        self._path, self._members = directory / "addresses.json", members
        self._resolver = Resolver()
        self._stored: dict[str, _Host] = {}
        with contextlib.suppress(OSError, msgspec.DecodeError):
            self._stored = msgspec.json.decode(self._path.read_bytes(), type=_File).hosts

    async def run(self) -> None:
        """Never return."""
        while True:
            is_complete = await self.refresh()
            await asyncio.sleep(_INTERVAL_S if is_complete else _RETRY_S)

    async def refresh(self) -> bool:
        """Look up all names, and store the answers. Return False if a name still waits for the name server."""
        names = sorted({address.host for address in self._members()})
        found = dict(zip(names, await asyncio.gather(*map(self._look_up, names)), strict=True))
        hosts = {name: host for name, host in found.items() if host is not None}
        self.known = {name: addresses for name, addresses in self.known.items() if name in hosts}
        if hosts != self._stored:
            self._stored = hosts
            try:
                await asyncio.to_thread(replace_file, self._path, msgspec.json.encode(_File(1, hosts)))
            except StorageError as cause:
                log.warning("%s. This node will need the name server for its next start", cause)
        return hosts.keys() == self.known.keys()

    async def _look_up(self, name: str) -> _Host | None:
        """Return what the file should have about a name."""
        try:
            addresses = sorted(await self._resolver.addresses(name))
        except UnicodeError:  # the link to that member reports a malformed name
            return None
        except OSError as cause:
            stored = None if cause.errno == socket.EAI_NONAME else self._stored.get(name)
            if stored is not None and stored.source and stored.source == _source_for(stored.addresses):
                log.warning("the lookup of %s has no answer (%s); using its address from %s", name, cause, self._path)
                self._resolver.assume(name, stored.addresses)
                self.known = self.known | {name: stored.addresses}
            return stored
        if addresses == [name]:
            return None
        self.known = self.known | {name: addresses}
        return _Host(addresses, _source_for(addresses))


def _source_for(addresses: list[str]) -> str:
    """Return the address of this machine on its route to the first address that has one; empty if none has."""
    for address in addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, _ANY_PORT))
            return str(probe.getsockname()[0])
    return ""
