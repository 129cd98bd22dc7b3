"""Founding: how a node with an empty directory learns whether its cluster is new, or its data is lost.

The directory cannot tell, and neither can a majority of empty ones. So a cluster is founded only when *all* nodes under
`[peers]` belong to none. The founder with the smallest id connects to all others. When each has greeted it as such a
node, it stores the numbers of their directories, and its own number becomes the id of the cluster. Every greeting
carries both. A node enters the cluster of a peer unless that peer knows it with another directory; then it has lost its
data, remembers that, never founds a cluster, and enters one only with an admission (`healing/admissions.py`). Until a
founder is in a cluster, it has no links and serves no requests.

Members that joined later are not under `[peers]` of the founders. They send the founders reminders
(`node/replication/reminders.py`), and an empty founder listens for that before it starts. The other founders remind it
too, because its file may have lost them along with its disk.

Invariants  A directory enters at most one cluster, and stores that before its first link.
            Each founder knows the directories of all founders before it votes.
            An admission is stored, and told to all peers, before this node sends any other frame.
Limits      If all members lose their directories and their notes, only running clients notice (`client/identity.py`).
            Clusters from before format 4 have the id 0, and know directories only from their log (`members.py`).

An empty founder listens for later members before it starts: for 2.5 s, or on loopback for 0.6 s if it is the only
founder. For the case that they do not reach it, `quorate serve` leaves notes outside of the data directory
(`node/process/later_members.py`).
"""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final

import google_crc32c
import msgspec
from msgspec.structs import replace

from quorate.base.env import Disk, parse_address
from quorate.kernel import Duration, Instant, NodeId, marks, seconds
from quorate.kernel.errors import ConfigError, Corrupt, DiskFull, ForeignData, StorageError
from quorate.node.replication import HELLOS, NOT_YET, Admission, Hello, Kind, Origin, last_admission, remind
from quorate.node.server.formats import Formats
from quorate.node.server.members import REPLACED, Members, removed_nodes
from quorate.node.server.part import PartContext
from quorate.node.storage import REMEDY, read_all, replace_all
from quorate.node.store import NodeInfo
from quorate.protocols.ordering import SnapshotMarker

log = logging.getLogger("quorate.founding")

FOUNDING_FILE: Final = "founding"
FOUNDING_FORMAT: Final = 4
"""The first cluster format whose clusters have an id."""
_MAGIC: Final = b"QRFOUND1"
_SIGHTING_SPAN: Final = seconds(5)
"""A founder that greeted longer ago may have its own directory back."""
_SUPERSEDED: Final = (
    "the cluster no longer accepts this data directory, which is damaged or outdated. If the node has run without its "
    f"volume, the current directory is hidden below the mount point: move it from there onto the volume. {REMEDY}"
)
_COVERED: Final = (
    "nodes {} were rebuilt, but no longer have the rebuilt data. If you have mounted volumes since, the data on them "
    "is outdated: do not restore from it. Stop each such node, and move the directory from below its mount point onto "
    "its volume"
)
_OF_REMOVED: Final = -2
"""The directory of a removed node in greetings. It gets no more entries, so only a greeting can tell it."""
_REMOVED_COUNT_MAX: Final = 64
_ALONE_SPAN: Final = seconds(10)
_REMOVED: Final = (
    "this node was removed from its cluster, and is not a member; stop it. To return, it needs a new id and an empty "
    "directory"
)
_LOST: Final = (
    f"{REPLACED}. A node that is new needs join = true. To begin a new cluster, stop all old nodes before you empty "
    "their directories"
)


class _Record(msgspec.Struct, frozen=True):
    """The content of the file, between the magic and a CRC-32C."""

    directory: int
    origin: Origin
    # After an admission: the floor of each group, and whether all data is back; see `healing/rejoin.py`.
    floors: tuple[SnapshotMarker, ...] = ()
    has_rejoined: bool = False


def _sealed(body: bytes) -> bytes:
    checksum: int = google_crc32c.value(body)
    return _MAGIC + body + checksum.to_bytes(4, "little")


def write_founding(disk: Disk, directory: int, origin: Origin) -> None:
    """Store durably to which cluster a directory belongs."""
    replace_all(disk, FOUNDING_FILE, _sealed(msgspec.json.encode(_Record(directory, origin))))


def _read_founding(disk: Disk) -> _Record | None:
    with contextlib.suppress(FileNotFoundError):
        data = read_all(disk, FOUNDING_FILE)
        if data == _sealed(body := data[len(_MAGIC) : -4]):
            return msgspec.json.decode(body, type=_Record)
        log.warning("the file %r is damaged; the node learns its cluster from its peers again", FOUNDING_FILE)
    return None


def id_text(origin: Origin) -> str:
    """Return the id of a cluster as clients see it; empty if it is not known."""
    mark = "restored-" if origin.cluster_id and origin.is_restored else ""
    return "" if origin.cluster_id is None else f"{mark}{origin.cluster_id:x}"


def stored_cluster_id(disk: Disk) -> str:
    """Return that id for the directory of a stopped node. A cluster from before `FOUNDING_FORMAT` has "0"."""
    record = _read_founding(disk)
    return (id_text(record.origin) if record else "") or "0"


def stored_founders(disk: Disk) -> tuple[NodeId, ...]:
    """Return the first voters, which no log names; none for a cluster from before `FOUNDING_FORMAT`."""
    record = _read_founding(disk)
    return tuple(sorted(record.origin.directories)) if record and record.origin.cluster_id else ()


class Founding:
    """To which cluster a node belongs, and which peers belong to the same; see the module.

    Raises:
        Corrupt: The node has lost its whole log.
    """

    def __init__(self, context: PartContext, members: Members, formats: Formats, tls: ssl.SSLContext | None) -> None:
        # Called after the record has changed.
        self.on_changed: Callable[[], None] = lambda: None
        # The new directory of each member that asks for an admission, and when it last did.
        self.petitions: dict[NodeId, tuple[int, Instant]] = {}
        self.is_removed = False
        # Whether to expect that the file of another founder has lost this one. If not, it will connect by itself.
        self.doubts_founders = False
        self._linked_at = context.env.clock.now()
        # Why this node must not found a cluster, if that is known without its directory.
        self._why_not_new = ""
        self._context = context
        self._members = members
        self._formats = formats
        self._tls = tls
        self._node, self._directory = context.env.node, context.wal.directory
        empty = _Record(self._directory, Origin(None, is_restored=members.first.mark is not None))
        self._record = _read_founding(context.env.disk) or empty
        if self._record.directory != self._directory:
            raise Corrupt(f"the log is not the one with which this node has run, so log files are missing. {REMEDY}")
        # The directories of the founders that belong to no cluster, and when they last greeted.
        self._sightings: dict[NodeId, tuple[int, Instant]] = {}
        self._is_listening = True
        # The reminders in progress, each with its receiver and its beginning.
        self._reminders: dict[asyncio.Task[None], tuple[NodeId, Instant]] = {}
        links = context.links
        links.origin, links.check_origin, links.on_accepted = self._origin, self._check, self._on_accepted
        links.admissions = self._record.origin.admissions
        links.on_frame(Kind.HELLO, self._on_greeted_again)
        context.report(address=context.config.peers[self._node])

    @property
    def is_rejoining(self) -> bool:
        """Whether this node has lost its data, and does not have all of it back."""
        if self._node in self._record.origin.admissions:
            return not self._record.has_rejoined
        return self._record.origin.has_lost_data or bool(self._why_not_new and self.cluster_id is None)

    @property
    def floors(self) -> tuple[SnapshotMarker, ...]:
        """The floors of the groups; empty if this node needs none, or does not know them yet."""
        return self._record.floors

    def stop_if_replaced(self) -> None:
        """Stop this node if its log names another directory for it.

        A rebuilt node is in that state if it has lost the file with its admission. That is damage, which heals.
        """
        if self._members.is_replaced:
            has_no_record = self._record.origin.cluster_id is None and self._formats.required >= FOUNDING_FORMAT
            self._context.fail(Corrupt(_SUPERSEDED) if has_no_record else ForeignData(REPLACED))

    def note_progress(self, floors: tuple[SnapshotMarker, ...], *, has_rejoined: bool = False) -> None:
        """Store how far an admitted node has come."""
        self._store(replace(self._record, floors=floors, has_rejoined=has_rejoined))

    @property
    def cluster_id(self) -> int | None:
        """See `Origin`. The nodes of an audit log do not trust each other's greetings, so it has no id either."""
        has_none = 0 < self._formats.initial < FOUNDING_FORMAT or self._context.config.audit
        return 0 if has_none else self._record.origin.cluster_id

    @property
    def refusal(self) -> str | None:
        """Why this node serves no requests; None if it does."""
        if self.is_removed:
            return _REMOVED
        if self._record.origin.has_lost_data:
            return f"its peers refuse it, as after a lost disk: {_LOST}"
        if self.cluster_id is not None:
            return None if self._context.has_caught_up() else "this node is getting its data back from its peers"
        if self._context.config.join:
            may_be_edge = any(one.is_multi_leader for one in self._context.config.keyspaces.values())
            return None if may_be_edge else "it has not been added yet; run `quorate cluster members add`"
        if self._why_not_new:
            return self._why_not_new
        awaited = self._missing_founders() or [min(self._context.config.founders)]
        return (
            f"node {self._node} belongs to no cluster yet, and waits for nodes {awaited}, because a new cluster begins "
            "only with all nodes under [peers]. If this node had data, check its data directory"
        )

    async def start(self, listening_span: Duration, why_not_new: str = "") -> None:
        """Listen for later members if the directory is empty. Raise ForeignData if this node has founded twice."""
        config = self._context.config
        self._why_not_new = "" if self._record.origin.is_restored else why_not_new
        if self.cluster_id is None and listening_span and not config.join and not self._record.origin.is_restored:
            await asyncio.sleep(listening_span / 1e9)
        self._is_listening = False
        has_founded_again = self._record.origin.has_lost_data and self.cluster_id is not None
        if has_founded_again or (self.is_rejoining and self._is_alone_without_raft):
            raise ForeignData(self._why_not_new or _LOST)
        self._maybe_found()
        if self._context.failed.done():
            raise self._context.failed.result()
        if self.refusal is not None:
            log.info("%s", self.refusal)

    @property
    def _is_alone_without_raft(self) -> bool:
        config = self._context.config
        return config.founders == (self._node,) and config.design.name != "raft"

    async def stop(self) -> None:
        """End the reminders."""
        for task in self._reminders:
            task.cancel()
        await asyncio.gather(*self._reminders, return_exceptions=True)

    def describe(self, info: NodeInfo) -> None:
        """Add the cluster to a status."""
        info.cluster_id = id_text(replace(self._record.origin, cluster_id=self.cluster_id))
        if (refusal := self.refusal) is not None:
            info.leader, info.lacks_quorum, info.why_no_leader = None, False, refusal
        elif info.leader is None and (covered := self._covered_nodes()):
            info.repairs.append(_COVERED.format(covered))

    def _covered_nodes(self) -> list[NodeId]:
        """Return the absent members that have asked for an admission after they had got one."""
        links = self._context.links
        return [
            node
            for node, (directory, _at) in sorted(self.petitions.items())
            if node in links.admissions and 0 < links.admissions[node].directory != directory and not links.is_up(node)
        ]

    def look(self) -> None:
        """Remind the members that should connect to this node. That is also how it learns of its removal."""
        links, config, now = self._context.links, self._context.config, self._context.env.clock.now()
        is_founder = self._node in self._record.origin.directories and not config.join
        if links.peer_directories():
            self._linked_at = now
        is_expected = self._members.first.configuration.is_voter(self._node) and now < self._linked_at + _ALONE_SPAN
        if self.cluster_id is None or (is_founder and is_expected and not self.doubts_founders):
            return
        if config.audit or links.is_isolated or self.is_removed:
            return
        self._reminders = {task: details for task, details in self._reminders.items() if not task.done()}
        # A reminder may take long on a slow link. The next one does not wait for it, because it may be stuck on a dead
        # machine, and an emptied founder listens only briefly.
        reminded = [node for node, began_at in self._reminders.values() if now < began_at + links.config.dial_timeout]
        for node, address in self._members.addresses().items():
            if node < self._node and not links.is_up(node) and node not in reminded:
                reminder = remind(links, address, self._tls, partial(self._needs_reminder, node))
                self._reminders[self._context.env.background.spawn(reminder, f"remind {node}")] = node, now

    def _needs_reminder(self, node: NodeId, hello: Hello) -> bool:
        if hello.node == node and hello.cluster == self._context.links.cluster:
            self._note_petition(hello)
            self._note_removal(hello)
        return hello.condition.is_rejoining or self._why_stray(hello) is not None

    def _note_removal(self, hello: Hello) -> None:
        is_named = hello.origin.directories.get(self._node) == _OF_REMOVED
        if is_named and hello.origin.cluster_id == self.cluster_id and not self.is_removed:
            self.is_removed = True
            log.error("node %d: %s", self._node, _REMOVED)

    # -- admissions --------

    def _note_petition(self, hello: Hello) -> None:
        is_empty = hello.origin.has_lost_data and hello.origin.cluster_id is None
        if is_empty and hello.directory and hello.node in self._members.first.configuration.members:
            self.petitions[hello.node] = (hello.directory, self._context.env.clock.now())

    def learn(self, admissions: dict[NodeId, Admission]) -> None:
        """Take committed admissions if they are newer. Stop this node if they replace its directory."""
        if last_admission(admissions) <= last_admission(self._record.origin.admissions):
            return
        if self._node in admissions and admissions[self._node].directory != self._directory:
            self._context.fail(Corrupt(_SUPERSEDED))
        else:
            self._store(replace(self._record, origin=replace(self._record.origin, admissions=admissions)))

    def _on_greeted_again(self, peer: NodeId, payload: bytes) -> None:
        if not self._context.config.audit:
            hello = HELLOS.decode(payload)
            self._context.links.conditions[peer] = hello.condition
            self.learn(hello.origin.admissions)

    def _is_admitted_by(self, hello: Hello) -> bool:
        # While the node listens, its parts have not started, and must get no frame.
        is_waiting = self._record.origin.has_lost_data and self.cluster_id is None and not self._is_listening
        is_named = self._node in hello.origin.admissions and not self._is_known_otherwise(hello)
        return is_waiting and is_named and hello.origin.cluster_id is not None

    def _check_as_member(self, hello: Hello) -> str | None:
        self._note_petition(hello)
        if hello.origin.cluster_id != self.cluster_id:
            return self._why_stray(hello)
        self.learn(hello.origin.admissions)
        reason = self._why_stray(hello)
        if reason is None and self.is_rejoining and hello.node not in self._members.addresses():
            with contextlib.suppress(ConfigError):
                self._members.told_addresses[hello.node] = parse_address(hello.condition.address, "a greeting")
                self._members.changed()
        return reason

    # -- greetings --------

    def _origin(self) -> Origin:
        stored = self._record.origin
        known = {} if self.cluster_id is None else self._members.directories() | stored.directories
        known |= {node: one.directory for node, one in stored.admissions.items()}
        known |= dict.fromkeys(removed_nodes(self._members)[-_REMOVED_COUNT_MAX:], _OF_REMOVED)
        return replace(stored, cluster_id=self.cluster_id, directories=known)

    def _why_stray(self, hello: Hello) -> str | None:
        """Return why a peer cannot be a member of this node's cluster."""
        known = self._origin().directories.get(hello.node)
        if hello.origin.has_lost_data or (hello.directory and known not in (None, hello.directory)):
            return f"node {hello.node}: {REPLACED}"
        # The formats of an id of 0 and of any other id differ too, and that check has the better advice.
        if hello.origin.cluster_id and self.cluster_id and hello.origin.cluster_id != self.cluster_id:
            return f"nodes {self._node} and {hello.node} belong to different clusters with the same name"
        return None

    def _check(self, hello: Hello) -> str | None:
        """Handle a greeting, also that of a stranger, and return why the peer is refused."""
        if self._context.config.audit:
            return None
        self._note_removal(hello)
        if self.is_removed:
            return f"node {self._node}: {_REMOVED}"
        if self._is_admitted_by(hello):
            self._formats.forget()
            self._enter(hello.origin)
            return NOT_YET  # the peer must first get a greeting with the id
        if self._shows_loss(hello):
            self._note_loss(hello.node)
        if self._record.origin.has_lost_data:
            return f"node {self._node}: {_LOST}"
        if self.cluster_id is not None:
            return self._check_as_member(hello) or (NOT_YET if hello.is_reminder else None)
        self._sightings.pop(hello.node, None)
        if hello.origin.has_lost_data:
            return f"node {hello.node}: {_LOST}"
        if hello.origin.cluster_id is not None:
            return f"node {self._node}: {REPLACED}" if self._is_known_otherwise(hello) else None
        if hello.node not in self._context.config.founders or not hello.directory or hello.condition.is_rejoining:
            return f"neither node {self._node} nor node {hello.node} has been added to the cluster yet"
        has_witness = not {self._node, hello.node}.isdisjoint(self._members.first.machine.witnesses)
        if hello.origin.is_restored != self._record.origin.is_restored and not has_witness:
            return f"only one of the nodes {self._node} and {hello.node} has restored data; restore all founders"
        self._sightings[hello.node] = (hello.directory, self._context.env.clock.now())
        self._maybe_found()
        return NOT_YET  # the peer must first get a greeting with the id

    def _is_known_otherwise(self, hello: Hello) -> bool:
        return hello.origin.directories.get(self._node, self._directory) != self._directory

    def _shows_loss(self, hello: Hello) -> bool:
        config, own = self._context.config, self._record.origin
        # After a restore, nodes of the former cluster may still run.
        if own.has_lost_data or own.is_restored or self.cluster_id == 0:
            return False
        if self.cluster_id is not None:  # a sole founder may have started while all later members were away
            is_alone = not self._members.peers() or self._members.first.configuration.members == (self._node,)
            return self._is_known_otherwise(hello) and is_alone and not own.admissions
        # Earlier releases do not send the directories.
        is_of_older_cluster = hello.origin.cluster_id == 0 and hello.versions.initial != 0
        return self._is_known_otherwise(hello) or (is_of_older_cluster and hello.node in config.founders)

    def _note_loss(self, peer: NodeId) -> None:
        marks.hit("founding: a node learns that it has lost its data")
        log.error("node %d knows this cluster from before: %s", peer, _LOST)
        if self.cluster_id is None and self._members.first.machine.held_entries():  # only this file was lost
            self._context.fail(Corrupt(_SUPERSEDED))
            return
        self._store(replace(self._record, origin=replace(self._record.origin, has_lost_data=True)))
        if self.cluster_id is not None:
            self._context.fail(ForeignData(_LOST))

    def _on_accepted(self, hello: Hello) -> None:
        if self.cluster_id is None:
            self._enter(hello.origin)

    def _missing_founders(self) -> list[NodeId]:
        now = self._context.env.clock.now()
        seen = {self._node, *(node for node, (_, at) in self._sightings.items() if now - at < _SIGHTING_SPAN)}
        return [node for node in self._context.config.founders if node not in seen]

    def _maybe_found(self) -> None:
        may_found = self.cluster_id is None and not self.is_rejoining and not self._is_listening
        if may_found and self._node == min(self._context.config.founders, default=0) and not self._missing_founders():
            others = {node: directory for node, (directory, _at) in self._sightings.items()}
            directories = {self._node: self._directory} | others
            self._enter(replace(self._record.origin, cluster_id=self._directory, directories=directories))

    def _enter(self, origin: Origin) -> None:
        assert self.cluster_id is None, "a directory enters at most one cluster"
        assert origin.cluster_id is not None, "only a founded cluster can be entered"
        self._store(_Record(self._directory, origin))
        if not self._context.failed.done():
            self._context.links.hurry()

    def _store(self, record: _Record) -> None:
        """Change the record once that is durable; if the disk fails, stop the node instead."""
        listen = self._context.config.listen
        try:
            if listen.peer or listen.redis:  # no peer or client asks an embedded store for its cluster
                replace_all(self._context.env.disk, FOUNDING_FILE, _sealed(msgspec.json.encode(record)))
        except (StorageError, DiskFull) as cause:
            self._context.fail(cause)
        else:
            self._record, self._context.links.admissions = record, record.origin.admissions
            self.on_changed()
            self._context.links.greet_again()

    def check_invariants(self) -> None:
        """Assert that the links follow the stored record."""
        links, admissions = self._context.links, self._record.origin.admissions
        assert self._record.directory == self._directory, "the record belongs to this directory"
        assert links.admissions == admissions, "peers are checked against the stored admissions"
        assert self.cluster_id is not None or not links.peer_directories(), "a node without a cluster has no links"
        assert self._node in admissions or not self.floors, "only an admitted node has floors"
