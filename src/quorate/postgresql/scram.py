"""SCRAM-SHA-256: the client's side of a login, and the stored form of a password.

Source: RFC 5802, RFC 7677, and RFC 4013 for passwords beyond ASCII.
"""

import base64
import hashlib
import hmac
import secrets
import stringprep
import unicodedata
from typing import Final

_ITERATION_COUNT: Final = 4_096  # PostgreSQL's default
_ITERATION_COUNT_MAX: Final = 1_000_000
_PROHIBITED: Final = (
    *(stringprep.in_table_a1, stringprep.in_table_c21_c22, stringprep.in_table_c3, stringprep.in_table_c4),
    *(stringprep.in_table_c5, stringprep.in_table_c6, stringprep.in_table_c7, stringprep.in_table_c8),
    stringprep.in_table_c9,
)


def _prepared(password: str) -> str:
    """Return a password after SASLprep. PostgreSQL uses one that SASLprep refuses as it is."""
    spaced = (" " if stringprep.in_table_c12(letter) else letter for letter in password)
    mapped = "".join(letter for letter in spaced if not stringprep.in_table_b1(letter))
    if not mapped or any(is_in(letter) for letter in mapped for is_in in _PROHIBITED):
        return password
    is_right_to_left = [stringprep.in_table_d1(letter) for letter in mapped]
    has_one_direction = is_right_to_left[0] and is_right_to_left[-1] and not any(map(stringprep.in_table_d2, mapped))
    return password if any(is_right_to_left) and not has_one_direction else unicodedata.normalize("NFKC", mapped)


def _signed(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")


def _keys(password: str, salt: bytes, iteration_count: int) -> tuple[bytes, bytes]:
    """Return the keys of the client and of the server."""
    salted = hashlib.pbkdf2_hmac("sha256", _prepared(password).encode(errors="surrogateescape"), salt, iteration_count)
    return _signed(salted, b"Client Key"), _signed(salted, b"Server Key")


def stored_password(password: str) -> str:
    """Return the form that `CREATE ROLE … PASSWORD` stores unchanged."""
    return _stored_form(password, secrets.token_bytes(16))


def is_stored_form(stored: str, password: str) -> bool:
    """Return whether `stored_password` could have returned a text for a password."""
    try:
        salt = base64.b64decode(stored.split("$")[1].partition(":")[2])
    except IndexError, ValueError:
        return False
    return stored == _stored_form(password, salt)


def _stored_form(password: str, salt: bytes) -> str:
    client_key, server_key = _keys(password, salt, _ITERATION_COUNT)
    parts = (base64.b64encode(part).decode() for part in (salt, hashlib.sha256(client_key).digest(), server_key))
    return "SCRAM-SHA-256${}:{}${}:{}".format(_ITERATION_COUNT, *parts)


class ScramLogin:
    """One exchange, without channel binding. Its methods raise ValueError if the server does not know the password."""

    def __init__(self, password: str) -> None:
        self._password = password
        self._nonce = secrets.token_hex(16).encode()
        self._server_signature = b""
        self.is_verified = False

    def first_message(self) -> bytes:
        """Return the client's first message. PostgreSQL takes the user from the startup message."""
        return b"n,,n=,r=" + self._nonce

    def final_message(self, challenge: bytes) -> bytes:
        """Return the answer to the server's first message."""
        nonce, salt, iterations = (field[2:] for field in challenge.split(b",")[:3])
        if not nonce.startswith(self._nonce) or not 0 < int(iterations) <= _ITERATION_COUNT_MAX:
            raise ValueError("its challenge is not valid")
        client_key, server_key = _keys(self._password, base64.b64decode(salt), int(iterations))
        answer = b"c=biws,r=" + nonce
        transcript = b",".join([self.first_message()[3:], challenge, answer])
        signature = _signed(hashlib.sha256(client_key).digest(), transcript)
        proof = bytes(key ^ mask for key, mask in zip(client_key, signature, strict=True))
        self._server_signature = b"v=" + base64.b64encode(_signed(server_key, transcript))
        return answer + b",p=" + base64.b64encode(proof)

    def verify(self, outcome: bytes) -> None:
        """Check the server's final message."""
        if not self._server_signature or not hmac.compare_digest(outcome, self._server_signature):
            raise ValueError("it does not know the password")
        self.is_verified = True
