"""Parses numeric arguments with the rules and error messages of Redis."""

from collections.abc import Sequence
from math import isinf, isnan
from typing import Final

from quorate.base.common.reply import CommandError, wrong_arity

INT_MIN: Final = -(1 << 63)
INT_MAX: Final = (1 << 63) - 1
# Enough for any float without an exponent: the largest has 309 digits, the smallest starts with 324 zeros.
_REAL_BYTES_MAX: Final = 512


def syntax_error() -> CommandError:
    """Return the error for invalid options."""
    return CommandError("ERR", "syntax error")


def arity_error(args: Sequence[bytes]) -> CommandError:
    """Return the error for a number of arguments that the command table allows, but the command does not."""
    return CommandError("ERR", wrong_arity(args[0]).text)


def is_integer(text: bytes) -> bool:
    """Return whether text is an integer in canonical form: no `+`, no leading zeros or spaces."""
    digits = text[1:] if text[:1] == b"-" else text
    if not digits.isdigit() or len(digits) > 19:
        return False
    return digits[0] != 48 or text == b"0"


def integer(text: bytes, error: str = "value is not an integer or out of range", *, minimum: int = INT_MIN) -> int:
    """Parse a 64-bit signed integer; raise CommandError with the given message if it is invalid or too small."""
    if is_integer(text):
        value = int(text)
        if minimum <= value <= INT_MAX:
            return value
    raise CommandError("ERR", error)


def real(text: bytes, error: str = "value is not a valid float") -> float:
    """Parse a float; raise CommandError with the given message if it is invalid or NaN. Infinity is valid."""
    # Python accepts underscores and surrounding spaces, C does not.
    if 0 < len(text) <= _REAL_BYTES_MAX and b"_" not in text and not text[:1].isspace() and not text[-1:].isspace():
        try:
            value = float(text)
        except ValueError:
            value = hexadecimal(text)
        # Numbers that overflow or underflow are refused, like ERANGE in C.
        is_out_of_range = (isinf(value) and b"n" not in text.lower()) or (value == 0.0 and _has_weight(text))
        if not isnan(value) and not is_out_of_range:
            return value
    raise CommandError("ERR", error)


def _has_weight(text: bytes) -> bool:
    """Return whether the mantissa of a number has a digit other than zero."""
    digits = text.lower().partition(b"p" if b"x" in text.lower() else b"e")[0]
    return any(digit in b"123456789abcdef" for digit in digits)


def hexadecimal(text: bytes) -> float:
    """Parse a C hexadecimal float; return NaN if it is invalid."""
    if b"x" not in text and b"X" not in text:
        return float("nan")
    try:
        return float.fromhex(text.decode("ascii"))
    except ValueError, OverflowError:
        return float("nan")
