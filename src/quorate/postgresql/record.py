"""The record of the election: one value in the cluster's system database, which nodes change by compare-and-set.

An epoch has three phases:

    electing   `primary` is 0. Each member stops acknowledging WAL, and adds its position as a vote.
    claimed    A member that has all the WAL of a majority has written itself as `primary`, and is promoted.
    serving    A majority has the first commit of the epoch, and the ports lead to the primary.

A major upgrade has the stages of `Stage`. Decision 0061 has the reasons.
"""

import re
from collections.abc import Collection, Sequence
from enum import Enum, IntEnum
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.kernel.errors import Corrupt
from quorate.postgresql.positions import Position

RECORD_KEY: Final = b"postgresql:record"
MEMBER_COUNT_MAX: Final = 5
_FORMAT: Final = 1
# A record has this format while it has a pause, which earlier releases would drop.
_PAUSED_FORMAT: Final = 2
_DISCARDED_COUNT_MAX: Final = 16
_FAILURE_LENGTH_MAX: Final = 2_000
_NAME_COUNT_MAX: Final = 5


class Readiness(IntEnum):
    """How soon the server of a node could be promoted."""

    DOWN = 0
    RECOVERING = 1
    READY = 2


class Vote(msgspec.Struct, frozen=True, omit_defaults=True):
    """The promise of a member to acknowledge no more WAL of earlier epochs, and the WAL that it has."""

    position: Position
    readiness: Readiness
    # Positions compare only within one system identifier, and `pg_upgrade` makes a new one.
    system_id: int
    # The last positions at which it has seen the other nodes.
    sightings: dict[int, Position] = {}


class Copy(msgspec.Struct, frozen=True):
    """What a node finds in its data directory."""

    # The `secret` of the record under which it was made; empty if that is not known.
    secret: str
    system_id: int
    # None if it is damaged, or in the middle of a rewind.
    position: Position | None
    # Whether its cluster has served, so that it may hold acknowledged commits.
    has_served: bool = False
    version: int = 0
    # The shared settings with which it has last run; None if they are not known.
    settings: dict[str, str] | None = None


class Entry(msgspec.Struct, frozen=True):
    """What a node says about itself."""

    # Where other nodes reach its port and its server, as host:port.
    port: str
    server: str
    has_tls: bool = False
    # The major versions that it has installed.
    versions: tuple[int, ...] = ()
    # What some databases need, such as an extension, in the form of `listed`. It is the primary only if no member
    # lacks less.
    lacks: str = ""
    is_short_of_space: bool = False
    has_damaged_pages: bool = False
    # Data that does not belong to this record. The node keeps it, and takes no part.
    foreign_copy: Copy | None = None

    @property
    def lack_count(self) -> int:
        """The number of things that it lacks."""
        more = re.search(r" and (\d+) more$", self.lacks)
        return len(self.lacks.split(", ")) + (int(more[1]) if more else 0) if self.lacks else 0

    @property
    def fitness(self) -> tuple[int, bool, bool]:
        """Greater for a node that makes a better primary."""
        return -self.lack_count, not self.has_damaged_pages, not self.is_short_of_space

    def may_succeed(self, primary: "Entry") -> bool:
        """Return whether a planned switchover may lead to this node."""
        return self.lack_count <= primary.lack_count and not self.has_damaged_pages and not self.is_short_of_space


class Stage(Enum):
    """How far an attempt at a major upgrade has come."""

    # The primary converts its own base backup while it serves, and deletes the result.
    REHEARSING = "rehearsing"
    REHEARSED = "rehearsed"
    # The same while it does not serve, so the result has all acknowledged commits.
    CONVERTING = "converting"
    # The record names the new copy, and the others clone it. All keep their old copies, and nothing is served.
    SPREADING = "spreading"
    # The same change of the record has let the new version serve. Only this stage cannot be left for the old version.
    DONE = "done"
    FAILED = "failed"


class Upgrade(msgspec.Struct, frozen=True, kw_only=True):
    """The last attempt at a major upgrade, or at its rehearsal."""

    version: int
    stage: Stage
    # Random, so that the result of an earlier attempt is never taken for that of this one.
    attempt: str
    # The primary, which converts.
    node: int
    former_system_id: int
    former_version: int
    # How long the conversion has taken, or why the attempt has failed.
    duration_s: float = 0.0
    failure: str = ""

    @property
    def is_running(self) -> bool:
        """Whether it has neither passed nor failed."""
        return self.stage in (Stage.REHEARSING, Stage.CONVERTING, Stage.SPREADING)


class Pause(msgspec.Struct, frozen=True):
    """An administrator has told the supervisors to leave the servers alone."""

    # In seconds since 1970; None if it does not end by itself.
    until_s: int | None


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the election. Nodes are named by their ids, and 0 names none."""

    format: int = _FORMAT
    # Random. It identifies this cluster's copies, and the passwords of its own roles are derived from it.
    secret: str
    nodes: dict[int, Entry] = {}

    # Chosen by the founder. Until the cluster has served once, another founder may choose again.
    system_id: int = 0
    version: int = 0
    has_served: bool = False

    # A commit is acknowledged when a majority of the members has it. During a change, it is a majority of either list,
    # so an election needs a majority of both.
    members: tuple[int, ...] = ()
    next_members: tuple[int, ...] = ()
    # The nodes that an administrator is removing.
    leaving: tuple[int, ...] = ()

    # Also the timeline of the primary. `initdb` has written timeline 1.
    epoch: int = 2
    votes: dict[int, Vote] = {}
    primary: int = 0
    # Random, and known to one run of the primary's server. It is a part of the names under which standbys count.
    claim: str = ""
    # The primary raises it while its recovery, or the checkpoint before a handover, makes progress.
    beat: int = 0
    is_serving: bool = False
    # The members to which the primary seems to have failed.
    suspects: tuple[int, ...] = ()

    # The last primary that has served. It may answer reads until its lease ends.
    lease_holder: int = 0
    # The member that should become the primary.
    preferred: int = 0

    # The settings of all servers. While a change is rolled out, the nodes that have it are in the second table.
    settings: dict[str, str] = {}
    settings_of_nodes: dict[int, dict[str, str]] = {}

    upgrade: Upgrade | None = None
    # The copies of earlier major versions, which the nodes keep. Then those that they may delete: the copies of
    # abandoned upgrades, and the former ones that an administrator has given up.
    former_system_ids: tuple[int, ...] = ()
    discarded_system_ids: tuple[int, ...] = ()

    pause: Pause | msgspec.UnsetType = msgspec.UNSET

    @property
    def is_paused(self) -> bool:
        """Whether it has a pause."""
        return isinstance(self.pause, Pause)

    def is_pause_over(self, now_s: float) -> bool:
        """Return whether a pause has reached its time."""
        return isinstance(self.pause, Pause) and self.pause.until_s is not None and now_s >= self.pause.until_s

    def with_pause(self, pause: Pause | None) -> "Record":
        """Return the record with which a pause begins or ends."""
        if pause is None:
            return replace(self, format=_FORMAT, pause=msgspec.UNSET)
        return replace(self, format=_PAUSED_FORMAT, pause=pause)

    @property
    def member_lists(self) -> tuple[tuple[int, ...], ...]:
        """The members, and during a change the next ones."""
        return (self.members, self.next_members) if self.next_members else (self.members,)

    @property
    def all_members(self) -> tuple[int, ...]:
        """The members of both lists, sorted."""
        return tuple(sorted({*self.members, *self.next_members}))

    @property
    def gone_back(self) -> tuple[int, ...]:
        """The voters that have less WAL than another voter has seen there, such as a machine from a snapshot."""
        return tuple(
            node
            for node, vote in sorted(self.votes.items())
            if any(
                other.system_id == vote.system_id and vote.position < other.sightings.get(node, vote.position)
                for other in self.votes.values()
            )
        )

    def is_quorum(self, nodes: Collection[int]) -> bool:
        """Return whether some nodes include one that has each acknowledged commit."""
        return all(is_majority(nodes, members) for members in self.member_lists)

    def settings_for(self, node: int) -> dict[str, str]:
        """Return the shared settings that the server of a node should have."""
        return self.settings_of_nodes.get(node, self.settings)

    def standby_name(self, node: int) -> str:
        """Return the name under which a standby counts in this epoch."""
        return f"node_{node}_epoch_{self.epoch}_{self.claim}"

    def next_epoch(self) -> "Record":
        """Return the record with which an election begins. An upgrade does not outlast its primary."""
        record = self.without_upgrade("the primary has failed or stopped")
        return record if record.epoch > self.epoch else record._electing()

    def _electing(self) -> "Record":
        return replace(self, epoch=self.epoch + 1, votes={}, primary=0, claim="", beat=0, is_serving=False, suspects=())

    # -- major upgrades --------

    @property
    def stage(self) -> Stage | None:
        """That of the last upgrade."""
        return None if self.upgrade is None else self.upgrade.stage

    def upgrading(self, version: int, stage: Stage, *, attempt: str) -> "Record":
        """Return the record with which a serving primary begins to rehearse or to convert."""
        upgrade = Upgrade(
            version=version,
            stage=stage,
            attempt=attempt,
            node=self.primary,
            former_system_id=self.system_id,
            former_version=self.version,
        )
        return replace(self, upgrade=upgrade, is_serving=stage is Stage.REHEARSING)

    def spreading(self, system_id: int) -> "Record":
        """Return the record that names the converted copy. It has a new epoch, so no vote for an old copy counts."""
        assert self.upgrade is not None and self.stage is Stage.CONVERTING, (
            "nothing was served since the conversion began"
        )
        return replace(
            self._electing(),
            upgrade=replace(self.upgrade, stage=Stage.SPREADING),
            system_id=system_id,
            version=self.upgrade.version,
            former_system_ids=(*self.former_system_ids, self.system_id),
        )

    def without_upgrade(self, failure: str) -> "Record":
        """Return the record with which the old version goes on, if an upgrade is running."""
        if (upgrade := self.upgrade) is None or not upgrade.is_running:
            return self
        record = replace(self, upgrade=replace(upgrade, stage=Stage.FAILED, failure=failure[:_FAILURE_LENGTH_MAX]))
        if upgrade.stage is not Stage.SPREADING:
            return record
        return replace(
            record._electing().discarding(self.system_id),
            system_id=upgrade.former_system_id,
            version=upgrade.former_version,
            former_system_ids=self.former_system_ids[:-1],
        )

    def discarding(self, *system_ids: int) -> "Record":
        """Return the record that lets the nodes delete some copies. A copy that it has forgotten is never deleted."""
        return replace(self, discarded_system_ids=(*self.discarded_system_ids, *system_ids)[-_DISCARDED_COUNT_MAX:])


def listed(names: Sequence[str]) -> str:
    """Return the first few of some names, and the number of the others."""
    more = f" and {len(names) - _NAME_COUNT_MAX} more" if len(names) > _NAME_COUNT_MAX else ""
    return ", ".join(names[:_NAME_COUNT_MAX]) + more


def is_majority(nodes: Collection[int], members: Collection[int]) -> bool:
    """Return whether more than half of the members are among some nodes."""
    return 2 * len([member for member in members if member in nodes]) > len(members)


def encode_record(record: Record) -> bytes:
    """Return the stored form."""
    return msgspec.json.encode(record)


def decode_record(data: bytes) -> Record:
    """Read the stored form. Raise Corrupt for that of a later release, whose fields a change would drop."""
    if (found := msgspec.json.decode(data)["format"]) not in (_FORMAT, _PAUSED_FORMAT):
        raise Corrupt(f"the record of PostgreSQL has format {found}, which this version does not know; upgrade it")
    return msgspec.json.decode(data, type=Record)
