"""Two phases: safety under every permitted fault, then progress of a healthy quorum with all other nodes dead.

A system must not pass by doing nothing, so the second phase requires progress within a bound.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.kernel import Duration, milliseconds
from quorate.sim.choices import Stream
from quorate.sim.failures import SimulationError
from quorate.sim.nemesis import Nemesis
from quorate.sim.partitions import shuffled

PERIOD: Final = milliseconds(10)


class NoProgress(SimulationError):
    """A healthy quorum made no progress within the bound."""

    code = "NOPROGRESS"


def choose_quorum(nodes: Sequence[int], dice: Stream, count: int = 0) -> list[int]:
    """Return `count` nodes, drawn and sorted; 0: a bare majority."""
    return sorted(shuffled(nodes, dice)[: count or len(nodes) // 2 + 1])


def demand_progress(
    nemesis: Nemesis,
    is_done: Callable[[], bool],
    *,
    quorum: Sequence[int] | None = None,
    bound: Duration,
    period: Duration = PERIOD,
) -> int:
    """End the faults, keep a quorum, and run until there is progress; return the time it took in nanoseconds.

    Args:
        nemesis: controls the faults and the nodes.
        is_done: returns whether the required progress was made.
        quorum: the nodes to keep; None: a drawn majority.
        bound: maximum simulated time.
        period: interval between calls of `is_done`.

    Raises:
        NoProgress: no progress within the bound.
        ProgramFailed: a program raised an exception.
    """
    world = nemesis.world
    kept = quorum if quorum is not None else choose_quorum(sorted(nemesis.targets), world.choices.stream("quorum"))
    nemesis.mend(keep=kept)
    began_at = world.now
    while not is_done():
        if world.now - began_at >= bound:
            raise NoProgress(f"nodes {list(kept)} are healthy but made no progress within {bound / 1e9:.3f} s")
        world.run_for(period)
    return world.now - began_at
