"""What campaigns need for designs with views, and for those that answer before they commit."""

from collections.abc import Callable, Sequence

from quorate.kernel import Output, milliseconds
from quorate.lab.campaigns.options import Failed
from quorate.protocols.ordering import Committed, Entry, Replicator, Tentative
from quorate.sim import Nemesis, World

_STEP_COUNT = 200


def await_full_views(world: World, nemesis: Nemesis, machines: Callable[[], Sequence[Replicator]], count: int) -> None:
    """Heal everything, and wait until the leaders of `count` groups have readmitted all replicas; raise Failed.

    Only then can any node fail: a replica that is not in sync cannot take over.
    """
    nemesis.mend()
    calm_count = 0
    for _ in range(_STEP_COUNT):
        world.run_for(milliseconds(100))
        calm_count = calm_count + 1 if sum(map(_leads_all, machines())) == count else 0
        if calm_count == 7:  # two reviews, so that no earlier fault still leads to a removal
            return
    raise Failed("no progress", f"all nodes are healthy, but some are not in sync after {_STEP_COUNT // 10} s")


def _leads_all(machine: Replicator) -> bool:
    view = machine.configuration.view
    if view is None or machine.role_name != "leader" or machine.commit_index < view.index:
        return False
    return set(machine.configuration.voters) <= {*view.replicas, *view.witnesses}


class Losses:
    """Finds tentative entries that were never committed. A run without one must be linearizable in every mode."""

    def __init__(self) -> None:
        self.uncommitted: set[tuple[int, Entry]] = set()

    def note(self, group: int, output: Output) -> None:
        """Handle an output of any node."""
        if isinstance(output, Tentative):
            self.uncommitted.update((group, entry) for entry in output.entries)
        elif self.uncommitted and isinstance(output, Committed):
            self.uncommitted.difference_update((group, entry) for entry in output.entries)
