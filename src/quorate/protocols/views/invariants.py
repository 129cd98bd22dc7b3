"""The safety properties of protocols with views, checked over all running nodes."""

from collections.abc import Sequence

from quorate.protocols.ordering import InvariantBroken
from quorate.protocols.raft import ClusterHistory, Raft, check_cluster


class ViewChecker:
    """Checks Raft's five properties, that witnesses have no entries, and that all replicas have a committed entry."""

    def __init__(self) -> None:
        self._history = ClusterHistory()
        self._checked: list[object] = []

    def __call__(self, machines: Sequence[Raft]) -> None:
        """Check the machines if they have changed; raise InvariantBroken."""
        current: list[object] = [(type(one.role), one.term, one.commit_index, one.log.entries[-1:]) for one in machines]
        if current == self._checked:
            return
        self._checked = current
        for machine in machines:
            view, index = machine.configuration.view, machine.commit_index
            if machine.log.entries and machine.node in machine.witnesses:
                raise InvariantBroken(f"witness {machine.node} holds entries")
            if view is not None and view.index <= index > self._history.last_committed:
                lacking = [one.node for one in machines if one.node in view.replicas and one.durable_index < index]
                if lacking:
                    raise InvariantBroken(f"in sync: node {machine.node} commits {index} without nodes {lacking}")
        check_cluster(machines, self._history)
