"""Reads the fields of certificates and revocation lists that `ssl` does not show (RFC 5280, 4.1 and 5.1).

A node needs no other package for TLS. Nothing is verified here: pass only what OpenSSL has loaded.
"""

import base64
import re
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from quorate.base.runtime.pem import revocation_lists

_CERTIFICATE: Final = re.compile(rb"^-----BEGIN CERTIFICATE-----([^-]*)-----END CERTIFICATE-----", re.MULTILINE)
_INTEGER: Final = 0x02
_UTC_TIME: Final = 0x17
_GENERALIZED_TIME: Final = 0x18
_SEQUENCE: Final = 0x30
_LONG_LENGTH: Final = 0x80


class _Field(NamedTuple):
    tag: int
    content: bytes


class Certificate(NamedTuple):
    """The issuer and the serial number are DER, and identify it together."""

    issuer: bytes
    serial: bytes
    expiry_s: int


class RevocationList(NamedTuple):
    """The certificates that one authority has revoked."""

    issuer: bytes
    serials: frozenset[bytes]
    expiry_s: int | None

    def has(self, certificate: Certificate) -> bool:
        """Return whether it revokes a certificate."""
        return certificate.issuer == self.issuer and certificate.serial in self.serials


def _fields(data: bytes) -> list[_Field]:
    fields, offset = [], 0
    while offset < len(data):
        tag, length = data[offset : offset + 2]
        offset += 2
        if length >= _LONG_LENGTH:
            width = length - _LONG_LENGTH
            length = int.from_bytes(data[offset : offset + width])
            offset += width
        fields.append(_Field(tag, data[offset : offset + length]))
        offset += length
    return fields


def _signed_fields(der: bytes) -> list[_Field]:
    whole = _fields(der)[0]
    return _fields(_fields(whole.content)[0].content)


def _seconds(time: _Field) -> int:
    text = time.content.decode()
    if time.tag == _UTC_TIME:
        text = ("20" if text < "50" else "19") + text
    return int(datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp())


def parse_certificate(der: bytes) -> Certificate:
    """Read one certificate."""
    fields = _signed_fields(der)
    if fields[0].tag != _INTEGER:  # the version is optional
        del fields[0]
    serial, _algorithm, issuer, validity, *_ = fields
    return Certificate(issuer.content, serial.content, _seconds(_fields(validity.content)[1]))


def certificates_in(pem: bytes) -> list[Certificate]:
    """Read all certificates of a text."""
    return [parse_certificate(base64.b64decode(text)) for text in _CERTIFICATE.findall(pem)]


def lists_in(authority: Path) -> list[RevocationList]:
    """Read all revocation lists of a file."""
    return [_parse_list(der) for der in revocation_lists(authority)]


def _parse_list(der: bytes) -> RevocationList:
    fields = _signed_fields(der)
    if fields[0].tag == _INTEGER:  # the version is optional
        del fields[0]
    _algorithm, issuer, _issued, *optional = fields
    expiry_s = next((_seconds(one) for one in optional if one.tag in (_UTC_TIME, _GENERALIZED_TIME)), None)
    entries = next((_fields(one.content) for one in optional if one.tag == _SEQUENCE), [])
    return RevocationList(issuer.content, frozenset(_fields(one.content)[0].content for one in entries), expiry_s)
