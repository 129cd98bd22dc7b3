"""The events that an observer records."""

from collections import deque
from collections.abc import Hashable
from typing import TYPE_CHECKING, Protocol

import msgspec

if TYPE_CHECKING:
    from quorate.kernel import spacetime


class Sight(msgspec.Struct, frozen=True, gc=False):
    """One recorded event: a packet that arrived or was held, or an event on a host."""

    # True time in nanoseconds at which it arrived or happened.
    at: int
    host: str
    # A description, or the payload of a packet.
    content: str | bytes
    kind: "spacetime.Kind" = "event"
    # The sender and the time of sending; None for an event on a host.
    source: str | None = None
    sent_at: int | None = None
    # Identifies one direction of a connection; None for a datagram.
    stream: Hashable = None


class Recording(Protocol):
    """The latest events of a run, and the number of all its events."""

    sights: deque[Sight]
    count: int


class Named(Protocol):
    """A host, as far as records and links know it."""

    name: str
    number: int
