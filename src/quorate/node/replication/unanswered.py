"""Entries that pass the queue of a group, whose batches end only when they are applied."""

from quorate.node.replication.frames import Kind
from quorate.node.replication.group import Group
from quorate.node.replication.requests import FORWARD, LATER_VERSION, STAMP, Peers
from quorate.protocols.ordering import Propose


def propose_unanswered(group: Group, links: Peers, batch: bytes) -> int:
    """Propose an encoded batch once, without replies. Return the origin that identifies its entry.

    The origin is new, so the state does not skip the entry, and it proves no other batch of this node to be lost.
    """
    origin = LATER_VERSION | group.env.rng.getrandbits(63)
    if group.is_leader:
        group.host.call(Propose((STAMP.pack(group.stamps.next(), origin, 0) + batch,), 0))
    elif group.leader is not None:
        links.send(group.leader, Kind.FORWARD, FORWARD.pack(group.group, group.epoch, origin, 0) + batch)
    return origin
