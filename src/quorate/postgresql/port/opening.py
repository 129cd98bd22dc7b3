"""Negotiates TLS with a client and with the server. Source: "Message Flow" in the manual of PostgreSQL."""

import base64
import hashlib
import re
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from quorate.postgresql.port import messages
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import Refusal, Request, Startup

_ALPN: Final = "postgresql"
_CERTIFICATE: Final = re.compile(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]*)-----END")


class Tls(NamedTuple):
    """The port's two sides of TLS."""

    for_clients: ssl.SSLContext
    for_server: ssl.SSLContext
    # Of the certificate. With channel binding, a login succeeds only at a server that has the same one.
    digest: bytes

    @staticmethod
    def load(certificate: str, key: str, settings: Mapping[str, str]) -> "Tls":
        """Read the files, and follow the settings of the server. Raise OSError."""
        for_clients = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for_clients.load_cert_chain(certificate, key, password="")  # without one, OpenSSL would ask the terminal
        for_clients.set_alpn_protocols([_ALPN])
        for_clients.minimum_version = _version(settings, "ssl_min_protocol_version", ssl.TLSVersion.TLSv1_2)
        for_clients.maximum_version = _version(settings, "ssl_max_protocol_version", ssl.TLSVersion.MAXIMUM_SUPPORTED)
        if ciphers := settings.get("ssl_ciphers"):
            for_clients.set_ciphers(ciphers)
        # As in PostgreSQL, sessions are neither resumed nor negotiated again.
        for_clients.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
        for_clients.num_tickets = 0
        # The server is on this machine, and SCRAM proves to each client that it knows the password. TLS is needed
        # because the server offers channel binding only with it.
        for_server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for_server.check_hostname = False
        for_server.verify_mode = ssl.CERT_NONE
        # The first certificate of the file is the port's own.
        if (found := _CERTIFICATE.search(Path(certificate).read_bytes())) is None:
            raise OSError("it was replaced while it was read")
        return Tls(for_clients, for_server, _digest(base64.b64decode(found[1])))

    def is_certificate_of(self, peer: ssl.SSLObject) -> bool:
        """Return whether the other side of a connection has the certificate of this port."""
        return _digest(peer.getpeercert(binary_form=True) or b"") == self.digest


def _version(settings: Mapping[str, str], name: str, default: ssl.TLSVersion) -> ssl.TLSVersion:
    versions = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}
    return versions.get(settings.get(name, "").lower(), default)


def _digest(certificate: bytes) -> bytes:
    return hashlib.sha256(certificate).digest()


async def read_request(client: Link, tls: Tls | None) -> Request:
    """Negotiate encryption with a client, and return what it asks for. Raise Refusal or OSError."""
    negotiable = {messages.TLS_REQUEST, messages.GSS_REQUEST}
    if await client.peek(1) == messages.TLS_HANDSHAKE:
        await _accept_direct_tls(client, tls)
    while True:
        packet = await client.take(messages.packet_size(await client.peek(messages.PACKET_BYTES_MIN)))
        if client.tls is not None or packet not in negotiable:
            break
        negotiable.remove(packet)
        if client.has_unread_bytes:  # an attacker on the network may have added them (CVE-2021-23214)
            raise Refusal(messages.PROTOCOL_VIOLATION, "received unencrypted data after a request for encryption")
        if packet == messages.TLS_REQUEST and tls is not None:
            client.write(b"S")
            await client.start_tls(tls.for_clients, is_server=True)
        else:
            client.write(b"N")
    request = messages.parse_packet(packet)
    # Before version 17, libpq never encrypts a cancel request.
    if isinstance(request, Startup) and tls is not None and client.tls is None:
        raise Refusal(messages.NOT_AUTHORIZED, "this port requires TLS; connect with sslmode=verify-full or require")
    return request


async def _accept_direct_tls(client: Link, tls: Tls | None) -> None:
    if tls is None:
        raise ConnectionError("the client would not understand an answer without TLS")
    if (await client.start_tls(tls.for_clients, is_server=True)).selected_alpn_protocol() != _ALPN:
        raise Refusal(messages.PROTOCOL_VIOLATION, f'direct TLS requires the ALPN protocol "{_ALPN}"')


async def open_server(server: Link, tls: Tls | None) -> Link:
    """Make a new connection ready for a startup packet, and return it. Raise OSError, and close it, if that fails."""
    try:
        if tls is not None:
            server.write(messages.TLS_REQUEST)
            if await server.take(1) != b"S" or server.has_unread_bytes:
                raise ConnectionError("it does not accept TLS")
            await server.start_tls(tls.for_server, is_server=False)
    except BaseException:
        server.abort()
        raise
    return server
