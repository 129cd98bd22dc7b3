"""A Reed-Solomon code: data becomes n stripes, of which any k restore it; n is at most 256.

The first k stripes are the data. Byte by byte, they define a polynomial over GF(256); stripe i is its value at i.

Source      Reed & Solomon 1960.
"""

from collections.abc import Mapping
from functools import cache
from itertools import accumulate
from typing import Final

_POWERS: Final = list(accumulate(range(254), lambda power, _: power << 1 ^ 0x11D * (power >> 7), initial=1))
_LOGARITHMS: Final = {power: exponent for exponent, power in enumerate(_POWERS)}


def encode(data: bytes, *, needed_count: int, stripe_count: int) -> list[bytes]:
    """Return the stripes. Complexity: O(n · bytes)."""
    width = len(data) // needed_count + 1
    padded = (data + b"\1").ljust(width * needed_count, b"\0")
    first = {place: padded[place * width : (place + 1) * width] for place in range(needed_count)}
    return [_stripe_at(place, first) for place in range(stripe_count)]


def decode(stripes: Mapping[int, bytes]) -> bytes:
    """Return the data from exactly k stripes by their places. Wrong stripes give wrong data, never an error."""
    return b"".join(_stripe_at(place, stripes) for place in range(len(stripes))).rstrip(b"\0")[:-1]


def _stripe_at(wanted: int, stripes: Mapping[int, bytes]) -> bytes:
    if wanted in stripes:
        return stripes[wanted]
    total = 0
    for place, stripe in stripes.items():
        weight = sum(_LOGARITHMS[wanted ^ other] - _LOGARITHMS[place ^ other] for other in stripes if other != place)
        total ^= int.from_bytes(stripe.translate(_products(weight % 255)))
    return total.to_bytes(max(map(len, stripes.values())))


@cache
def _products(exponent: int) -> bytes:
    return bytes([0, *(_POWERS[(_LOGARITHMS[value] + exponent) % 255] for value in range(1, 256))])
