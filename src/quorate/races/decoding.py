"""Opens the values that frameworks encode: sessions, signed cookies, JSON web tokens and pickles.

A signature covers a time, so the encoded text differs between any two runs, and would hide a change of its content.
"""

import base64
import contextlib
import json
import pickle
import re
import zlib
from typing import Any, Final

# A leading dot marks compressed data.
_DATA: Final = r"(?P<data>\.?[\w-]++)"
_SIGNATURE: Final = r"[\w-]{27,}+"
_SIGNED: Final = (
    re.compile(rf"(?<![\w-]){_DATA}:[0-9A-Za-z]{{6}}:{_SIGNATURE}", re.ASCII),  # django.core.signing
    # A JSON web token, whose header begins with "alg" or "typ".
    re.compile(rf"(?<![\w-])eyJ(?:hbGci|0eXAi)[\w-]++\.{_DATA}\.{_SIGNATURE}", re.ASCII),
    # A session of Starlette, which is JSON in the standard alphabet of base64.
    re.compile(rf"\A(?P<data>eyJ[\w+/]++=*+)\.[\w-]{{6}}\.{_SIGNATURE}", re.ASCII),
    re.compile(rf"(?<![\w-]){_DATA}\.[\w-]{{6}}\.{_SIGNATURE}", re.ASCII),  # itsdangerous, as in Flask's sessions
)
# Each of them has this, which is much faster to look for in a page.
_MAY_BE_SIGNED: Final = re.compile(r"[:.][\w-]{27}", re.ASCII)
# The hash of a password from bcrypt or passlib. Its dots are random letters, and do not separate words.
_CRYPT: Final = re.compile(r"\$(?:2[abxy]|[156]|bcrypt-sha256|pbkdf2[\w-]*+)\$[\w$=,./]{20,}+", re.ASCII)
_PICKLE_STARTS: Final = (b"\x80\x02", b"\x80\x03", b"\x80\x04", b"\x80\x05")
# The same in base64, as Django's database cache writes them.
_PICKLE_TEXT_STARTS: Final = ("gASV", "gAWV")
# The same as PostgreSQL prints a `bytea`.
_PICKLE_HEX_STARTS: Final = tuple(rf"\x{start.hex()}" for start in _PICKLE_STARTS)


def decoded(value: str | bytes) -> Any:
    """Return the content of a value, or the value itself. Only the application under proof has written it."""
    with contextlib.suppress(Exception):  # a pickle can raise anything
        if isinstance(value, bytes) and value.startswith(_PICKLE_STARTS):
            return pickle.loads(value)
        if isinstance(value, str) and value.startswith(_PICKLE_TEXT_STARTS):
            return pickle.loads(base64.b64decode(value))
        if isinstance(value, str) and value.startswith(_PICKLE_HEX_STARTS):
            return pickle.loads(bytes.fromhex(value[2:]))
    try:
        text = value if isinstance(value, str) else value.decode()
    except UnicodeDecodeError:
        return bytes.hex(value)  # type: ignore[arg-type]  # only bytes are decoded
    if (content := _from_json(text)) is not None:
        return content
    opened = _CRYPT.sub(lambda found: found[0].replace(".", "+"), text)
    for pattern in _SIGNED if _MAY_BE_SIGNED.search(opened) else ():
        opened = pattern.sub(_content_of, opened)
    if (content := _from_json(opened)) is not None:
        return content
    return opened if isinstance(value, str) else opened.encode()


def _from_json(text: str) -> object:
    with contextlib.suppress(ValueError):
        if text.startswith(("{", "[")):
            return json.loads(text)
    return None


def _content_of(signed: re.Match[str]) -> str:
    text = signed["data"]
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(".") + "==")
        if text.startswith("."):
            data = zlib.decompress(data)
        return json.dumps(decoded(data) if data.startswith(_PICKLE_STARTS) else json.loads(data), default=str)
    except ValueError, TypeError, zlib.error:
        return f"{text}:signed"
