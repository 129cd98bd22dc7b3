"""The problems that `quorate status` prints: those that each node reports, and those that need all nodes to be seen."""

from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

import msgspec

from quorate.base.common.backend import Problem
from quorate.base.common.releases import ROLLBACK_FORMAT, why_too_old
from quorate.version import __version__

# The reply of a node to QUORATE.STATUS.
_Status: TypeAlias = dict[str, Any]


def find_problems(statuses: Sequence[_Status], *, silent_count: int) -> list[Problem]:
    """Return the problems of a cluster, given the nodes that answered. The text of each names its node, if any."""
    found = list(_between_nodes(statuses, silent_count))
    for status in statuses:
        for problem in msgspec.convert(status["problems"], list[Problem]):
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


def _between_nodes(statuses: Sequence[_Status], silent_count: int) -> Iterator[Problem]:
    asked_count = len(statuses) + silent_count
    if silent_count and statuses:  # without any answer, the errors say it all
        alert = "QuorateMajorityDown" if 2 * silent_count >= asked_count else "QuorateScrapeFailed"
        yield Problem(f"no status from {silent_count} of the {asked_count} given nodes", alert)
    if len(set(cluster_ids(statuses).values())) > 1:
        listed = ", ".join(f"node {node} to {cluster_id}" for node, cluster_id in cluster_ids(statuses).items())
        yield Problem(f"these nodes belong to different clusters: {listed}")
    for status in statuses:
        if advice := why_too_old(status["node"], status["version"], status["format_max"]):
            yield Problem(advice, "QuorateMixedVersions")
            return
    formats = [status["format"] for status in statuses if status["role"] not in ("witness", "edge")]
    if len({status["version"] for status in statuses}) > 1:
        yield Problem("the nodes run different versions; finish the upgrade", "QuorateMixedVersions")
    elif formats and statuses[0]["format_max"] > max(formats):
        is_automatic = max(formats) < ROLLBACK_FORMAT and statuses[0]["version"] == __version__
        condition = "all members are up" if is_automatic else "you run `quorate rollout finalize`"
        yield Problem(f"new features are refused until {condition}", "QuorateUpgradeNotFinalized")
