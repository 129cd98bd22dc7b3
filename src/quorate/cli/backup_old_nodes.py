"""What `backup restore` does and says so that the nodes of the old cluster do not serve.

The old nodes stop by themselves if they learn of the restore (`node/process/successor_watch.py`). Those that reach
neither a new node nor the repository must serve, because to them the loss of a member is an ordinary failure.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from quorate.cli.backup_options import location_for
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.node import backups
    from quorate.node.replication import Succession
    from quorate.node.server import Config


def check_stop_old_nodes(location: str, before_us: int | None, *, has_configs: bool) -> None:
    """Raise UsageError unless that option fits the others."""
    from quorate.node import backups

    if not has_configs:
        raise UsageError("--stop-old-nodes needs --config, because other restores are only for this machine")
    if (earlier := location_for(location, before_us)) != (present := location_for(location)):
        raise UsageError(
            f"that time is from before the restore of the cluster of {present}, so --stop-old-nodes would not stop its "
            f"nodes. Stop them yourself, and restore {earlier}"
        )
    root, number = backups.split_location(location)
    if number is not None:  # a copied cluster has the same numbers of directories as its original
        raise UsageError(
            f"--stop-old-nodes would stop the writers of all histories of {root}. If history {number} is that of "
            f"your cluster, run `quorate backup owner --choose {number}`, and restore {root}"
        )


def deal_with_old_nodes(
    successor: "backups.Successor", point: "backups.Point", nodes: "list[Config]", location: str, key_file: str
) -> None:
    """Leave the notices if the restore had --stop-old-nodes, and print what remains to be done."""
    if is_declared := successor.succession.is_declared:
        for line in leave_notices(successor.succession, [location, nodes[0].backups.repository], key_file):
            echo(line)
    old, new = point.backup.cluster.members, {node.node: node.redis.get(node.node, "") for node in nodes}
    for line in steps_against_old_nodes(old, new, is_declared=is_declared):
        echo(line)


def leave_notices(succession: "Succession", locations: Iterable[str], key_file: str) -> Iterator[str]:
    """Write to the repository of the old cluster, and yield lines about the result.

    The backups may have come from elsewhere, as those of a survivor do. So `locations` also has the repository of the
    new nodes, which `init --for-restore` has derived from the old one.
    """
    from quorate.base.runtime.encryption import KeyRing
    from quorate.node.backups.successor import leave_notice
    from quorate.node.process.lineage import ancestor_of

    if not succession.directories:
        yield "warning: this backup does not identify its node, so stop that node yourself"
        return
    candidates = [location.rstrip("/") for location in locations if location]
    candidates += [ancestor.location for ancestor in map(ancestor_of, candidates) if ancestor]
    is_left = False
    for location in dict.fromkeys(candidates):
        try:
            if leave_notice(succession, location, KeyRing(key_file)):
                is_left = True
                yield f"{location} now tells the old nodes to stop"
        except (OSError, UsageError) as cause:
            yield f"warning: cannot leave a notice for the old nodes in {location}: {cause}"
    if not is_left:
        yield "warning: no repository tells the old nodes to stop; they stop only if a new node has an old address"


def steps_against_old_nodes(
    old: Mapping[int, str], new: Mapping[int, str], *, is_declared: bool = False
) -> Iterator[str]:
    """Yield lines if the old nodes whose places the new cluster does not take are a majority.

    Args:
        old: The Redis address of each former member. A backup of stopped nodes has only empty ones.
        new: The same for the new cluster.
        is_declared: Whether the restore had --stop-old-nodes.
    """
    left = [node for node in old if node not in new]
    if 2 * len(left) <= len(old):  # an id may also have moved to another machine
        left = [node for node, address in old.items() if address != new.get(node)]
    if 2 * len(left) <= len(old) or len(old) == len(new) == 1:
        return
    names = ", ".join(f"{node} ({old[node]})" if old[node] else str(node) for node in sorted(left))
    if is_declared:
        unless = "They stop when they reach a new node at an old address, or the notice in their repository"
    else:
        unless = "Without --stop-old-nodes, they stop only if they find a new node at an old address when they start"
    yield (
        f"warning: if the old nodes {names} run with their old data, they may serve it with the same passwords, and "
        f"accept writes that this cluster never gets. {unless}. Nodes of 0.5.0 do not stop. To be sure, before you "
        "start your applications:"
    )
    yield "  1. Give the applications only the addresses of the new nodes, also in DNS and load balancers."
    yield "  2. Keep each old machine away from the applications until you have run there:"
    yield "       sudo systemctl disable --now quorate-node@ID && sudo mv /var/lib/quorate /var/lib/quorate.old"
