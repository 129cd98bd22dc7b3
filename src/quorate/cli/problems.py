"""The problems that `quorate status` prints: those that each node reports, and those that need all nodes to be seen."""

from collections.abc import Iterator, Sequence
from typing import Any, TypeAlias

import msgspec

from quorate.base.common.backend import Problem
from quorate.base.common.problems import Release, joined, meaning_of, of_releases

# The reply of a node to QUORATE.STATUS.
_Status: TypeAlias = dict[str, Any]


def find_problems(statuses: Sequence[_Status], *, silent_count: int) -> list[Problem]:
    """Return the problems of a cluster, given the nodes that answered. The text of each names its node, if any."""
    own = ((status["node"], msgspec.convert(status["problems"], list[Problem])) for status in statuses)
    return [*_between_nodes(statuses, silent_count), *joined([*own, *_of_other_nodes(statuses)])]


def line_of(problem: Problem) -> str:
    """Return the text of a problem with the name of its alert, which is its section of the runbook, and its effect."""
    line = f"{problem.text} [{problem.alert}]" if problem.alert else problem.text
    effect = "" if problem.is_note else meaning_of(problem).effect
    return f"{line} ({effect})" if effect else line


def cluster_ids(statuses: Sequence[_Status]) -> dict[int, str]:
    """Return the cluster of each node that belongs to one."""
    return {status["node"]: status["cluster_id"] for status in statuses if status.get("cluster_id")}


def _of_other_nodes(statuses: Sequence[_Status]) -> Iterator[tuple[int, list[Problem]]]:
    """Yield what the nodes that were not given, or did not answer, have told their peers."""
    told = {int(node): found for status in statuses for node, found in status.get("problems_of_peers", {}).items()}
    for node in sorted(told.keys() - {status["node"] for status in statuses}):
        yield node, msgspec.convert(told[node], list[Problem])


def _between_nodes(statuses: Sequence[_Status], silent_count: int) -> Iterator[Problem]:
    asked_count = len(statuses) + silent_count
    if silent_count and statuses:  # without any answer, the errors say it all
        alert = "QuorateMajorityDown" if 2 * silent_count >= asked_count else "QuorateScrapeFailed"
        yield Problem(f"no status from {silent_count} of the {asked_count} given nodes", alert)
    if len(set(cluster_ids(statuses).values())) > 1:
        listed = ", ".join(f"node {node} to {cluster_id}" for node, cluster_id in cluster_ids(statuses).items())
        yield Problem(f"these nodes belong to different clusters: {listed}", effect="their clients see different data")
    yield from of_releases([_release_of(status) for status in statuses])


def _release_of(status: _Status) -> Release:
    applies_entries = status["role"] not in ("witness", "edge")
    return Release(
        status["node"], status["version"], status["format_max"], status["format"] if applies_entries else None
    )
