"""Logical and physical clocks: causal order of events, and bounded estimates of true time.

The envelopes of these kinds have the following payloads:

- `lamport`: `[counter, actor]`
- `interval-tree-clock`: Bits: a leaf is 0 and its value; a node is 1, base, left, right. Counts are Elias gamma
  numbers.

Limits and deviations:

- Hybrid. A peer's stamp may be ahead by `drift_max`, 500 ms by default. The logical part has 16 bits; if it overflows,
  the wall time advances by one step. With `resolution_ns=65536`, stamps fit into 64 bits.
- Dotted sets hold bytes. Every value has a dot; the paper's anonymous list is not supported.
- Interval trees. A share can be halved 128 times. The encoding differs from the paper's.
- Matrix. Members are fixed, and nothing becomes stable while one is silent.
- NTP. A majority of all servers must agree. The last 8 samples of each are widened by the drift bound instead of being
  discarded. Times are read in the era nearest to the local clock. The client never sets a clock, and has no
  authentication, broadcast or kiss codes.
"""

from quorate.clocks.contexts import CausalContext
from quorate.clocks.diagrams import to_svg, to_text
from quorate.clocks.dotted import DottedVersion, DottedVersionSet
from quorate.clocks.happened import HappenedBefore, RecordedEvent
from quorate.clocks.hybrid import (
    DRIFT_MAX,
    LOGICAL_COUNT,
    PACKED_RESOLUTION_NS,
    CeilingReached,
    ClockTooFarAhead,
    HybridClock,
    HybridStamp,
)
from quorate.clocks.intervals import DRIFT_PPM, ClocksDisagree, IntervalClock, NotSynchronized, TimeInterval
from quorate.clocks.itc import IntervalTreeStamp, NoShare, OverlappingShares, TooManyForks
from quorate.clocks.lamport import LamportClock, LamportStamp
from quorate.clocks.marzullo import Agreement, marzullo
from quorate.clocks.matrix import MatrixClock
from quorate.clocks.ntp import BadExchange, ClockFilter, Exchange, TimeEstimator
from quorate.clocks.ntp_packet import PACKET_BYTES, Mode, NTPPacket, from_ntp, to_ntp, to_short_format
from quorate.clocks.order import Order
from quorate.clocks.siblings import SiblingReport, Stamping, measure_siblings
from quorate.clocks.vectors import ACTOR_MAX, BadActor, BadCounter, Dot, VectorClock, VersionVector, checked_actor

__all__ = [
    "ACTOR_MAX",
    "DRIFT_MAX",
    "DRIFT_PPM",
    "LOGICAL_COUNT",
    "PACKED_RESOLUTION_NS",
    "PACKET_BYTES",
    "Agreement",
    "BadActor",
    "BadCounter",
    "BadExchange",
    "CausalContext",
    "CeilingReached",
    "ClockFilter",
    "ClockTooFarAhead",
    "ClocksDisagree",
    "Dot",
    "DottedVersion",
    "DottedVersionSet",
    "Exchange",
    "HappenedBefore",
    "HybridClock",
    "HybridStamp",
    "IntervalClock",
    "IntervalTreeStamp",
    "LamportClock",
    "LamportStamp",
    "MatrixClock",
    "Mode",
    "NTPPacket",
    "NoShare",
    "NotSynchronized",
    "Order",
    "OverlappingShares",
    "RecordedEvent",
    "SiblingReport",
    "Stamping",
    "TimeEstimator",
    "TimeInterval",
    "TooManyForks",
    "VectorClock",
    "VersionVector",
    "checked_actor",
    "from_ntp",
    "marzullo",
    "measure_siblings",
    "to_ntp",
    "to_short_format",
    "to_svg",
    "to_text",
]
