"""The record of the election: one value in the cluster's system database, which nodes change by compare-and-set.

An epoch has three phases:

    electing   `primary` is 0. Each member stops acknowledging WAL, and adds its position as a vote.
    claimed    A member that has all the WAL of a majority has written itself as `primary`, and is promoted.
    serving    A majority has the first commit of the epoch, and the ports lead to the primary.

A major upgrade has the stages of `Stage`. Decisions 0061 and 0069 have the reasons.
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
# And this one while its last upgrade is one in place.
_IN_PLACE_FORMAT: Final = 3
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


BEST_FITNESS: Final = Entry(port="", server="").fitness


class Stage(Enum):
    """How far an attempt at a major upgrade has come."""

    # The primary converts its own base backup while it serves, and deletes the result. In place, each member converts
    # its schema.
    REHEARSING = "rehearsing"
    REHEARSED = "rehearsed"
    # The same while it does not serve, so the result has all acknowledged commits.
    CONVERTING = "converting"
    # The record names the new copy, and the others clone it. All keep their old copies, and nothing is served.
    SPREADING = "spreading"
    # The same change of the record has let the new version serve. No failure leads back to the old version.
    DONE = "done"
    FAILED = "failed"

    # In place, these come between REHEARSED and DONE. All members write their changed pages, while PostgreSQL serves.
    PREPARING = "preparing"
    # The port holds new connections, and the sessions end.
    DRAINING = "draining"
    # The primary does not serve, and the backups take its last commits.
    CLOSING = "closing"
    # All members stop at the primary's last checkpoint, and the primary makes the kit.
    STOPPING = "stopping"
    # Each member makes a new copy from the kit and from links to its own files. No server runs.
    LINKING = "linking"
    # The recorded step: the record names the new copies, and no failure leads back. An ordinary election follows.
    SWITCHED = "switched"
    # An administrator goes back to the held copy. The others stop acknowledging, and then the record names that copy.
    RETURNING = "returning"
    RETURNED = "returned"


_ABANDONABLE: Final = (
    *(Stage.REHEARSING, Stage.CONVERTING, Stage.SPREADING),
    *(Stage.PREPARING, Stage.DRAINING, Stage.CLOSING, Stage.STOPPING, Stage.LINKING),
)


class InPlace(msgspec.Struct, frozen=True, kw_only=True):
    """What only an upgrade in place has."""

    # The member that stays old and stopped after the recorded step; 0 if there is no such member, or no longer.
    held: int = 0
    # Whether it stays so until an administrator decides, and not only until the new version serves.
    is_kept: bool = False
    # The members that have done their part of the present stage.
    done: tuple[int, ...] = ()
    # Where the last checkpoint of the old version begins, and its time in seconds since 1970.
    checkpoint: Position | None = None
    stopped_s: int = 0
    # That of the new copies, and the SHA-256 of the kit.
    system_id: int = 0
    kit: str = ""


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
    in_place: InPlace | msgspec.UnsetType = msgspec.UNSET

    @property
    def is_running(self) -> bool:
        """Whether it has neither passed nor failed, and a failure would lead back to the old version."""
        return self.stage in _ABANDONABLE

    @property
    def is_unfinished(self) -> bool:
        """Whether it is running, or is past its recorded step and waits for a primary."""
        return self.is_running or self.stage in (Stage.SWITCHED, Stage.RETURNING)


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
        return replace(self, pause=pause or msgspec.UNSET)._with_lowest_format()

    def _with_lowest_format(self) -> "Record":
        return replace(
            self, format=_IN_PLACE_FORMAT if self.in_place else _PAUSED_FORMAT if self.is_paused else _FORMAT
        )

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

    @property
    def is_closed(self) -> bool:
        """Whether the primary runs, but must take no commit, because the new version would lack it."""
        return self.stage in (Stage.CONVERTING, Stage.CLOSING)

    @property
    def in_place(self) -> InPlace | None:
        """That of the last upgrade; None if that has copied."""
        return self.upgrade.in_place if self.upgrade and isinstance(self.upgrade.in_place, InPlace) else None

    @property
    def held(self) -> int:
        """The member that keeps the old version although the record names the new one, or 0."""
        is_new = self.stage in (Stage.SWITCHED, Stage.DONE, Stage.RETURNING)
        return self.in_place.held if self.in_place and is_new else 0

    def at_stage(self, stage: Stage) -> "Record":
        """Return the record with which a stage of an upgrade in place begins."""
        assert self.upgrade is not None, "it has begun"
        return replace(self, upgrade=replace(self.upgrade, stage=stage)).with_in_place(done=())

    def with_in_place(self, **changes: object) -> "Record":
        """Return the record with other fields of `InPlace`."""
        assert self.upgrade is not None and self.in_place is not None, "it has begun"
        return replace(self, upgrade=replace(self.upgrade, in_place=replace(self.in_place, **changes)))

    def upgrading(self, version: int, stage: Stage, *, attempt: str, in_place: InPlace | None = None) -> "Record":
        """Return the record with which a serving primary begins to rehearse or to upgrade."""
        upgrade = Upgrade(
            version=version,
            stage=stage,
            attempt=attempt,
            node=self.primary,
            former_system_id=self.system_id,
            former_version=self.version,
            duration_s=self.upgrade.duration_s if self.upgrade and stage is Stage.PREPARING else 0.0,
            in_place=in_place or msgspec.UNSET,
        )
        return replace(self, upgrade=upgrade, is_serving=stage is not Stage.CONVERTING)._with_lowest_format()

    def spreading(self, system_id: int) -> "Record":
        """Return the record that names the converted copy. It has a new epoch, so no vote for an old copy counts."""
        assert self.upgrade is not None and self.stage is Stage.CONVERTING, (
            "nothing was served since the conversion began"
        )
        return replace(
            self.naming(system_id, self.upgrade.version), upgrade=replace(self.upgrade, stage=Stage.SPREADING)
        )

    def naming(self, system_id: int, version: int) -> "Record":
        """Return the record with which an election among other copies begins. The nodes keep the present ones."""
        former = tuple(known for known in (*self.former_system_ids, self.system_id) if known != system_id)
        return replace(self._electing(), system_id=system_id, version=version, former_system_ids=former)

    def without_upgrade(self, failure: str) -> "Record":
        """Return the record with which the old version goes on, if an upgrade is running."""
        if (upgrade := self.upgrade) is None or not upgrade.is_running:
            return self
        record = replace(self, upgrade=replace(upgrade, stage=Stage.FAILED, failure=failure[:_FAILURE_LENGTH_MAX]))
        if self.in_place and upgrade.stage is Stage.LINKING:
            record = record.discarding(self.in_place.system_id)
        if upgrade.stage in (Stage.STOPPING, Stage.LINKING):
            return record._electing()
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
    if (found := msgspec.json.decode(data)["format"]) not in (_FORMAT, _PAUSED_FORMAT, _IN_PLACE_FORMAT):
        raise Corrupt(f"the record of PostgreSQL has format {found}, which this version does not know; upgrade it")
    return msgspec.json.decode(data, type=Record)
