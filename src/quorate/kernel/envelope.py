"""An envelope for every serialized value: its kind, version, length and checksum.

Layout (all integers little endian):

    "Q"  version (1 byte)  kind length (1 byte)  kind (ASCII)  payload length (LEB128)  payload  CRC-32C (4 bytes)

The checksum covers everything before it. The overhead of a small value is 8 bytes plus the length of its kind. Versions
are counted per kind: a reader accepts every version up to the newest it knows and rejects later ones with
`UnknownVersion`.

Source: LEB128 as in DWARF 5, section 7.6; CRC-32C as in RFC 3720, section 12.1.
"""

from typing import Any, Final, Generic, TypeVar

import google_crc32c

from quorate.kernel.codec import Codec, Malformed
from quorate.kernel.errors import UsageError

T = TypeVar("T")

MAGIC: Final = 0x51
KIND_BYTES_MAX: Final = 32
VERSION_MAX: Final = 255
_CRC_BYTES: Final = 4
# Five groups of seven bits: payloads below 32 GiB, and a limit on how far a forged length is read.
_LENGTH_BYTES_MAX: Final = 5


class Undecodable(UsageError):
    """The bytes are not the value that the caller asked for; the subclass gives the reason."""

    code = "UNDECODABLE"


class Truncated(Undecodable):
    """The bytes end before the value is complete."""

    code = "TRUNCATED"


class ForeignBytes(Undecodable):
    """The bytes are another kind of value, or not an envelope."""

    code = "FOREIGNBYTES"


class UnknownVersion(Undecodable):
    """The bytes are of the right kind, but in a newer encoding than this program can read."""

    code = "UNKNOWNVERSION"


class Damaged(Undecodable):
    """The bytes are of the right kind and length, but the checksum does not match."""

    code = "DAMAGED"


class BadContent(Undecodable):
    """The bytes are intact but not a valid value: the writer is faulty or hostile."""

    code = "BADCONTENT"


def seal(kind: str, version: int, payload: bytes) -> bytes:
    """Return the payload in an envelope with its kind, version, length and checksum.

    Args:
        kind: 1 to 32 ASCII characters, for example `"or-set"`.
        version: version of this kind's payload, 1 to 255.
        payload: the encoded value.

    Complexity: O(len(payload)).

    Example:
        >>> unseal("note", seal("note", 1, b"hello"))
        (1, b'hello')
    """
    name = kind.encode("ascii")
    assert 1 <= len(name) <= KIND_BYTES_MAX, "a kind has 1 to 32 characters"
    assert 1 <= version <= VERSION_MAX, "a version fits one byte and starts at 1"
    body = bytes((MAGIC, version, len(name))) + name + _leb128(len(payload)) + payload
    return body + _crc(body)


def unseal(kind: str, data: bytes | bytearray | memoryview, *, newest: int = 1) -> tuple[int, bytes]:
    """Return the version and payload in an envelope.

    Args:
        kind: the expected kind.
        data: exactly one envelope.
        newest: the newest version that the caller can read; versions from 1 to this one are accepted.

    Raises:
        Truncated: the bytes end too early.
        ForeignBytes: another kind, not an envelope, or extra bytes after the envelope.
        UnknownVersion: a version above `newest`, or 0.
        Damaged: the checksum does not match.

    Complexity: O(len(data)).
    """
    raw = bytes(data)
    name = kind.encode("ascii")
    if raw[:1] not in {b"", bytes((MAGIC,))}:
        raise ForeignBytes(f"expected a {kind}, found bytes that are not an envelope")
    if len(raw) < 3:
        raise Truncated(f"a {kind} needs at least {8 + len(name)} bytes, found {len(raw)}")
    version, name_end = raw[1], 3 + raw[2]
    if len(raw) < name_end and name.startswith(raw[3:]):
        raise Truncated(f"a {kind} ends within its own name")
    if raw[3:name_end] != name:
        raise ForeignBytes(f"expected a {kind}, found a {raw[3:name_end].decode('ascii', 'replace')!r}")
    payload_start, payload_bytes = _read_leb128(kind, raw, name_end)
    payload_end = payload_start + payload_bytes
    if len(raw) < payload_end + _CRC_BYTES:
        raise Truncated(f"a {kind} needs {payload_end + _CRC_BYTES} bytes, found {len(raw)}")
    if payload_end + _CRC_BYTES < len(raw):
        raise ForeignBytes(f"{len(raw) - payload_end - _CRC_BYTES} bytes follow the end of a {kind}")
    if _crc(raw[:payload_end]) != raw[payload_end:]:
        raise Damaged(f"the checksum of a {kind} does not match")
    # Last, so that a damaged version byte is not reported as a newer program.
    if not 1 <= version <= newest:
        raise UnknownVersion(f"a {kind} has version {version}; this program reads versions 1 to {newest}")
    return version, raw[payload_start:payload_end]


class Envelope(Generic[T]):
    """Encodes and decodes values of one kind whose payload is one type as MessagePack.

    Example:
        >>> notes = Envelope("note", 1, list[str])
        >>> notes.decode(notes.encode(["a", "b"]))
        ['a', 'b']
    """

    def __init__(self, kind: str, version: int, form: Any) -> None:  # Any: typing has no spelling for "a type form"
        self.kind = kind
        self.version = version
        self._codec: Codec[T] = Codec(form)

    def encode(self, value: T) -> bytes:
        """Return the envelope of a value. Complexity: O(size of the value)."""
        return seal(self.kind, self.version, self._codec.encode(value))

    def decode(self, data: bytes | bytearray | memoryview) -> T:
        """Return the value in an envelope.

        Only the type is checked here; callers check further constraints on the value.

        Raises:
            Undecodable: the bytes are not such a value; the subclass gives the reason.

        Complexity: O(len(data)).
        """
        _, payload = unseal(self.kind, data, newest=self.version)
        try:
            return self._codec.decode(payload)
        except Malformed as cause:
            raise BadContent(f"the payload of a {self.kind} is invalid: {cause}") from cause


def _crc(data: bytes) -> bytes:
    checksum: int = google_crc32c.value(data)
    return checksum.to_bytes(_CRC_BYTES, "little")


def _leb128(value: int) -> bytes:
    groups = bytearray()
    while value >= 0x80:
        groups.append(value & 0x7F | 0x80)
        value >>= 7
    groups.append(value)
    assert len(groups) <= _LENGTH_BYTES_MAX, "a payload is below 32 GiB"
    return bytes(groups)


def _read_leb128(kind: str, raw: bytes, start: int) -> tuple[int, int]:
    """Return the offset after the number, and its value."""
    value = 0
    for place, group in enumerate(raw[start : start + _LENGTH_BYTES_MAX]):
        value |= (group & 0x7F) << (7 * place)
        if group < 0x80:
            return start + place + 1, value
    if len(raw) < start + _LENGTH_BYTES_MAX:
        raise Truncated(f"a {kind} ends within its length field")
    raise ForeignBytes(f"a {kind} has a length field above 32 GiB")
