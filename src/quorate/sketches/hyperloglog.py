"""HyperLogLog: estimate the number of different keys with a few kilobytes.

Among random 64-bit hashes, j leading zeros occur once in 2ʲ keys. The first bits of a hash select one of many
registers, which stores its largest number of zeros; the harmonic mean of the registers estimates the number of keys.
Merging takes the maximum of each register, so overlapping streams can be counted separately and together. Ranks are
counted in the 52 bits after the register's bits, so that NumPy gives the same results.

Source: Flajolet et al. 2007; estimator without tables and without bias at either end: Ertl 2017, algorithm 6.
"""

import math
from typing import TYPE_CHECKING, Final

from quorate.kernel import BadContent, Envelope
from quorate.sketches.common import PIECE, BadErrorRate, Incompatible
from quorate.sketches.filters import GrowingSketch

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

PRECISION_MIN: Final = 4
PRECISION_MAX: Final = 18
_RANK_BITS: Final = 52


class HyperLogLog(GrowingSketch):
    """Estimates the number of different keys.

    Example:
        >>> counter = HyperLogLog()
        >>> counter.add_many(range(100_000))
        >>> 99_000 < counter.estimate() < 101_000
        True
    """

    def __init__(self, *, precision: int = 14) -> None:
        """Create an empty counter with 2 to the power of `precision` registers; precision is from 4 to 18."""
        if not PRECISION_MIN <= precision <= PRECISION_MAX:
            raise BadErrorRate(f"precision must be from {PRECISION_MIN} to {PRECISION_MAX}, got {precision}")
        self.precision = precision
        self._registers = bytearray(1 << precision)
        self._rank_bits = min(_RANK_BITS, 64 - precision)
        self._shift = 64 - precision - self._rank_bits
        self._rank_mask = (1 << self._rank_bits) - 1

    @property
    def standard_error(self) -> float:
        """Relative standard error of the estimate."""
        return 1.04 / math.sqrt(len(self._registers))

    @property
    def registers(self) -> bytes:
        """The largest rank in each register."""
        return bytes(self._registers)

    @classmethod
    def from_registers(cls, registers: bytes | bytearray) -> "HyperLogLog":
        """Return the counter with these registers; raise `BadContent` if no counter has them."""
        precision = len(registers).bit_length() - 1
        if not PRECISION_MIN <= precision <= PRECISION_MAX or len(registers) != 1 << precision:
            raise BadContent("a HyperLogLog counter has the wrong number of registers for its precision")
        made = cls(precision=precision)
        if max(registers) > made._rank_bits + 1:
            raise BadContent("a HyperLogLog counter has an impossible register value")
        made._registers[:] = registers
        return made

    def _add_hashes(self, hashes: "NDArray[np.uint64]") -> None:
        import numpy as np

        own = np.frombuffer(self._registers, dtype=np.uint8)
        for start in range(0, len(hashes), PIECE):
            piece = hashes[start : start + PIECE]
            places = (piece >> np.uint64(64 - self.precision)).view(np.int64)
            rest = piece >> np.uint64(self._shift)
            rest &= np.uint64(self._rank_mask)
            # Floats below 2⁵³ are exact, and their exponent is the bit length.
            _, lengths = np.frexp(rest.astype(np.float64))
            ranks = (self._rank_bits + 1 - lengths).astype(np.uint8)
            np.maximum.at(own, places, ranks)

    def _add_hash(self, key_hash: int) -> None:
        place = key_hash >> 64 - self.precision
        rank = self._rank_bits + 1 - (key_hash >> self._shift & self._rank_mask).bit_length()
        held = self._registers[place]
        if held < rank:
            self._registers[place] = rank

    def estimate(self) -> float:
        """Return the estimated number of different keys. Complexity: O(registers)."""
        registers = len(self._registers)
        histogram = [0] * (self._rank_bits + 2)
        for rank in self._registers:
            histogram[rank] += 1
        if histogram[0] == registers:
            return 0.0
        total = registers * _tau(1 - histogram[-1] / registers)
        for rank in range(self._rank_bits, 0, -1):
            total = 0.5 * (total + histogram[rank])
        total += registers * _sigma(histogram[0] / registers)
        return registers * registers / (2 * math.log(2) * total) if total else math.inf

    def merge(self, other: "HyperLogLog") -> "HyperLogLog":
        """Return the counter of the keys of both; raise `Incompatible` for different precisions."""
        if self.precision != other.precision:
            raise Incompatible(f"counters of precision {self.precision} and {other.precision} cannot be merged")
        made = HyperLogLog(precision=self.precision)
        made._registers[:] = bytes(map(max, self._registers, other._registers))
        return made

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: precision and registers, one byte each."""
        return _ENVELOPE.encode((self.precision, bytes(self._registers)))

    @classmethod
    def from_bytes(cls, data: bytes) -> "HyperLogLog":
        """Return the counter in an envelope; raise `Undecodable` for other bytes."""
        precision, registers = _ENVELOPE.decode(data)
        if not PRECISION_MIN <= precision <= PRECISION_MAX or len(registers) != 1 << precision:
            raise BadContent("a HyperLogLog counter has the wrong number of registers for its precision")
        return cls.from_registers(registers)


_ENVELOPE: Envelope[tuple[int, bytes]] = Envelope("hyperloglog", 1, tuple[int, bytes])


def _sigma(x: float) -> float:
    """Return the sum of x^(2^k) · 2^(k-1), the correction for empty registers."""
    if x == 1:
        return math.inf
    y, z = 1.0, x
    while True:
        x *= x
        before, z = z, z + x * y
        y += y
        if z == before:
            return z


def _tau(x: float) -> float:
    """Return the corresponding correction for full registers."""
    if x in (0.0, 1.0):
        return 0.0
    y, z = 1.0, 1 - x
    while True:
        x = math.sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) ** 2 * y
        if z == before:
            return z / 3
