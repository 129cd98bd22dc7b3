"""The inputs and outputs of the election: the role of a node, what it observes, and the steps that it can take."""

from enum import Enum
from typing import TypeAlias

import msgspec

from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Copy, Entry, Readiness, Record

# -- roles --------
# A role lasts for one run of the supervisor. It is never stored, because every run begins with a fence.


class Unfenced(msgspec.Struct, frozen=True, tag=True):
    """Nothing is known about the server. A step that fails leaves this role."""


class Fenced(msgspec.Struct, frozen=True, tag=True):
    """The server acknowledges no WAL and writes none, so its position stays as it is."""

    # None if the data directory is empty.
    copy: Copy | None
    # Random. If the record has it, then this very fence has won the epoch, and has not been promoted yet.
    claim: str


class Following(msgspec.Struct, frozen=True, tag=True):
    """The server may acknowledge the WAL of one epoch."""

    epoch: int


class Leading(msgspec.Struct, frozen=True, tag=True):
    """The server has been promoted in an epoch."""

    epoch: int
    # Its commits wait for a majority of these. Empty while the list is being replaced.
    members: tuple[int, ...]
    # Whether such a majority has all the WAL that was written before the list took effect.
    is_confirmed: bool = False


class Halted(msgspec.Struct, frozen=True, tag=True):
    """The server has stopped cleanly for an upgrade in place, and none has started on its files since."""

    epoch: int
    # Where the checkpoint in its control file begins. Its files have all changes up to there.
    checkpoint: Position
    # In seconds since 1970.
    stopped_s: int = 0


Role: TypeAlias = Unfenced | Fenced | Following | Leading | Halted


class Conversion(msgspec.Struct, frozen=True):
    """The work of a primary for one attempt at a major upgrade. It runs until it has an identifier or a failure."""

    attempt: str
    # That of the new copy.
    system_id: int = 0
    duration_s: float = 0.0
    failure: str = ""


class Part(msgspec.Struct, frozen=True):
    """The work of a member in one stage of an upgrade in place."""

    # See `in_place.part_name`.
    name: str
    is_done: bool = False
    failure: str = ""
    duration_s: float = 0.0
    # As in `InPlace`, if this part has made the kit.
    system_id: int = 0
    kit: str = ""


class Fault(Enum):
    """Why a server cannot go on as it is. The values are for the log."""

    LOST_FILES = "its files were deleted or replaced while it ran"
    # After SIGTERM it would wait for the cluster's own sessions, which never end.
    SHUTTING_DOWN = "it is shutting down; to stop it for longer, stop its node"
    LOST_SHARED_MEMORY = "its shared memory was deleted; see RemoveIPC in logind.conf"
    REFUSES_SESSIONS = "it refuses every login or statement"
    STUCK = "the standby is stuck"


class Signs(msgspec.Struct, frozen=True, kw_only=True):
    """What a node observes. The election is safe if `history`, `has_lease_ended`, `conversion` and `part` are true."""

    entry: Entry
    # The voters of the cluster's first group, and the nodes that have been removed from the cluster.
    voters: tuple[int, ...]
    removed: tuple[int, ...] = ()
    # The voters to which this node has no link.
    unreached: tuple[int, ...] = ()
    # The nodes that report a slow disk.
    slow: tuple[int, ...] = ()

    readiness: Readiness = Readiness.DOWN
    # False while the server could not run, or has just failed.
    may_start: bool = True
    # The copy seems whole, but it cannot catch up, or the server keeps failing on it.
    needs_clone: bool = False
    fault: Fault | None = None
    # The server works, but only a restart gives it its new settings or programs.
    awaits_restart: bool = False
    # The time since the last vote, the last new node, or the last change of the preferred member or of the stage.
    waited_s: float = 0.0

    # That of the record's primary, once it has been promoted.
    history: History | None = None
    suspects_primary: bool = False
    # The last positions at which the other nodes were seen, with the record's system identifier.
    sightings: dict[int, Position] = {}

    # Only on a primary: the standbys that stream under the names that count.
    streaming: tuple[int, ...] = ()
    # Those of them that have nearly nothing to replay, the most advanced first.
    current: tuple[int, ...] = ()
    # The drain for the record's handover would have had to end a session, which its administrator has ruled out.
    is_handover_abandoned: bool = False
    # A lease that began before the claim has ended.
    has_lease_ended: bool = False
    # The databases have been examined since the promotion, so `entry.lacks` is current.
    is_examined: bool = False
    # All nodes have had the time to look at their databases since one has last changed what it lacks.
    are_lacks_settled: bool = False
    is_pause_over: bool = False

    conversion: Conversion | None = None
    part: Part | None = None
    # The copies that this node has besides its own: converted, or put aside.
    other_system_ids: tuple[int, ...] = ()
    # Why this node cannot run the version that is being spread, or could not halt.
    upgrade_failure: str = ""


# -- steps --------


class Wait(msgspec.Struct, frozen=True):
    """Do nothing."""


class Change(msgspec.Struct, frozen=True):
    """Replace the record, unless another node has changed it. The change may take effect later, or never."""

    record: Record
    reason: str


class Fence(msgspec.Struct, frozen=True):
    """Stop acknowledging and writing WAL, and read the position. A primary is stopped. Leads to `Fenced`."""

    stops_server: bool = False


class Start(msgspec.Struct, frozen=True):
    """Start the server as a standby without a primary."""


class Restart(msgspec.Struct, frozen=True):
    """Stop the server. Leads to `Unfenced`, so a fence examines the copy before the next start."""

    reason: str
    # Without a checkpoint, which would write into files that are no longer the server's own.
    is_immediate: bool = False


class Create(msgspec.Struct, frozen=True):
    """Make a new copy with `initdb`. Leads to `Unfenced`."""

    version: int


class Promote(msgspec.Struct, frozen=True):
    """Replay the WAL up to a position, and begin the timeline of the epoch. Leads to `Leading`."""

    position: Position
    members: tuple[int, ...]


class Require(msgspec.Struct, frozen=True):
    """Make commits wait for a majority of other members. Afterwards no commit is acknowledged by the old list."""

    members: tuple[int, ...]


class Confirm(msgspec.Struct, frozen=True):
    """Write a commit, and see whether a majority of the role's members gets it."""


class HandOver(msgspec.Struct, frozen=True):
    """Stop the primary in order, so that the standbys have all its WAL. Leads to `Unfenced`."""


class Follow(msgspec.Struct, frozen=True):
    """Stream from the primary under the name that counts. Leads to `Following`."""

    history: History


class Repair(msgspec.Struct, frozen=True):
    """Make the copy a prefix of the primary's, under a name that does not count. Leads to `Unfenced`."""

    history: History
    # Otherwise, and if the rewind fails, it is replaced by a clone.
    may_rewind: bool


class FetchWal(msgspec.Struct, frozen=True):
    """Extend the WAL with the files of a member whose server cannot run. Leads to `Unfenced`."""

    donor: int
    position: Position


class Convert(msgspec.Struct, frozen=True):
    """Begin to convert a base backup to the new major version. If the record does not serve, end all sessions first."""


class BeginPart(msgspec.Struct, frozen=True):
    """Begin this node's `Part` of the record's stage."""


class Halt(msgspec.Struct, frozen=True):
    """Stop the server cleanly; a standby first replays the record's checkpoint. Leads to `Halted`."""


class Exchange(msgspec.Struct, frozen=True):
    """Put the copy aside, and take the other one that the record names, if there is one. Leads to `Unfenced`.

    If the other one has links to its files, the copy is deleted instead.
    """


Step: TypeAlias = (
    Wait
    | Change
    | Fence
    | Start
    | Restart
    | Create
    | Promote
    | Require
    | Confirm
    | HandOver
    | Follow
    | Repair
    | FetchWal
    | Convert
    | BeginPart
    | Halt
    | Exchange
)
