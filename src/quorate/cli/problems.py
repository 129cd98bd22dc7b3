"""The problems that `quorate status` prints: those that each node reports, and those that need all nodes to be seen."""

import time
from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

import msgspec

from quorate.base.common.backend import NodeInfo, Problem

# The reply of a node to QUORATE.STATUS.
_Status: TypeAlias = dict[str, Any]


def find_problems(statuses: Sequence[_Status], *, silent_count: int) -> list[Problem]:
    """Return the problems of a cluster, given the nodes that answered. The text of each names its node, if any."""
    found = list(_between_nodes(statuses, silent_count))
    for status in statuses:
        for problem in _of_node(status):
            if problem.is_of_cluster:
                found.append(problem)
            else:
                found.append(msgspec.structs.replace(problem, text=f"node {status['node']}: {problem.text}"))
    return list(dict.fromkeys(found))


def line_of(problem: Problem) -> str:
    """Return the text of a problem with the name of its alert, which is its section of the runbook."""
    return f"{problem.text} [{problem.alert}]" if problem.alert else problem.text


def cluster_ids(statuses: Sequence[_Status]) -> dict[int, str]:
    """Return the cluster of each node that belongs to one."""
    return {status["node"]: status["cluster_id"] for status in statuses if status.get("cluster_id")}


def _of_node(status: _Status) -> list[Problem]:
    if "problems" in status:
        return msgspec.convert(status["problems"], list[Problem])
    # A node before 0.5.0 sends only facts. They are judged here, by the code that a newer node runs itself.
    from quorate.node.doors.http import Overview  # slow to import
    from quorate.node.server.problems import problems_of

    overview = Overview(msgspec.convert(status, NodeInfo), {}, time_ms=time.time_ns() // 1_000_000)
    return problems_of(overview, samples=(), queues={})


def _between_nodes(statuses: Sequence[_Status], silent_count: int) -> Iterator[Problem]:
    asked_count = len(statuses) + silent_count
    if silent_count and statuses:  # without any answer, the errors say it all
        alert = "QuorateMajorityDown" if 2 * silent_count >= asked_count else "QuorateScrapeFailed"
        yield Problem(f"no status from {silent_count} of the {asked_count} given nodes", alert)
    if len(set(cluster_ids(statuses).values())) > 1:
        listed = ", ".join(f"node {node} to {cluster_id}" for node, cluster_id in cluster_ids(statuses).items())
        yield Problem(f"these nodes belong to different clusters: {listed}")
    # Version 0.1.0 reports neither its version nor its formats. Only the format tells the two 0.2.0 apart.
    releases = {(status.get("version"), status.get("format_max", 1)) for status in statuses}
    formats = [status.get("format", 1) for status in statuses if status["role"] not in ("witness", "edge")]
    if len(releases) > 1:
        yield Problem("the nodes run different versions; finish the upgrade", "QuorateMixedVersions")
    elif formats and statuses[0].get("format_max", 1) > max(formats):
        text = "new features are refused until you run `quorate rollout finalize`"
        yield Problem(text, "QuorateUpgradeNotFinalized")
