"""Tells wrong settings from an outage, so that a client reports them at once instead of after its timeout."""

import logging
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

from quorate.base.env import Address
from quorate.kernel.errors import ConnectionLost, QuorateError, Unreachable

log = logging.getLogger("quorate.client")

_SILENT_COUNT: Final = 5
# By OpenSSL's X509_V_ERR codes.
_REMEDIES: Final = {
    3: "every authority in the file needs a revocation list if one has",
    **dict.fromkeys((9, 10), "check the clock of this machine, or renew the certificate"),
    23: "the node needs a new one",
    **dict.fromkeys((62, 64), "connect with a host name that is in it, or renew it with --hosts"),
}


class WrongSettings(Unreachable):
    """No node accepts the settings of this client, so waiting is of no use."""


class Obstacles:
    """Why the nodes could not be reached since the last connection."""

    def __init__(self, *, has_tls: bool) -> None:
        self._has_tls = has_tls
        # The fault of the settings, if any, and whether it has occurred twice in a row.
        self._found: dict[Address, tuple[str, bool]] = {}
        self._has_connected, self._report_count = False, 0

    @asynccontextmanager
    async def noted(self, address: Address) -> AsyncIterator[None]:
        """Record the outcome of an attempt to connect."""
        try:
            yield
        except (QuorateError, TimeoutError) as failure:
            self._note(address, failure)
            raise
        self._found, self._has_connected, self._report_count = {}, True, 0

    def _note(self, address: Address, failure: Exception) -> None:
        fault, cause = "", failure.__cause__
        if isinstance(cause, ssl.SSLCertVerificationError):
            remedy = _REMEDIES.get(cause.verify_code, "`authority` must be the ca.pem of this cluster")
            fault = f"the certificate of {address} was refused: certificate verify failed: {cause.verify_message}"
            fault = f"{fault.rstrip('.')}; {remedy}"
        elif isinstance(cause, ssl.SSLError) and cause.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            fault = f"{address} does not use TLS; leave out `authority`, or set tls.redis on the node"
        elif isinstance(cause, socket.gaierror) and cause.errno == socket.EAI_NONAME:
            fault = _unknown(address)
        elif isinstance(failure, Unreachable) and "requires TLS" in str(failure):
            fault = f"{address} requires TLS; give the ca.pem of the cluster as `authority`"
        elif isinstance(failure, ConnectionLost) and self._has_tls:  # in TLS 1.3, a refusal follows the handshake
            fault = (
                f"{address} closed the connection after the TLS handshake; it needs a valid client certificate that is "
                "not revoked (give `certificate` and `key`), or is not a Redis port"
            )
        is_repeated = bool(fault) and fault == self._found.get(address, ("",))[0]
        self._found = self._found | {address: (fault, is_repeated)}  # siblings read it in other threads

    def explain(self, failure: QuorateError, addresses: Sequence[Address]) -> QuorateError:
        """Return a better error for a failure. A client that has worked keeps waiting, as during a renewal."""
        faults = {at: fault for at, (fault, is_repeated) in self._found.items() if is_repeated}
        # The name of a single node may be gone while that is down.
        if not faults.keys() >= set(addresses):
            faults = {at: fault for at, fault in faults.items() if fault != _unknown(at)}
        if not faults or not isinstance(failure, Unreachable) or not self._found.keys() >= set(addresses):
            return failure
        text = f"{next(iter(faults.values()))}; nothing was sent"
        self._report_count += 1
        if self._report_count == _SILENT_COUNT:  # a worker takes it for an outage, and would wait without a word
            log.error("%s", text)
        return Unreachable(text) if self._has_connected else WrongSettings(text)


def _unknown(address: Address) -> str:
    return f"no node answers at {address}: this host name is not known"
