"""Random numbers that are the same on every replica: a stream that depends only on its seed."""

from typing import Final

_MASK: Final = (1 << 64) - 1


class Stream:
    """SplitMix64: small, fast to seed, and good enough to select members.

    Source: Steele, Lea & Flood 2014, "Fast splittable pseudorandom number generators", figure 17.
    """

    __slots__ = ("_state",)

    def __init__(self, *seeds: int) -> None:
        """Combine numbers into a seed; their order matters."""
        self._state = 0
        for seed in seeds:
            self._state = (self._state ^ seed) & _MASK
            self._state = self.next()

    def next(self) -> int:
        """Return the next 64 bits."""
        self._state = (self._state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self._state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return mixed ^ (mixed >> 31)

    def below(self, bound: int) -> int:
        """Return a number in [0, bound). The bias is below bound / 2**64 and negligible."""
        assert bound > 0, "the bound is positive"
        return self.next() % bound

    def sample(self, count: int, bound: int) -> list[int]:
        """Return `count` distinct numbers below `bound`, in the order drawn.

        Complexity: O(count), with a Fisher-Yates shuffle that stores only the moved positions.
        """
        assert count <= bound, "the sample is not larger than the population"
        moved: dict[int, int] = {}
        drawn: list[int] = []
        for position in range(count):
            other = position + self.below(bound - position)
            drawn.append(moved.get(other, other))
            moved[other] = moved.get(position, position)
        return drawn
