"""Groups of prime order, written additively: the one of Ed25519, and a cheap one for simulations."""

from abc import ABC, abstractmethod
from functools import cache
from hashlib import sha256
from typing import Any, ClassVar

from quorate.kernel.errors import ConfigError


@cache
def sodium() -> Any:  # Any: a module
    """Return the functions of libsodium. Raise ConfigError if the extra is not installed."""
    try:
        from nacl import bindings
    except ImportError as cause:
        raise ConfigError("signatures need the package PyNaCl: install Quorate with the extra 'bft'") from cause
    return bindings


class Group(ABC):
    """A group whose elements, called points, are bytes."""

    ORDER: ClassVar[int]

    @abstractmethod
    def hashed(self, data: bytes) -> bytes:
        """Return a point whose logarithm is not known."""

    @abstractmethod
    def is_point(self, data: bytes) -> bool:
        """Return whether bytes are the encoding of a point other than the neutral one."""

    @abstractmethod
    def sum(self, *terms: tuple[int, bytes]) -> bytes:
        """Return the sum of factor times point. Factors are in [1, ORDER), and points pass `is_point`."""


class Ed25519Group(Group):
    """The subgroup of prime order of the curve Ed25519."""

    ORDER = 2**252 + 27742317777372353535851937790883648493

    def hashed(self, data: bytes) -> bytes:
        """Return the sum of two mapped points, because one is not uniform (RFC 9380, section 3)."""
        points = [sodium().crypto_core_ed25519_from_uniform(sha256(half + data).digest()) for half in (b"0", b"1")]
        return bytes(sodium().crypto_core_ed25519_add(*points))

    def is_point(self, data: bytes) -> bool:
        """Return whether the encoding is canonical and the point is in the subgroup."""
        return len(data) == 32 and bool(sodium().crypto_core_ed25519_is_valid_point(data))

    def sum(self, *terms: tuple[int, bytes]) -> bytes:
        """Return the sum of factor times point."""
        total = b""
        for factor, point in terms:
            term = sodium().crypto_scalarmult_ed25519_noclamp(factor.to_bytes(32, "little"), point)
            total = sodium().crypto_core_ed25519_add(total, term) if total else term
        return total


class SimulatedGroup(Group):
    """Integers modulo a prime. Logarithms are easy in it, but simulated liars do not compute them."""

    ORDER = 2**61 - 1

    def hashed(self, data: bytes) -> bytes:
        """Return a hash modulo the order."""
        return self.sum((1, sha256(data).digest()))

    def is_point(self, data: bytes) -> bool:
        """Return whether the number is in range."""
        return len(data) == 8 and 0 < int.from_bytes(data) < self.ORDER

    def sum(self, *terms: tuple[int, bytes]) -> bytes:
        """Return the sum of factor times point."""
        return (sum([factor * int.from_bytes(point) for factor, point in terms]) % self.ORDER).to_bytes(8)
