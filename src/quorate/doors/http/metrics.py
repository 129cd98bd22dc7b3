"""The metrics of a node in the Prometheus text format.

Source: Prometheus exposition formats, text format 0.0.4.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

from quorate.store import NodeInfo

QueueCounts: TypeAlias = Sequence[tuple[str, Mapping[str, int]]]

_JOB_STATES: Final = ("ready", "delayed", "blocked", "running", "failed")
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})
_ROLES: Final = ("leader", "follower", "candidate", "learner")
_FORBIDDEN: Final = re.compile(r"[^a-zA-Z0-9_]")


def render_metrics(info: NodeInfo, numbers: Mapping[str, int | float], queues: QueueCounts = ()) -> bytes:
    """Return the body of `/metrics`.

    Args:
        info: the status of the node and its peers.
        numbers: further metrics by name. Names that end in `_total` are counters, others are gauges.
        queues: names of queues with their counts.

    Complexity: O(peers + numbers + queues).
    """
    lines: list[str] = []

    def put(name: str, meaning: str, samples: Sequence[tuple[str, int | float]]) -> None:
        kind = "counter" if name.endswith("_total") else "gauge"
        lines.append(f"# HELP {name} {meaning}")
        lines.append(f"# TYPE {name} {kind}")
        lines.extend(f"{name}{labels} {value}" for labels, value in samples)

    put("quorate_node_id", "Id of this node.", [("", info.node)])
    put(
        "quorate_role",
        "1 for the current role of this node.",
        [(f'{{role="{r}"}}', int(r == info.role)) for r in _ROLES],
    )
    put("quorate_leader_id", "Id of the leader, 0 if unknown.", [("", info.leader or 0)])
    put("quorate_term", "Current Raft term.", [("", info.term)])
    put("quorate_commit_index", "Highest log index known to be committed.", [("", info.commit_index)])
    put("quorate_applied_index", "Highest log index applied on this node.", [("", info.applied_index)])
    if info.peers:
        reachable = [(f'{{peer="{peer.node}"}}', int(peer.reachable)) for peer in info.peers]
        put("quorate_peer_reachable", "1 if the peer responded recently.", reachable)
        matched = [(f'{{peer="{peer.node}"}}', int(peer.match_index)) for peer in info.peers]
        put("quorate_peer_match_index", "Highest log index known to be on the peer's disk.", matched)
    for name in sorted({name for keyspace in info.keyspaces for name in keyspace.counters}):
        clean = "quorate_keyspace_" + _FORBIDDEN.sub("_", name)
        samples = [
            (f'{{keyspace="{keyspace.name}"}}', keyspace.counters[name])
            for keyspace in info.keyspaces
            if name in keyspace.counters
        ]
        put(clean, f"Per leaderless keyspace on this node: {name.replace('_', ' ')}.", samples)
    if named := [(f'queue="{name.translate(_ESCAPES)}"', counts) for name, counts in queues]:
        jobs = [(f'{{{label},state="{state}"}}', counts[state]) for label, counts in named for state in _JOB_STATES]
        put("quorate_queue_jobs", "Jobs of a queue by state.", jobs)
        put("quorate_queue_done_total", "Finished jobs.", [(f"{{{label}}}", counts["done"]) for label, counts in named])
        put("quorate_queue_workers", "Workers.", [(f"{{{label}}}", counts["workers"]) for label, counts in named])
    for name, value in sorted({**info.counters, **numbers}.items()):
        clean = "quorate_" + _FORBIDDEN.sub("_", name).removeprefix("quorate_")
        put(clean, f"Of this node: {clean.removeprefix('quorate_').replace('_', ' ')}.", [("", value)])
    return ("\n".join(lines) + "\n").encode()
