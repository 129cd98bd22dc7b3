"""Reads PEM files, for TLS contexts and for the certificate authority."""

import base64
import codecs
import re
from pathlib import Path
from typing import Final

REVOCATION_LIST: Final = re.compile(rb"-----BEGIN X509 CRL-----([^-]*)-----END X509 CRL-----\s*")


def plain_pem(path: Path) -> bytes:
    """Return a PEM file with LF, and without byte order marks. OpenSSL may silently skip a certificate after one."""
    # Such files are often joined with `cat`, which leaves marks in the middle.
    return path.read_bytes().replace(codecs.BOM_UTF8, b"").replace(b"\r\n", b"\n").replace(b"\r", b"\n")


def revocation_lists(authority: Path) -> list[bytes]:
    """Return the lists in the file of an authority, as DER."""
    return [base64.b64decode(text) for text in REVOCATION_LIST.findall(plain_pem(authority))]
