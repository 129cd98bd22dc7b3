"""Formats: which replicated commands a cluster may use, and therefore which versions may be its members.

A cluster begins with the newest format of the version that created it. Like the first members, this initial format is
not in the log: founders store it in their directories, and a node that joins takes it from its first peer. Nodes with
different initial formats would apply the same log differently, so they refuse each other. Only `finalize` raises the
format, through the log of each group. Until then a new version writes nothing that the old one cannot read. A
cluster whose format is older than that of the previous release cannot be rolled back, so its servers finalize it by
themselves (`base/common/releases.py`). Until all members are up, it serves with its old format.

Some settings also decide what a command means. Nodes compare them when they connect, and refuse each other if they
differ. A cluster of the first release has one more, which like the initial format is passed to nodes that join.

To change a format, raise `FORMAT` once per release, and add it to `FIRST_RELEASES`. Declare new commands with `since=`,
make new effects depend on `store.format`, and ask `links.version_of(peer)` before you send a frame that the previous
release lacks. Settings that change the meaning of commands belong in `Formats.settings`. A changed file gets a new
number, a reader for the old one, and a row in docs/reference/versions.md. List internal records below. This version
reads data with or without each of them.

Commits between the first two releases also used the number 1 with other meanings, so a converted checkpoint has the
number 0 until the last entry of cf03c0e is applied. HyperLogLogs keep their first format if the system key
`format:upgraded` exists.

Format 3 (b6904740) added these records:

- Joint commits have `QUORATE.DECIDE` and its reply in each session, the system keys `decision:ID`, `decided:` and
  `decided:KEYSPACE`, and the group in a prepared part. Moves have the system key `moves`, and a fence row in ranges.
- Queues have the keys `bundle:N`, with up to 32 jobs each. Workflows have `QUORATE.EXTEND`, the etcd port has
  `PutEach`, and imports write the head of an unfinished sorted set.
- The reference `[1e999,"object",ID,SIZE]` can replace a payload. A stored event with one begins with `@`.
- SQL tables hold a lock in `sql:schema` during a large commit, with a journal. That is their own format 2.

Format 4 (f88801c7) added these:

- Long commands are accepted, and scripts have new results and costs. The system key `short-of-space` limits what
  scripts may write. The etcd port has `LeaseSetTime`.
- Sorted sets outside of ranges have patches after the numbers of leaves. In streams, a delivery in the future has the
  idle time 0.
- The records of SQL commits end with transaction ids and row logs. They are empty before, and b6904740 ignores them.
- Queues have shares of jobs, with negative numbers in the seat of a woken worker. They also have `QUORATE.QPUTAGAIN`,
  `QUORATE.QEXCUSE`, `UNHEARD` in `QUORATE.RELEASE`, the keys `excused:` and `hung:`, and first deliveries in the reply
  to a step.
- In clusters founded with this format, the file `founding` (version 1) has the id of the cluster and the directories of
  its founders. `extent` records where the log begins, and `identity.json` has a checksum of its formats.
- Admissions have the system key `directories:admitted`, their list and the floors in `founding`, and `/NUMBER` after
  the first nodes of a keyspace in ranges.

Format 5 added these:

- Long writes are parked, with `QUORATE.PARKED` and the system keys `long:command` and `long:progress`. Commands can be
  skipped, and are then logged again. A draft uses the current format, so a later one must end it when it is raised.
  A write is also long if it uses many keys or pages (`node/store/state/load_budget.py`).

Format 6 changes no logged command, so a draft outlasts the step to it. It added this:

- Backups of a cluster with PostgreSQL may give their repository format 5, which 0.5.0 cannot continue.

Format 7 added these. The step to it runs a parked command again.

- FLUSHDB and FLUSHALL keep the services. FLUSHALL in the system database erases them too.
- Database 0 can have a ledger for the entries of Django's caches alone, with the setting `maxmemory-cache`.
- `QUORATE.QPAUSE`, and the key `paused` of a queue. The rule `workflow=` of a user also covers the lanes of its queue.
- A new client of a semaphore sets its number of places, if its name and those of the others begin with `s`.
- Queues count their dead letters without an expiry in the key `kept`. Streams have `holders` and `overdue:`.
- The record of the election may have a pause, which gives it format 2.
- The replies of PostgreSQL's primary wait for roll calls, which the ports of 0.6.0 do not answer.
- A restored copy has the system key `restored-copy`. With `restored-copy:held`, a step takes no jobs, and says so.

These are written in any format, because earlier releases ignore them:

- A directory has checksums of pages, `has-state/`, the end of the log in `extent`, and a checksum in `routing.json`,
  which holds the keyspaces of the last start. All have version 1.
- The records of SQL commits end with their users. Entries and states of ranges end with the last admission.
- Backups have `unarchived/` (version 1), and the system keys `backup:archived` and `backup:side-problems`.
- `logins.json` (version 1) records whether a node needed a password, and which users of its file are revoked.
- A real PostgreSQL has the system key `postgresql:record` (version 1), and its nodes the frames that pass on its WAL.
- Spares have the system keys `members:spares` and `members:replaced`.
- Histories of workflows have digests of their code and arguments, of version 1 (`services/workflows/code_digests.py`).
- Django's tasks have the field `exact`, and the JSON export of an etcd key has `expires_ms`.

These do not depend on the format either:

- A greeting has the directory -2 for a removed node.
- An RPC request ends with a secret, and the record of an instance has `secret` and `pin`. Only `access.protect_calls`
  requires them.
- A reference replaces a result of a Django task above 4 MiB, and children of workflows can be named `@WORKERS{STEP}`.

Source: the cluster version of CockroachDB.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Final

from quorate.base.common.caller import reply_to
from quorate.base.common.releases import ROLLBACK_FORMAT
from quorate.kernel import FORMAT, GroupId, NodeId
from quorate.kernel.errors import Refused
from quorate.node.replication import Links, Versions
from quorate.node.server.raft_part import VOCABULARY, Replica
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import RAISE_FORMAT, Answer, Command, FirstRelease

log = logging.getLogger("quorate.formats")

_FIRST_LIMIT: Final = "first_value_bytes_max"
_RAISE: Final = Command(SYSTEM_DB, [RAISE_FORMAT, b"%d" % FORMAT])


class Formats:
    """The format of the cluster, as one node knows it."""

    def __init__(self, links: Links, groups: Mapping[GroupId, Replica]) -> None:
        # The format before the first log entry; 0 until a node that joins has met a member.
        self.initial = FORMAT
        # The highest format that any group has reached here. Peers and later runs must support it.
        self.required = FORMAT
        # Makes both durable before it returns.
        self.save: Callable[[int, int], None] = lambda _initial, _required: None
        # If the first release has created the cluster: its `limits.value_bytes_max`; otherwise 0.
        self.first_value_bytes_max = 0
        self.save_first: Callable[[int], None] = lambda _value_bytes_max: None
        # The same of the peer whose greeting is being checked, for a node that joins.
        self._offered_limit = 0
        # Settings that must be equal on all nodes. Those that decide where keys are go through `RouteAgreement`.
        self.settings: dict[str, int] = {}
        self._links = links
        self._groups = groups
        # The last entry that this node has proposed by itself in each group.
        self._proposals: dict[Replica, Answer] = {}
        links.versions = lambda: Versions(FORMAT, self.initial, self.required)
        links.check_versions = self._check_peer
        links.settings, links.check_settings = self._own_settings, self._check_settings

    @property
    def current(self) -> int:
        """The format that all groups have reached on this node."""
        return max(1, min(group.state.format for group in self._groups.values()))

    def start(self) -> None:
        """Follow the states of the groups. Call it before they apply entries."""
        for group in self._groups.values():
            group.state.set_initial_format(FirstRelease.FORMAT if self.first_value_bytes_max else self.initial or 1)
            if self.first_value_bytes_max:
                group.group.applying.earlier = FirstRelease(group.state, self.first_value_bytes_max)
            group.state.on_format = self._require
            self._require(group.state.format)

    def look(self) -> None:
        """Propose an entry in groups of the first release, because the first one of this version raises the format."""
        for group in self._groups.values():
            if group.state.format == FirstRelease.FORMAT:
                self._propose(group, VOCABULARY.tick())

    def finalize_if_outdated(self) -> None:
        """Finalize a cluster that is too old for a rollback, once all members are up. Call it regularly."""
        for group in self._groups.values():
            if FirstRelease.FORMAT < group.state.format < ROLLBACK_FORMAT and not self._why_not_final():
                self._propose(group, _RAISE)

    def _propose(self, group: Replica, command: Command) -> None:
        """Propose a command if this node leads the group, and its last such proposal has ended."""
        last = self._proposals.get(group)
        if group.group.is_leader and (last is None or last.reply is not None):
            self._proposals[group] = Answer()
            group.group.write(command, self._proposals[group])

    def forget(self) -> None:
        """Take the formats from the next peer, like a node that joins. This node must have applied no entry."""
        self.save(0, 1)
        self.initial, self.required = 0, 1

    def _require(self, number: int) -> None:
        if number > self.required:
            self.save(self.initial, number)
            self.required = number
            self._links.close_older_than(number)
            log.info("the cluster now has format %d; older versions can no longer run in it", number)

    def _own_settings(self) -> dict[str, int]:
        return self.settings | ({_FIRST_LIMIT: self.first_value_bytes_max} if self.initial else {})

    def _check_settings(self, node: NodeId, peer: dict[str, int]) -> str | None:
        """Return why a peer is refused."""
        own = self._links.env.node
        for name, value in self.settings.items():
            if peer.get(name, value) != value:
                return f"nodes {own} and {node} differ in the setting {name}; configure the same on all nodes"
        own_limit, limit = self.first_value_bytes_max, peer.get(_FIRST_LIMIT)
        if not self.initial:
            self._offered_limit = limit or 0
        elif limit is not None and limit != own_limit:
            if not (limit and own_limit):
                return (
                    f"the cluster of node {own if own_limit else node} was created by the first release, that of node "
                    f"{node if own_limit else own} was not; add the newer node with an empty directory and join = true"
                )
            return (
                f"the first release ran node {own} with limits.value_bytes_max = {own_limit} and node {node} with "
                f"{limit}; correct the wrong one in the file first-release.json of its data directory"
            )
        return None

    def _check_peer(self, node: NodeId, peer: Versions) -> str | None:
        """Return why a peer is refused."""
        own = self._links.env.node
        for old, newest, required in ((node, peer.newest, self.required), (own, FORMAT, peer.required)):
            if newest < required:
                return f"the cluster has format {required}, but node {old} supports only {newest}; upgrade that node"
        if not self.initial:
            if not peer.initial:
                return f"neither node {own} nor node {node} has been added to the cluster yet"
            self.save_first(self._offered_limit)
            self.save(peer.initial, peer.required)
            self.first_value_bytes_max = self._offered_limit
            self.initial, self.required = peer.initial, peer.required
            self.start()
        if peer.initial not in (0, self.initial):
            return (
                f"the cluster of node {own} was created with format {self.initial}, that of node {node} with "
                f"{peer.initial}; add the newer node with an empty directory and join = true"
            )
        return None

    async def finalize(self) -> int:
        """Raise the cluster to the newest format, and return it. After an indefinite error, call it again."""
        for group in self._groups.values():
            if group.state.format < FORMAT:
                if obstacle := self._why_not_final():
                    raise Refused(obstacle)
                await reply_to(group.group.write, _RAISE)
        return FORMAT

    def _why_not_final(self) -> str:
        """Return which member may lack the newest format; "" if all support it."""
        members = {node for group in self._groups.values() for node in group.configuration.members}
        for node in sorted(members.union(self._links.peer_directories()) - {self._links.env.node}):
            if not self._links.is_up(node):
                return f"node {node} is not reachable, so its version is unknown; start it or remove it"
            if self._links.version_of(node) < FORMAT:
                return f"node {node} does not support format {FORMAT}; upgrade it first"
        return ""
