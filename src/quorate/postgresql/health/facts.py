"""What the threads of the supervisor report to `Health`. None of it is a judgement."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple, TypeAlias

from quorate.postgresql.health.chores import Chore
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Record
from quorate.postgresql.steps import Role

# -- the main thread --------


class View(NamedTuple):
    """What the supervisor knows before each step."""

    record: Record
    # Whether the node lacks a link to a majority of the nodes.
    is_cut_off: bool = False
    # It rises with each change of the certificates.
    certificate_count: int = 0
    # It rises with each start of the server; 0 while that is stopped.
    run: int = 0
    # What each streaming standby has not replayed; None if the primary of this epoch has not said.
    lag_bytes: Mapping[int, int] | None = None
    # Only at the primary: the standbys that could take over at once.
    current: tuple[int, ...] = ()


class Became(NamedTuple):
    """A step has changed the role."""

    role: Role


class StepFailed(NamedTuple):
    """A step of the election has raised an error."""

    cause: str


class ServerEnded(NamedTuple):
    """The server has ended by itself."""

    reason: str
    may_be_in_copy: bool


class CopyReplaced(NamedTuple):
    """A clone or an upgrade has given the node another copy."""


class ChoreEnded(NamedTuple):
    """A chore is done, or has failed with an error."""

    chore: Chore
    error: str = ""


# -- the primary, from every member --------


class Answer(Enum):
    """How a question to the primary has ended."""

    GIVEN = auto()
    # An error that an election would not end: it is starting or crowded, or this node's server refuses the login too.
    EXCUSED = auto()
    REFUSED = auto()
    NONE = auto()
    # This node could not ask, for example because it knows no address or has no descriptor left.
    NOT_ASKED = auto()


class Asked(NamedTuple):
    """The outcome of a question. `watch` is the number of a `Suspicion`, and `is_linked` is about the two nodes."""

    watch: int
    answer: Answer
    is_new_connection: bool = False
    # With GIVEN, on the lasting connection.
    system_id: int = 0
    flushed: Position = Position(0, 0)
    # With NOT_ASKED.
    trouble: str = ""
    is_linked: bool = True


class HistoryRead(NamedTuple):
    """The primary has been promoted."""

    watch: int
    history: History


class OthersTried(NamedTuple):
    """Whether a third server has accepted a connection, and the primary afterwards has not."""

    watch: int
    reaches_only_others: bool


# -- the own standby --------


class Segment(Enum):
    """The state of the file of WAL that a standby replays."""

    WHOLE = auto()
    # A primary whose own file was deleted sends zeros, until it has mended that file.
    BLANK = auto()
    MISSING = auto()


class Replayed(NamedTuple):
    """The standby has answered. `lsn` is 0 if it accepts no connection yet."""

    lsn: int
    is_streaming: bool = False
    is_paused: bool = False
    segment: Segment = Segment.WHOLE
    # The time since its recovery has last used the processor or the disk.
    idle_s: float = 0.0


class StandbyFailed(NamedTuple):
    """The standby has refused a statement with an error, or without one has been silent."""

    error: str


class WalRemoved(NamedTuple):
    """The primary has removed the WAL that the standby needs next."""


# -- the machine --------


class Disk(NamedTuple):
    """The disk of the node's directory."""

    free_bytes: int
    total_bytes: int


class WriterCancelled(NamedTuple):
    """A statement with large temporary files was cancelled."""


class PagesDamaged(NamedTuple):
    """A read has found a wrong checksum."""


class Findings(NamedTuple):
    """The result of an inventory."""

    lacks: tuple[str, ...] = ()
    # For each database that the port must not serve, the message for its clients.
    closed: Mapping[str, str] = {}
    bypasses: tuple[str, ...] = ()
    # The release that a restart would run; empty if that is the running one.
    installed_release: str = ""
    # Whether the running server cannot load its updated libraries.
    needs_restart: bool = False
    is_standby: bool = True
    # Those that wait for their rebuild, each with its database.
    outdated_indexes: tuple[str, ...] = ()


class InventoryFailed(NamedTuple):
    """`error` is empty if the server was only down, starting or crowded."""

    error: str
    has_lost_shared_memory: bool


class MovesSeen(NamedTuple):
    """What the status says about the moves."""

    problems: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


Fact: TypeAlias = (
    View
    | Became
    | StepFailed
    | ServerEnded
    | CopyReplaced
    | ChoreEnded
    | Asked
    | HistoryRead
    | OthersTried
    | Replayed
    | StandbyFailed
    | WalRemoved
    | Disk
    | WriterCancelled
    | PagesDamaged
    | Findings
    | InventoryFailed
    | MovesSeen
)
