"""The settings by which one node deletes data for all: [eviction] as the leader, and `backups.keep` as the keeper.

Those roles move by themselves, so a mistake in one file would take effect long after it was made, at some failover.
Nodes therefore tell each other these settings.
"""

from collections.abc import Collection, Iterator
from zlib import crc32

import msgspec
from msgspec.structs import replace

from quorate.kernel import NodeId
from quorate.node.replication import Condition
from quorate.node.server.config import Backups
from quorate.node.server.part import PartContext


def report_settings(context: PartContext) -> None:
    """Tell the peers what the file of this node has."""
    eviction = context.config.eviction.settings
    backups = context.config.backups
    digest = crc32(msgspec.json.encode(eviction, order="sorted")) if eviction else 0
    context.report(eviction_digest=digest, keep_s=backups.seconds("keep") if backups.repository else 0)


def _last_reports(context: PartContext, voters: Collection[NodeId]) -> Iterator[Condition]:
    conditions = context.links.conditions
    return (conditions[node] for node in voters if node in conditions)


def is_eviction_shared(context: PartContext, voters: Collection[NodeId]) -> bool:
    """Return whether most voters are known to have the [eviction] of this node."""
    own = context.links.conditions[context.env.node].eviction_digest
    return [one.eviction_digest for one in _last_reports(context, voters)].count(own) > len(voters) // 2


def with_longest_keep(context: PartContext, voters: Collection[NodeId]) -> Backups:
    """Return the [backups] of this node, with the longest `keep` that a voter is known to have."""
    own = context.config.backups
    keep_s = max((one.keep_s for one in _last_reports(context, voters)), default=0)
    if own.repository and keep_s > own.seconds("keep"):
        return replace(own, keep=f"{keep_s:f}s")
    return own


def overruled_settings(context: PartContext, voters: Collection[NodeId]) -> Iterator[str]:
    """Yield a line of the status for each of these settings in which other files prevail."""
    own = context.links.conditions[context.env.node].eviction_digest
    has_difference = any(one.eviction_digest != own for one in _last_reports(context, voters))
    if has_difference and not is_eviction_shared(context, voters):
        yield "most nodes do not have its [eviction]; make the files equal"
    if with_longest_keep(context, voters) != context.config.backups:
        yield "another node has a longer backups.keep, which applies; make the files equal"
