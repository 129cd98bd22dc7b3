"""Connects to the last known addresses of a host. The supervisor looks them up, so they outlast this process."""

import asyncio
import socket
from collections.abc import Mapping

from quorate.base.env import Address
from quorate.postgresql.port.link import Link


class Hosts:
    """The addresses of the hosts, each list in the order in which it is tried."""

    def __init__(self) -> None:
        self._addresses: dict[str, list[str]] = {}

    def update(self, addresses: Mapping[str, list[str]]) -> None:
        """Replace all addresses."""
        self._addresses = dict(addresses)

    async def connect(self, address: Address, timeout_s: float | None = None) -> Link:
        """Give each address of the host some time, and return the first connection. Raise OSError."""
        error: OSError = socket.gaierror(f"the name {address.host} has not been resolved yet")
        for host in self._addresses.get(address.host, [address.host]):
            try:
                async with asyncio.timeout(timeout_s):
                    return await Link.connect(Address(host, address.port))
            except OSError as cause:
                error = cause
                self._demote(address.host, host)
        raise error

    def _demote(self, name: str, host: str) -> None:
        """Try an address last from now on. Otherwise a silent one would delay every connection."""
        if name in self._addresses:
            self._addresses[name] = sorted(self._addresses[name], key=lambda other: other == host)
