"""The work between two steps of the election. `Health` says what is due, and `supervisor/chores.py` does it."""

from enum import Enum, auto
from typing import TypeAlias


class Lane(Enum):
    """A thread that performs chores. Only the main one changes the server's files and settings."""

    MAIN = auto()
    # These go on during a long step, such as a clone.
    DISK = auto()
    INVENTORY = auto()
    MOVES = auto()


# Each value completes the problem "it cannot ...".


class OwnLane(Enum):
    """The chores of the other lanes."""

    LOOK_AT_DISK = "look at its disk"
    QUIT_SERVER = "stop its server for the full disk"
    TAKE_INVENTORY = "examine the databases"
    TEND_MOVES = "watch the moves"


class OfNode(Enum):
    """The chores of any role."""

    CANCEL_LARGEST_WRITER = "cancel the statement that fills its disk"
    DELETE_TEMPORARY_FILES = "delete temporary files"
    RESTORE_HISTORY = "write the deleted history files again"
    NOTE_SIGHTINGS = "note how far the other copies are"
    SAVE_NOTE = "write the note of its copy"
    LIMIT_LOG = "shorten the log of its server"
    RENEW_CERTIFICATES = "install its certificates"


class OfPrimary(Enum):
    """The chores of the role `Leading`."""

    UNDO_ROLE_CHANGES = "keep the cluster's own roles"
    UNDO_ALTER_SYSTEM = "undo ALTER SYSTEM"
    STOP_WRITERS = "end the sessions that fill the disks"
    MAKE_READ_ONLY = "make its server read-only"
    MAKE_WRITABLE = "make its server writable"
    CHECKPOINT = "begin a checkpoint"
    ADMIT_SUBSCRIPTIONS = "admit the subscriptions"
    KEEP_SLOTS = "keep the replication slots"
    LOOK_AT_STANDBYS = "look at the standbys"
    BEAT = "commit"
    MAKE_SUBSCRIPTIONS_SYNCHRONOUS = "look at the subscriptions"
    ANALYZE = "count the dead rows again"
    REBUILD_INDEXES = "rebuild the indexes that an upgrade has outdated"
    LOOK_FOR_DAMAGE = "look for damaged pages"


class OfStandby(Enum):
    """The chores of the role `Following`."""

    LOOK_AT_REPLAY = "look at its standby"
    ASK_FOR_WAL = "ask the primary for its oldest WAL"
    NOTE_STREAMING = "write the note of its standby"
    HOLD_WAL = "keep WAL for the other members"
    RELEASE_WAL = "give up WAL"
    COPY_SLOTS = "copy the replication slots"
    LIMIT_READERS = "limit its readers"


Chore: TypeAlias = OwnLane | OfNode | OfPrimary | OfStandby
