"""Glob patterns for KEYS, SCAN, PSUBSCRIBE and CONFIG GET."""

import re
from collections.abc import Callable, Collection
from typing import Final

from quorate.base.common.limits import Limits
from quorate.base.common.reply import CommandError

PATTERN_BYTES_MAX: Final = 512
"""Longer patterns with special characters match nothing, because compiling them would take too long."""
_SEARCHED_BYTES_MAX: Final = 1_024
_STEPS_PER_ELEMENT: Final = 64
_SPECIAL: Final = re.compile(rb"[*?\[\\]")
_RUNS: Final = re.compile(rb"\x01+")


def fixed_prefix(pattern: bytes) -> bytes:
    """Return what every match of a pattern starts with."""
    return _SPECIAL.split(pattern, 1)[0]


def check_cost(element_count: int) -> None:
    """Raise CommandError if matching costs more than a command may. For commands that run outside of a store."""
    if element_count > (limit := Limits().command_element_count_max):
        raise CommandError(
            "TOOLARGE", f"matching costs {element_count}, the limit is {limit}; use a simpler pattern or a lower COUNT"
        )


class Glob:
    r"""A pattern of `*`, `?`, `[ab-c]`, `[^a]` and `\x`, with the meaning they have in Redis.

    Segments between stars have a fixed length, so taking the leftmost match of each is always correct. Matching never
    backtracks over a star and costs O(length of the name × length of the longest segment).

    Example:
        >>> Glob(b"user:*:[0-9]").matches(b"user:anna:7")
        True
    """

    def __init__(self, pattern: bytes) -> None:
        self.prefix = fixed_prefix(pattern)
        self._is_exact = pattern == self.prefix
        self.is_prefix = pattern == self.prefix + b"*"
        self._pattern: re.Pattern[bytes] | None = None
        # Steps for each byte of a name, at worst. 0: only the start of a name is examined.
        self.weight = 0
        if not self._is_exact and not self.is_prefix and len(pattern) <= PATTERN_BYTES_MAX:
            segments = _segments(pattern)
            self._pattern = re.compile(_translate(segments), re.DOTALL)
            self.weight = max((2 + _overlap_count(segment) for segment in segments[1:] if segment), default=0)

    def select(self, names: Collection[bytes], spend: Callable[[int], None] = check_cost) -> list[bytes]:
        """Return the names that match, after passing the cost to `spend`."""
        spend(self.weight * sum(map(len, names)) // _STEPS_PER_ELEMENT)
        return list(filter(self.matches, names))

    def matches_cheaply(self, name: bytes) -> bool:
        """Like `matches`, where no command pays the cost: a long name that would have to be searched does not match."""
        return (not self.weight or len(name) <= _SEARCHED_BYTES_MAX) and self.matches(name)

    def matches(self, name: bytes) -> bool:
        """Return whether the whole name matches."""
        if self._is_exact:
            return name == self.prefix
        if self.is_prefix:
            return name.startswith(self.prefix)
        return self._pattern is not None and self._pattern.match(name) is not None


def _overlap_count(segment: list[bytes]) -> int:
    """Return how many attempts to match a segment can cover one byte: its places at which another one can begin."""
    wildcards = (b".", b"[")
    first = segment[0]
    return sum(piece == first or piece.startswith(wildcards) or first.startswith(wildcards) for piece in segment)


def _segments(pattern: bytes) -> list[list[bytes]]:
    """Return the parts between stars, with one regular expression for each byte that they match."""
    segments: list[list[bytes]] = [[]]
    position = 0
    while position < len(pattern):
        byte = pattern[position : position + 1]
        if byte == b"*":
            segments.append([])
        elif byte == b"?":
            segments[-1].append(b".")
        elif byte == b"[":
            position, piece = _translate_class(pattern, position + 1)
            segments[-1].append(piece)
        else:
            if byte == b"\\" and position + 1 < len(pattern):
                position += 1
                byte = pattern[position : position + 1]
            segments[-1].append(re.escape(byte))
        position += 1
    return segments


def _translate(segments: list[list[bytes]]) -> bytes:
    """Return the regular expression of a whole pattern."""
    texts = [b"".join(segment) for segment in segments]
    if len(texts) == 1:
        return texts[0] + rb"\Z"
    inner = b"".join(b"(?>.*?" + text + b")" for text in texts[1:-1] if text)
    return texts[0] + inner + b".*" + texts[-1] + rb"\Z"


def _translate_class(pattern: bytes, position: int) -> tuple[int, bytes]:
    """Return the position of the closing bracket and the regular expression of the class that begins at `position`."""
    is_negated = pattern[position : position + 1] == b"^"
    position += is_negated
    taken = bytearray(256)
    while position < len(pattern) and pattern[position] != 0x5D:
        if pattern[position] == 0x5C and position + 1 < len(pattern):
            position += 1
            taken[pattern[position]] = 1
        elif pattern[position + 1 : position + 2] == b"-" and position + 2 < len(pattern):
            low, high = sorted((pattern[position], pattern[position + 2]))
            taken[low : high + 1] = b"\1" * (high + 1 - low)
            position += 2
        else:
            taken[pattern[position]] = 1
        position += 1
    if is_negated:
        taken = bytearray(not value for value in taken)
    # Ranges, because compiling a class of single bytes takes about 35 times as long.
    ranges = [rb"\x%02x-\x%02x" % (run.start(), run.end() - 1) for run in _RUNS.finditer(taken)]
    return position, b"[" + b"".join(ranges) + b"]" if ranges else b"(?!)"
