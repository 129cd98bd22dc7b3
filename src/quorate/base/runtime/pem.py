"""Reads PEM files, for TLS contexts and for the certificate authority."""

import base64
import re
from pathlib import Path
from typing import Final

from quorate.kernel import decode_leniently

REVOCATION_LIST: Final = re.compile(rb"-----BEGIN X509 CRL-----([^-]*)-----END X509 CRL-----\s*")


def plain_pem(path: Path) -> bytes:
    """Return a PEM file as UTF-8 with LF. OpenSSL may silently skip a certificate after a byte order mark."""
    return decode_leniently(path.read_bytes()).encode()


def revocation_lists(authority: Path) -> list[bytes]:
    """Return the lists in the file of an authority, as DER."""
    return [base64.b64decode(text) for text in REVOCATION_LIST.findall(plain_pem(authority))]
