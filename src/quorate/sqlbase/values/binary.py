"""Bytes, their encodings and hashes, and UUIDs."""

import base64
import hashlib
import hmac
import re
import struct
from typing import Final
from uuid import UUID

from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, invalid_input
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import SqlType, sql_error

_ESCAPE: Final = re.compile(rb"\\(\\|[0-3][0-7][0-7])?")
_ESCAPED: Final = {code: f"\\{code:03o}" for code in (0, *range(128, 256))} | {ord("\\"): "\\\\"}
_UUID: Final = re.compile(r"(?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4}")
_HASHES: Final = ("md5", "sha1", "sha224", "sha256", "sha384", "sha512")
_CODECS: Final = {"utf8": "utf-8", "latin1": "latin-1", "iso88591": "latin-1", "win1252": "cp1252"}
_WORD: Final = 2**32


def _unescaped(match: re.Match[bytes]) -> bytes:
    if not match[1]:
        raise invalid_input("bytea", match.string.decode())
    return b"\\" if match[1] == b"\\" else bytes([int(match[1], 8)])


def _chosen(name: str, *known: str) -> str:
    if name.lower() not in known:
        raise sql_error("22023", f'"{name:.200}" is not one of {", ".join(known)}')
    return name.lower()


@function("decode(text, text) -> bytea")
def _decode(text: str, encoding: str) -> bytes:
    encoding = _chosen(encoding, "hex", "base64", "escape")
    if encoding == "escape":
        return _ESCAPE.sub(_unescaped, text.encode())
    try:
        if encoding == "hex":
            return bytes.fromhex(text)
        return base64.b64decode(text.encode().translate(None, b" \t\r\n"), validate=True)
    except ValueError as error:
        raise sql_error("22023", f"invalid {encoding} data: {error}") from None


@function("encode(bytea, text) -> text")
def _encode(data: bytes, encoding: str) -> str:
    encoding = _chosen(encoding, "hex", "base64", "escape")
    if encoding == "base64":
        # Only a full line has an end.
        return base64.encodebytes(data).decode().removesuffix("\n" if len(data) % 57 else "")
    return data.hex() if encoding == "hex" else data.decode("latin-1").translate(_ESCAPED)


@function("convert_to(text, text) -> bytea", "convert_from(bytea, text) -> text")
def _convert(value: str | bytes, encoding: str) -> str | bytes:
    codec = _CODECS[_chosen(encoding.replace("-", ""), *_CODECS)]
    if isinstance(value, str):
        return value.encode(codec)
    if 0 in value:
        raise sql_error("22021", f'invalid byte sequence for encoding "{encoding}": 0x00')
    return value.decode(codec)


def _bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


@function("digest(text, text) -> bytea", "digest(bytea, text) -> bytea")
def _digest(value: str | bytes, name: str) -> bytes:
    return hashlib.new(_chosen(name, *_HASHES), _bytes(value), usedforsecurity=False).digest()


@function("hmac(text, text, text) -> bytea", "hmac(bytea, bytea, text) -> bytea")
def _hmac(value: str | bytes, key: str | bytes, name: str) -> bytes:
    return hmac.digest(_bytes(key), _bytes(value), _chosen(name, *_HASHES))


def _rotated(word: int, count: int) -> int:
    return (word << count | word >> 32 - count) % _WORD


@function("hashtext(text) -> int4")
def _hashtext(text: str) -> int:
    """Return the hash from which applications make keys of advisory locks: Bob Jenkins's lookup3."""
    data = text.encode()
    a = b = c = 0x9E3779B9 + len(data) + 3_923_095
    *blocks, last = struct.iter_unpack("<III", data + bytes(12 - len(data) % 12))
    for x, y, z in blocks:
        a, b, c = a + x, b + y, (c + z) % _WORD
        for count in (4, 6, 8, 16, 19, 4):
            a, b, c = b, c + b, (a - c) % _WORD ^ _rotated(c, count)
    a, b, c = a + last[0], (b + last[1]) % _WORD, c + (last[2] << 8)
    for count in (14, 11, 25, 16, 4, 14, 24):
        a, b, c = b, ((c ^ b) - _rotated(b, count)) % _WORD, a
    return int(b - _WORD * (b >= _WORD // 2))


@function("||(bytea, bytea) -> bytea")
def _bytea_append(left: bytes, right: bytes) -> bytes:
    return left + right


@function("get_byte(bytea, int4) -> int4")
def _get_byte(data: bytes, index: int) -> int:
    if not 0 <= index < len(data):
        raise sql_error("2202E", f"index {index} out of valid range, 0..{len(data) - 1}")
    return data[index]


@function("set_byte(bytea, int4, int4) -> bytea", is_storable=False)
def _set_byte(data: bytes, index: int, value: int) -> bytes:
    _get_byte(data, index)
    return data[:index] + bytes([value % 256]) + data[index + 1 :]


@function("int8send(int8) -> bytea", is_storable=False)
def _int8send(value: int) -> bytes:
    return value.to_bytes(8, signed=True)


def _parse_bytes(text: str) -> bytes:
    return _decode(text[2:], "hex") if text.startswith("\\x") else _decode(text, "escape")


def _parse_uuid(text: str) -> str:
    digits = text[1:-1] if text[:1] + text[-1:] == "{}" else text
    if not _UUID.fullmatch(digits):
        raise invalid_input("uuid", text)
    return digits.replace("-", "").lower()


declare("position(bytea, bytea) -> int4", "instr({all})")
declare("uuid_send(uuid) -> bytea", "unhex({0})")
for _name in ("text", "bytea"):
    declare(f"md5({_name}) -> text", "pg_encode(pg_digest({0}, 'md5'), 'hex')")
for _name in _HASHES[2:]:
    declare(f"{_name}(bytea) -> bytea", f"pg_digest({{0}}, '{_name}')")

FORMS["bytea"] = ValueForm(_parse_bytes, lambda data: "\\x" + data.hex())
FORMS["uuid"] = ValueForm(_parse_uuid, lambda x: f"{x[:8]}-{x[8:12]}-{x[12:16]}-{x[16:20]}-{x[20:]}", UUID)
for _name in ("bytes", "bytearray", "memoryview"):
    CLASSES[f"builtins.{_name}"] = PythonClass(SqlType("bytea"), bytes)
CLASSES["psycopg.Binary"] = PythonClass(SqlType("bytea"), lambda wrapper: bytes(wrapper.obj))
CLASSES["uuid.UUID"] = PythonClass(SqlType("uuid"), lambda value: value.hex)
