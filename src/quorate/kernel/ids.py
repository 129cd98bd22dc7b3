"""Identifiers that all layers share."""

from typing import NewType

import msgspec

NodeId = NewType("NodeId", int)
"""A running participant of a cluster; 1 or more, never reused."""

GroupId = NewType("GroupId", int)
"""One of the replicated logs on a node; 1 or more."""

LogIndex = NewType("LogIndex", int)
"""Position of an entry in a replicated log; the first entry has 1, and 0 means before the first."""


class RequestKey(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True, forbid_unknown_fields=True):
    """Identifies a request across all its attempts, so that a retry is applied only once.

    Source: Liskov & Cowling 2012, section 4.1 (client table).
    """

    # Unique per client session; a random number of 63 bits.
    client: int
    # Increases by one per request of the session; the first is 1.
    sequence: int
