"""Tells an operator how to keep the nodes of an old cluster from serving after a restore.

No node can do that. Two nodes of three that start and do not reach the third must serve, because that is an ordinary
failure. A message from the new cluster would stop them only if it arrives, and after their first writes. It would also
let a mistaken restore on one member stop a healthy cluster.
"""

from collections.abc import Iterator, Mapping


def steps_against_old_nodes(old: Mapping[int, str], new: Mapping[int, str], *, has_postgresql: bool) -> Iterator[str]:
    """Yield lines if the old nodes whose places the new cluster does not take are a majority.

    Args:
        old: The Redis address of each former member. A backup of stopped nodes has only empty ones.
        new: The same for the new cluster.
        has_postgresql: Whether the old cluster has run one.
    """
    left = [node for node in old if node not in new]
    if 2 * len(left) <= len(old):  # an id may also have moved to another machine
        left = [node for node, address in old.items() if address != new.get(node)]
    if 2 * len(left) <= len(old) or len(old) == len(new) == 1:
        return
    names = ", ".join(f"{node} ({old[node]})" if old[node] else str(node) for node in sorted(left))
    yield (
        f"warning: if the old nodes {names} run with their old data, they serve it with the same passwords, and accept "
        "writes that this cluster never gets. It cannot stop them. Before you start your applications:"
    )
    yield "  1. Give the applications only the addresses of the new nodes, also in DNS and load balancers."
    yield "  2. Give each login of an application a new password, which the old nodes refuse:"
    if has_postgresql:
        yield "       quorate postgresql shell -c '\\password ROLE'"
    yield "       quorate security users set USER resetpass --new-password"
    yield "     An application that logs in as `default` needs a new user instead."
    yield "  3. Keep each old machine away from the applications until you have run there:"
    yield "       sudo systemctl disable --now quorate-node@ID && sudo mv /var/lib/quorate /var/lib/quorate.old"
