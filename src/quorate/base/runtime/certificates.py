"""The certificates of a running node, which can be replaced without closing a port."""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from quorate.base.runtime.node_context import NodeContext
from quorate.base.runtime.tls import client_context, server_context
from quorate.base.runtime.x509 import Certificate, RevocationList, certificates_in, lists_in, parse_certificate
from quorate.kernel.errors import ConfigError

log = logging.getLogger("quorate.tls")

# In the order of preference. The etcd port serves only gRPC over h2, and gRPC clients offer nothing else.
_PROTOCOLS: Final = {"peer": [], "redis": [], "http": ["http/1.1"], "dns": ["dot"], "etcd": ["http/1.1", "h2"]}
"""What each port offers through ALPN."""
# The list of connections is searched for closed ones whenever it has grown by a sixteenth.
_CLOSED_PART: Final = 16


def following_context(certificate: str, key: str, authority: str) -> ssl.SSLContext:
    """Like `client_context`, but each connection uses the newest usable content of the files."""
    files = [path and str(Path(path).absolute()) for path in (certificate, key, authority)]
    current, contents = client_context(certificate, key, authority), list[bytes]()

    def newest() -> ssl.SSLContext:
        nonlocal current, contents
        with contextlib.suppress(OSError, ConfigError):
            if (found := [Path(path).read_bytes() for path in files if path]) != contents:
                current, contents = client_context(*files), found
        return current

    context = NodeContext(ssl.PROTOCOL_TLS_CLIENT)
    context.newest = newest
    return context


class Certificates:
    """The TLS contexts of all ports of a node.

    Args:
        identity: The common name and the host that peers expect; None for a node without peers.
    """

    def __init__(self, identity: tuple[str, str] | None) -> None:
        # Metrics by name.
        self.numbers: dict[str, int] = {}
        # Why peers would refuse the first certificate; later ones with a problem are not loaded.
        self.problem = ""
        self._identity = identity
        # When the first of the loaded certificates and authorities expires.
        self._expiry_s = 0
        self._contexts: dict[str, ssl.SSLContext] = {}
        # What the contexts were made from.
        self._source: object = None
        # Connections with the certificates of their peer, and how many were open when they were last examined.
        self._connections: list[tuple[asyncio.Transport, list[Certificate]]] = []
        self._open_count = 0
        self._lists: list[RevocationList] = []

    def context(self, port: str) -> ssl.SSLContext:
        """Return the context of a port, or with "dial" the one for connecting to peers. It follows every `load`."""
        switch = NodeContext(self._contexts[port].protocol)
        switch.newest = lambda: self._contexts[port]
        switch.on_connection = self._add
        return switch

    def _add(self, transport: asyncio.Transport) -> None:
        if not transport.is_closing() and transport.get_extra_info("peercert"):
            self._connections.append((transport, _chain_of(transport.get_extra_info("ssl_object"))))
            # The handshake may have begun before the list was read.
            if self._is_revoked(self._connections[-1][1]):
                self.close_revoked()
            elif len(self._connections) > self._open_count + self._open_count // _CLOSED_PART:
                self.forget_closed()

    def _is_revoked(self, chain: list[Certificate]) -> bool:
        return any(one.has(certificate) for one in self._lists for certificate in chain)

    def revocation_test(self, connection: ssl.SSLSocket) -> Callable[[], bool]:
        """Return what tells any thread, also after a later `load`, whether the peer's certificate is revoked."""
        chain = _chain_of(connection) if connection.getpeercert() else []
        return lambda: self._is_revoked(chain)

    def forget_closed(self) -> None:
        """Free the closed connections, each of which still has 256 KiB of buffers. Call it on the event loop."""
        self._connections = [one for one in self._connections if not one[0].is_closing()]
        self._open_count = len(self._connections)

    def close_revoked(self) -> None:
        """End the open connections of revoked certificates. Call it on the event loop."""
        self.forget_closed()
        for transport, chain in self._connections:
            if self._is_revoked(chain):
                transport.abort()

    def load(self, files: tuple[str, str, str], optional_ports: Collection[str], *, watched: str = "") -> bool:
        """Use a certificate, key and authority for new connections; return whether anything has changed.

        `watched` is the file of a certificate that another process of the node uses. Only its expiry is noted.

        Raises:
            ConfigError: The files are not usable; the previous ones stay in use.
        """
        try:
            is_changed = self._load(files, optional_ports)
        except BaseException:
            self.numbers["tls_reload_failed"] = 1
            raise
        self.numbers["certificate_expiry_time_seconds"] = min([self._expiry_s, *_expiries_in(watched)])
        return is_changed

    def _load(self, files: tuple[str, str, str], optional_ports: Collection[str]) -> bool:
        try:
            source = [Path(file).read_bytes() for file in files], optional_ports
        except OSError as cause:
            raise ConfigError(f"tls: cannot read {cause.filename}: {cause.strerror}") from cause
        if is_changed := source != self._source:
            self._replace(files, optional_ports)
            self._source = source
        self.numbers["tls_reload_failed"] = 0
        return is_changed

    def _replace(self, files: tuple[str, str, str], optional_ports: Collection[str]) -> None:
        contexts = {"dial": client_context(*files)}
        for port, protocols in _PROTOCOLS.items():
            contexts[port] = server_context(*files, needs_certificate=port not in optional_ports)
            contexts[port].set_alpn_protocols(protocols)
        contexts["etcd"].minimum_version = ssl.TLSVersion.TLSv1_2  # older clients, such as etcdctl 3.5.1, stop there
        try:
            expiry = self._verify(files)
        except ConfigError as cause:
            if self._contexts:
                raise
            log.warning("%s", cause)  # at the start there is nothing better to use
            expiry, self.problem = 0, str(cause)
        self._contexts, self._lists = contexts, lists_in(Path(files[2]))
        ends = [_expiry_of(authority) for authority in contexts["dial"].get_ca_certs()]
        self._expiry_s = min([expiry, *ends])
        self._note_expiry_of_lists()

    def _note_expiry_of_lists(self) -> None:
        """After that time, all certificates of an authority are refused. Only its newest list counts."""
        newest = dict(sorted((one.issuer, one.expiry_s) for one in self._lists if one.expiry_s is not None))
        if newest:
            self.numbers["revocation_list_expiry_time_seconds"] = min(newest.values())
        else:
            self.numbers.pop("revocation_list_expiry_time_seconds", None)

    def _verify(self, files: tuple[str, str, str]) -> int:
        """Connect to this node in memory, as a peer would; return when the first certificate of its chain expires."""
        name, host = self._identity or (None, None)
        dialing = client_context(*files) if name else client_context("", "", files[2])
        dialing.check_hostname = host is not None
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = dialing.wrap_bio(back, there, server_hostname=host)
        server = server_context(*files, needs_certificate=False).wrap_bio(there, back, server_side=True)
        try:
            for side in (client, server) * 3:
                with contextlib.suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLError as cause:
            reason = getattr(cause, "verify_message", cause)
            raise ConfigError(f"tls: {files[0]} is not valid under {files[2]}: {reason}") from cause
        certificate: Any = client.getpeercert()
        if name and not any(("commonName", name) in part for part in certificate["subject"]):
            raise ConfigError(f"tls: the common name of {files[0]} must be {name}")
        return min(one.expiry_s for one in _chain_of(client))


def _chain_of(connection: Any) -> list[Certificate]:
    """Return the verified certificates of a peer. A resumed session has only its own."""
    if chain := connection.get_verified_chain():
        return [parse_certificate(der) for der in chain]
    return [parse_certificate(connection.getpeercert(binary_form=True))]


def _expiries_in(file: str) -> list[int]:
    """Return none for a file that is not usable, which the process that needs it reports."""
    try:
        return [certificate.expiry_s for certificate in certificates_in(Path(file).read_bytes())] if file else []
    except OSError, ValueError, IndexError:
        return []


def _expiry_of(certificate: Any) -> int:
    return int(ssl.cert_time_to_seconds(certificate["notAfter"]))
