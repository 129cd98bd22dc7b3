"""Conflict-free replicated data types (CRDTs) and operational transformation; each usable alone.

The envelopes of these kinds have the following payloads:

- `or-set`, `rw-set`, `or-map`, `mv-register`, flags: `[tree, [vector, dots beyond it], deferred removals]`. A tree is
  `[0, [[actor, counter, payload]…]]` or `[1, [[key, tree]…]]`, ascending.
- `bounded-counter`: `[[[giver, taker], rights]…]` and `[[actor, spent]…]`
- `text`, `list`, `text-delta`: The columns in `crdt/sequence_codec.py`

Limits and deviations:

- Elements of sets are strings, bytes and 64-bit integers. Registers hold plain data. An actor counts up to 2⁶³-1.
- A merge visits the whole state. Most changes visit only their element or field, and continued typing costs O(1).
- For equal stamps, a removal wins over a value, and the larger encoded value over the smaller.
- Maps and documents have at most 64 levels. A removal inside a map's field that would have to be deferred raises
  `NotNestable`; Riak loses it. `EmbeddedCounter` has the anomaly of Riak's maps, which its docstring describes.
- Text is plain Fugue, not FugueMax. Positions count code points.
- Operations satisfy TP1 but not TP2, so they need the server. A client more than `history_count_max` operations behind
  gets `TooFarBehind`.

If clients change an `ORSet` through a replica, send them its `context` with the value, and pass that to `remove`.
Exactly the additions that the client saw are then removed, even those that reach this replica later.
"""

from quorate.crdt.base import CRDT, BadAmount, BadElement, BadValue, Element, NoActor, NotPresent, WrongCRDT
from quorate.crdt.causal import Causal
from quorate.crdt.counters import BoundedCounter, GCounter, NotEnoughRights, PNCounter
from quorate.crdt.delivery import CausalBroadcast, DeltaBuffer, Interval, Operation
from quorate.crdt.document import Document
from quorate.crdt.growing import GSet, TwoPhaseSet
from quorate.crdt.jupiter import JupiterClient, JupiterServer, Ordered, Submission, TooFarBehind, Transformable
from quorate.crdt.lastwriter import LWWMap, LWWRegister
from quorate.crdt.maps import NotNestable, ORMap
from quorate.crdt.observed import (
    DisableWinsFlag,
    EmbeddedCounter,
    EnableWinsFlag,
    MultiValueRegister,
    ORSet,
    RWSet,
)
from quorate.crdt.ot_json import DeleteAt, Drop, InsertAt, JSONOperation, Put
from quorate.crdt.ot_text import Delete, Insert, Mismatch, Retain, Side, TextOperation
from quorate.crdt.parts import Deleted, Run, SequenceDelta
from quorate.crdt.sequence import BadPosition, ReplicatedList, Text

__all__ = [
    "CRDT",
    "BadAmount",
    "BadElement",
    "BadPosition",
    "BadValue",
    "BoundedCounter",
    "Causal",
    "CausalBroadcast",
    "Delete",
    "DeleteAt",
    "Deleted",
    "DeltaBuffer",
    "DisableWinsFlag",
    "Document",
    "Drop",
    "Element",
    "EmbeddedCounter",
    "EnableWinsFlag",
    "GCounter",
    "GSet",
    "Insert",
    "InsertAt",
    "Interval",
    "JSONOperation",
    "JupiterClient",
    "JupiterServer",
    "LWWMap",
    "LWWRegister",
    "Mismatch",
    "MultiValueRegister",
    "NoActor",
    "NotEnoughRights",
    "NotNestable",
    "NotPresent",
    "ORMap",
    "ORSet",
    "Operation",
    "Ordered",
    "PNCounter",
    "Put",
    "RWSet",
    "ReplicatedList",
    "Retain",
    "Run",
    "SequenceDelta",
    "Side",
    "Submission",
    "Text",
    "TextOperation",
    "TooFarBehind",
    "Transformable",
    "TwoPhaseSet",
    "WrongCRDT",
]
