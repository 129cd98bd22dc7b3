"""Arithmetic for INCRBYFLOAT. Redis uses C's `long double`, which has 80 bits on most machines.

This module uses exact fractions rounded to a 64-bit mantissa, so that all replicas get the same digits on any machine.
"""

import re
from decimal import Decimal
from fractions import Fraction
from typing import Final

from quorate.base.common.reply import CommandError

_MANTISSA_BITS: Final = 64
_NUMBER: Final = re.compile(rb"[+-]?(\d++\.?\d*+|\.\d+)([eE][+-]?\d{1,4})?\Z")
# As in Redis. The result of an addition has up to 4,951 characters.
_TEXT_BYTES_MAX: Final = 5_119
_INFINITE: Final = (b"inf", b"infinity")
# Numbers of this magnitude or more are infinite.
_MAGNITUDE_MAX: Final = Fraction(2) ** 16384


def extended(
    text: bytes,
    error: str = "value is not a valid float",
    infinite: str = "increment would produce NaN or Infinity",
) -> Fraction:
    """Parse a long double; raise CommandError with one of the given messages if it is invalid or infinite.

    Complexity: O(length of the text and of the exponent); both are limited.
    """
    if len(text) <= _TEXT_BYTES_MAX:
        if text.lower().lstrip(b"+-") in _INFINITE:
            raise CommandError("ERR", infinite)
        if _NUMBER.match(text):
            # Through Decimal, because int() refuses more than 4,300 digits.
            value = rounded(Fraction(Decimal(text.decode("ascii"))))
            if abs(value) < _MAGNITUDE_MAX:
                return value
    raise CommandError("ERR", error)


def rounded(value: Fraction) -> Fraction:
    """Return the nearest number with a 64-bit mantissa; ties go to the even one."""
    if not value:
        return value
    exponent = abs(value.numerator).bit_length() - value.denominator.bit_length() - _MANTISSA_BITS
    scaled = value / Fraction(2) ** exponent
    # The estimated exponent may be one too small; the mantissa must be below 2**64.
    if abs(scaled) >= 1 << _MANTISSA_BITS:
        exponent += 1
        scaled /= 2
    return round(scaled) * Fraction(2) ** exponent


def add(left: Fraction, right: Fraction) -> Fraction:
    """Return the sum of two long doubles; raise CommandError if it is infinite."""
    total = rounded(left + right)
    if abs(total) >= _MAGNITUDE_MAX:
        raise CommandError("ERR", "increment would produce NaN or Infinity")
    return total


def printed(value: Fraction) -> bytes:
    """Format a number with at most 17 decimal places and no trailing zeros.

    Example:
        >>> printed(add(extended(b"10.5"), extended(b"0.1")))
        b'10.6'
    """
    units = round(value * 10**17)
    whole, part = divmod(abs(units), 10**17)
    digits = f"{Decimal(whole)}.{part:017d}".rstrip("0").rstrip(".")
    return (f"-{digits}" if units < 0 else digits).encode()
