"""What each side stores about a move, and the rule that completes or undoes an interrupted switch.

A switch from A to B is three transactions. Each changes the record and the fence of one side together:

    A: WRITES, turn t  ->  PAUSED, t  ->  FOLLOWS, t + 1
    B: FOLLOWS, t                                         ->  WRITES, t + 1

A follows only when B has all its commits, and B writes only when A follows with a later turn. So at most one side
accepts writes. A pause is undone without asking B, which cannot have opened. After the second transaction the only
way is forward.

Invariant   At most one side is WRITES, and it has every commit of the other.
"""

import enum
from typing import Annotated, Final, NamedTuple

import msgspec

from quorate.kernel.errors import Refused

_FORMAT: Final = 1


class Phase(enum.StrEnum):
    """What a side does."""

    WRITES = "writes"
    PAUSED = "paused"
    FOLLOWS = "follows"
    # An operator has opened it without the other side, which may have commits that it lacks.
    ALONE = "alone"
    # It comes from a backup, and so does not know which side has written since.
    RESTORED = "restored"

    @property
    def is_open(self) -> bool:
        """Whether its fence lets writes pass."""
        return self in (Phase.WRITES, Phase.ALONE)


class Scope(msgspec.Struct, frozen=True):
    """What is left out of a move."""

    excluded_schemas: tuple[str, ...] = ()
    excluded_extensions: tuple[str, ...] = ()
    # As schema.name. They get a fence, but their rows stay behind.
    empty_tables: tuple[str, ...] = ()


class Plan(msgspec.Struct, frozen=True):
    """What only the cluster's side knows."""

    # A stream is given up when the source keeps more WAL for it.
    wal_bytes_max: int
    # How the source reaches the cluster, without the login; empty if the user wants no way back.
    way_back: dict[str, str]
    # The definitions that differ only in their wording; see `schema.py`.
    accepted: tuple[str, ...] = ()
    # Whether the copy was complete and equal once.
    is_copied: bool = False
    # The schema and the runs of the servers with which the rows were last found equal; empty if they must be compared.
    compared: str = ""


class Record(msgspec.Struct, frozen=True):
    """The state of one side."""

    # The same on both sides, and in the names of the slots.
    id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{12}\Z")]
    phase: Phase
    # The number of switches that it knows of.
    turn: int
    # The other side, for the error that a writer gets.
    peer: str
    scope: Scope
    # Whether a follower is also read-only by default, so that a URL with both sides leads to the writer.
    redirects: bool = False
    # Whether the removal has begun. No switch may follow.
    is_ending: bool = False
    plan: Plan | None = None
    format: int = _FORMAT


def encode_record(record: Record) -> str:
    """Return the comment of the schema `quorate_move`."""
    return msgspec.json.encode(record).decode()


def decode_record(text: str) -> Record:
    """Return the record in such a comment. Raise Refused if it is not one."""
    try:
        record = msgspec.json.decode(text, type=Record)
    except msgspec.DecodeError as cause:
        raise Refused(f"the comment of the schema quorate_move is not the record of a move: {cause}") from None
    if record.format > _FORMAT:
        raise Refused(f"the move has the format {record.format}, which needs a later release of Quorate")
    return record


class Step(NamedTuple):
    """The next state of a side."""

    phase: Phase
    turn: int


def repair_of(own: Record, other: Record) -> Step | None:
    """Return what a side must become while no switch is in progress; None if it is right."""
    if own.phase in (Phase.ALONE, Phase.RESTORED) or other.phase is Phase.RESTORED:
        return None
    if other.phase is Phase.ALONE:
        return None if own.phase is Phase.FOLLOWS else Step(Phase.FOLLOWS, own.turn)
    if own.turn < other.turn and other.phase is not Phase.FOLLOWS:
        # It has lost its part of a switch, as a source can in a failover to an asynchronous standby.
        return Step(Phase.FOLLOWS, other.turn)
    if own.turn < other.turn:
        return Step(Phase.WRITES, other.turn)
    if own.phase is Phase.PAUSED:
        return Step(Phase.WRITES, own.turn)
    return None
