"""`/health`, `/livez` and `/readyz`, with the checks, options and texts of etcd."""

from typing import Final, NamedTuple
from urllib.parse import parse_qs

from quorate.node.doors.etcd.replica import NO_LEADER, NO_SPACE, Replica
from quorate.node.store import etcd

_CHECKS: Final = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
PROBES: Final = {
    "health": (),
    **_CHECKS,
    **{f"{path}/{check}": (check,) for path, checks in _CHECKS.items() for check in checks},
}
"""The checks of each path."""


class Report(NamedTuple):
    """The status of HTTP, and a body of text or JSON."""

    status: int
    content: str | dict[str, str]


async def probe(replica: Replica, path: str, target: str) -> Report:
    """Run the checks of a path. Raise EtcdError if `/health` fails."""
    options = parse_qs(target.partition("?")[2], keep_blank_values=True)
    excluded = options.get("exclude", [])
    if path == "health":
        if replica.group.write_refusal and "NOSPACE" not in excluded:
            raise etcd.EtcdError(*NO_SPACE)
        if options.get("serializable") != ["true"]:
            await _check(replica, "linearizable_read")
        return Report(200, {"health": "true", "reason": ""})
    lines, status = [], 200
    for check in PROBES[path]:
        if check not in excluded:
            try:
                await _check(replica, check)
                lines.append(f"[+]{check} ok\n")
            except etcd.EtcdError as error:
                lines.append(f"[-]{check} failed: {error.message}\n")
                status = 503
    if status != 200:
        return Report(status, "".join(lines) + "\n")
    return Report(status, "".join(lines if "verbose" in options else ()) + "ok\n")


async def _check(replica: Replica, name: str) -> None:
    """Raise EtcdError if a check fails. `data_corruption` never does: a node that finds damage stops."""
    if name == "linearizable_read":
        if replica.group.leader is None:
            raise etcd.EtcdError(*NO_LEADER)
        await replica.barrier()
    elif name == "serializable_read" and not replica.group.is_paused:  # a node that installs a snapshot is alive
        replica.history()
    elif name == "non_learner" and replica.env.node in replica.group.configuration.learners:
        raise etcd.EtcdError(etcd.Code.UNAVAILABLE, "this node is a learner")
