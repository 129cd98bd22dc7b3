"""Finds out whether TLS in this process has a hybrid post-quantum key exchange.

OpenSSL prefers X25519MLKEM768 since version 3.5, as a client and as a server. So no context of Quorate may choose its
groups: `set_ecdh_curve` would turn that off. The version alone does not tell, because the system's configuration can
remove a group and a provider can add one. So this reads what a real ClientHello offers (RFC 8446, section 4.1.2).
"""

import contextlib
import ssl
from io import BytesIO
from typing import Final

_HYBRID_GROUPS: Final = {0x11EB: "SecP256r1MLKEM768", 0x11EC: "X25519MLKEM768", 0x11ED: "SecP384r1MLKEM1024"}
_SUPPORTED_GROUPS: Final = 10
# The headers of the record and of the message, the version, and the random bytes.
_FIXED_BYTES: Final = 5 + 4 + 2 + 32


def describe_key_exchange() -> str:
    """Return "yes" or "no", with the reason."""
    for group in _offered_groups():
        if group in _HYBRID_GROUPS:
            return f"yes, TLS offers {_HYBRID_GROUPS[group]} ({ssl.OPENSSL_VERSION})"
    if ssl.OPENSSL_VERSION_INFO >= (3, 5):
        return f"no, the configuration of {ssl.OPENSSL_VERSION} leaves it out; add X25519MLKEM768 to its Groups"
    return f"no, this Python has {ssl.OPENSSL_VERSION}; use one with OpenSSL 3.5 or later"


def _offered_groups() -> list[int]:
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
            ssl.MemoryBIO(), sent, server_hostname="localhost"
        ).do_handshake()
    hello = BytesIO(sent.read()[_FIXED_BYTES:])
    for length_bytes in (1, 2, 1):  # the session, the ciphers, the methods of compression
        _vector(hello, length_bytes)
    extensions = BytesIO(_vector(hello, 2))
    while kind := extensions.read(2):
        content = _vector(extensions, 2)
        if int.from_bytes(kind) == _SUPPORTED_GROUPS:
            return [int.from_bytes(content[at : at + 2]) for at in range(2, len(content), 2)]
    return []


def _vector(source: BytesIO, length_bytes: int) -> bytes:
    return source.read(int.from_bytes(source.read(length_bytes)))
