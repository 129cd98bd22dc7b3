"""What the primary's port knows of the ports that forward to it, and tells them."""

from collections.abc import Callable
from typing import NamedTuple

from quorate.postgresql.port.context import now_s
from quorate.postgresql.port.greetings import Condition, encode_condition
from quorate.postgresql.port.link import Link


class _Port(NamedTuple):
    heard_at: float
    # The digest of its certificate; empty without TLS.
    certificate: bytes


class OtherPorts:
    """The ports by their addresses. It is given a function that returns the condition for one of them."""

    def __init__(self, condition_for: Callable[[str], Condition]) -> None:
        self._condition_for = condition_for
        self._ports: dict[str, _Port] = {}
        # The open probes, each with its port.
        self._probes: dict[Link, str] = {}
        self._is_closed = False

    def note(self, port: str, certificate: bytes) -> None:
        """Handle a sign of life."""
        self._ports[port] = _Port(now_s(), certificate)

    def all_have(self, certificate: bytes) -> bool:
        """Return whether each port has the certificate with this digest."""
        return all(port.certificate == certificate for port in self._ports.values())

    def forget_silent(self, heard_before: float) -> list[str]:
        """Remove and return the ports whose last sign of life is older than a moment."""
        silent = [address for address, port in self._ports.items() if port.heard_at < heard_before]
        for address in silent:
            del self._ports[address]
        return silent

    async def serve_probe(self, probe: Link, port: str) -> None:
        """Send the conditions to a port until it closes its probe."""
        if self._is_closed:
            return
        self._probes[probe] = port
        try:
            probe.write(encode_condition(self._condition_for(port)))
            await probe.pump(lambda _data: None)
        finally:
            del self._probes[probe]

    def announce_change(self) -> None:
        """Send each port its condition."""
        for probe, port in self._probes.items():
            probe.write(encode_condition(self._condition_for(port)))

    def close(self) -> None:
        """Close the probes."""
        self._is_closed = True
        for probe in self._probes:
            probe.close()
