"""Overview: what a node knows about itself at one moment. Metrics, the console and incident files show it."""

from typing import Final

import msgspec

from quorate.base.common.backend import Problem
from quorate.kernel import NodeId
from quorate.node.replication import BUCKETS_NS, Histogram, SlowBatch
from quorate.node.store import NodeInfo

REQUEST_KINDS: Final = ("write", "read", "transaction")
"""The kinds of work that are whole requests."""


class Sample(msgspec.Struct):
    """What a node did since the previous sample."""

    time_ms: int
    request_count: int
    failed_count: int
    pending_count: int
    # 99th percentiles, rounded up to a bucket; at most 10 s.
    request_ns: int
    sync_ns: int
    free_bytes: int
    # How often rare things happened, such as "leader_changes"; without those that did not.
    events: dict[str, int] = {}


class LogEvent(msgspec.Struct):
    """A line of the log."""

    # RFC 3339, in UTC.
    time: str
    node: int
    level: str
    source: str
    message: str


class GroupRow(msgspec.Struct):
    """One of the groups that all nodes share."""

    id: int
    leader: NodeId | None
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    unapplied_count: int


class RangeRow(msgspec.Struct):
    """A range without its bounds, which are keys."""

    keyspace: str
    # Text, because JavaScript rounds large integers.
    id: str
    leader: NodeId | None
    voters: tuple[NodeId, ...]
    size_bytes: int
    requests_per_s: int


class Overview(msgspec.Struct):
    """The state of a node. It never contains values or passwords."""

    node: NodeInfo
    numbers: dict[str, int | float]
    cluster: str = ""
    time_ms: int = 0
    # Oldest first.
    samples: list[Sample] = []
    # The drill in progress, or ""; None if drills are disabled.
    drill: str | None = None
    # Whether the request has come with http_password, which drills need.
    may_drill: bool = False
    groups: list[GroupRow] = []
    ranges: list[RangeRow] = []
    # Kind of work, keyspace, durations.
    histograms: list[tuple[str, str, Histogram]] = []
    buckets_ns: tuple[int, ...] = BUCKETS_NS
    slow: list[SlowBatch] = []
    problems: list[Problem] = []
    # Name, severity and text of the problems of all connected nodes, without the notes.
    alerts: list[tuple[str, str, str]] = []
    # If false, each table below has at most one row, "*", with the sums, and there are no events.
    has_names: bool = False
    queues: dict[str, dict[str, int]] = {}
    workflows: dict[str, dict[str, int]] = {}
    locks: dict[str, dict[str, int]] = {}
    events: list[LogEvent] = []
