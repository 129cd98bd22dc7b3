"""The greeting that both ends of a connection between nodes send first."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

from quorate.kernel import Codec, NodeId


class Versions(NamedTuple):
    """The formats of a node; see `node/server/formats.py`."""

    newest: int = 1
    initial: int = 1
    required: int = 1


class Admission(NamedTuple):
    """The decision that a member continues with another data directory; see decision 0048."""

    # Counts the admissions of the whole cluster, from 1.
    number: int
    directory: int


def last_admission(admissions: Mapping[NodeId, Admission]) -> int:
    """Return the highest number; 0 if there is none. A table with that number includes all earlier decisions."""
    return max([one.number for one in admissions.values()], default=0)


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """What a node reports about itself. It greets its peers again when this changes."""

    # It has lost its data, and does not have all of it back yet.
    is_rejoining: bool = False
    # Some of its data is unreadable, or differs from that of the majority.
    is_damaged: bool = False
    is_slow: bool = False
    # The voters that it has not reached for `timing.replace_after_ms`.
    lost: tuple[NodeId, ...] = ()
    # Its peer address, for members that have forgotten it.
    address: str = ""
    # From its file, or 0 if that has no such table; see `node/server/deleting_settings.py`.
    eviction_digest: int = 0
    keep_s: float = 0
    # Its version; empty before 0.7.0.
    release: str = ""
    # It has begun an orderly stop. It still answers for seconds, or for minutes while its PostgreSQL writes its pages.
    is_stopping: bool = False

    @property
    def is_fit(self) -> bool:
        """Whether the node should lead, and be given more data."""
        return not (self.is_rejoining or self.is_damaged or self.is_slow or self.is_stopping)


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The cluster to which a node belongs; see `server/founding.py`."""

    # None: it belongs to no cluster yet. 0: its cluster was founded before format 4.
    cluster_id: int | None = 0
    # The random numbers of the members' data directories, as far as the node knows them.
    directories: dict[NodeId, int] = {}
    # Whether the node has learned that it was a member with another directory.
    has_lost_data: bool = False
    # Whether the cluster begins or began with stored data, as after a restore.
    is_restored: bool = False
    # The latest admission of each member that has had one.
    admissions: dict[NodeId, Admission] = {}


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first frame on a connection, from both sides. Older versions ignore fields that are added at the end.

    The defaults let a node read the greeting of any release, so that it can refuse an old one with advice.
    """

    version: int
    cluster: str
    node: NodeId
    # Random number of the sender's data directory; 0: unknown.
    directory: int = 0
    versions: Versions = Versions()
    # Settings that must be equal; see `node/server/formats.py`.
    settings: dict[str, int] = {}
    origin: Origin = Origin()
    condition: Condition = Condition()
    # Whether the connection only delivers this greeting; see `reminders.py`.
    is_reminder: bool = False


class Succession(msgspec.Struct, frozen=True, array_like=True):
    """A restore by which a cluster may have taken the place of another; see `node/process/successor_watch.py`."""

    # When the restore began, which also identifies it.
    time_us: Annotated[int, msgspec.Meta(ge=0)]
    # The numbers of some data directories of the old cluster.
    directories: tuple[int, ...]
    # Whether the operator has said that the old nodes must stop.
    is_declared: bool


class SuccessorHello(Hello, frozen=True, array_like=True):
    """The greeting of a restored cluster. Its field has the place after those of `Hello`, so add further ones here."""

    successions: Sequence[Succession] = ()


SUCCESSIONS_KEY: Final = b"successions"
"""Where the system database keeps them; see `node/process/successions.py`."""
SUCCESSIONS: Final[Codec[tuple[Succession, ...]]] = Codec(tuple[Succession, ...])
HELLOS: Final[Codec[Hello]] = Codec(Hello)
SUCCESSOR_HELLOS: Final[Codec[SuccessorHello]] = Codec(SuccessorHello)
NOT_YET: Final = "neither node belongs to a cluster yet"
"""A reason for a refusal that is expected, and therefore neither logged nor counted."""
