"""Old functions of the comparisons."""

import math
from collections.abc import Sequence

from quorate.kernel.errors import UsageError
from quorate.lab.compare.results import Service
from quorate.lab.compare.scenarios import Scenario


def quantile(ordered: Sequence[float], share: float) -> float:
    """Return the smallest of some ascending values that a share of them does not exceed; NaN if there are none."""
    if not ordered:
        return math.nan
    return ordered[min(len(ordered) - 1, max(0, math.ceil(share * len(ordered)) - 1))]


def miss_probability(n: int, r: int, w: int, *, version_count: int = 1) -> float:
    """Return the probability that a read misses the last versions, if both quorums are drawn at random.

    Source: Bailis et al. 2012, section 3.1, equation 2.
    """
    if not (1 <= r <= n and 1 <= w <= n):
        raise UsageError(f"r and w must be between 1 and n = {n}, got {r} and {w}")
    return (math.comb(n - w, r) / math.comb(n, r)) ** version_count


def side_of(self: Scenario, node: int) -> str:
    """Return the side that the clients of a node count for."""
    return next(name for name, nodes in self.sides.items() if node in nodes)


def share(self: Service) -> float:
    """Return the share of the operations that were served; 1 if there were no operations."""
    return self.served / self.asked if self.asked else 1.0
