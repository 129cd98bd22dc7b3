"""Spreads ready jobs over the workers that wait, so that all run about as many. From format 4.

A worker takes only its share, and the others are woken for theirs. One of those may be dead or slow. So a share is
kept only briefly, and a worker that has left jobs to others asks again after that time.
"""

from bisect import bisect_right
from typing import Final

PATIENCE_MS: Final = 250
"""How long jobs are left for a worker that was woken."""


def shares_of(job_count: int, workers: list[tuple[int, int]]) -> list[int]:
    """Return how many jobs each worker gets, given its numbers of running jobs and of free places.

    It is as if each job went to a worker with the fewest; of those, to the first. Complexity: O(workers * log places).
    """

    def up_to(level: int) -> list[int]:
        return [min(max(0, level - running_count), free_count) for running_count, free_count in workers]

    levels = range(max(map(sum, workers), default=0) + 1)
    level = bisect_right(levels, job_count, key=lambda one: sum(up_to(one))) - 1
    shares = up_to(level)
    left_count = job_count - sum(shares)
    for index, more in enumerate(up_to(level + 1)):
        if left_count and more > shares[index]:
            shares[index], left_count = more, left_count - 1
    return shares
