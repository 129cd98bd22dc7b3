"""The interface of a node, for its ports and for a client in its process."""

from collections.abc import Callable
from typing import Any, Literal, Protocol, TypeAlias

import msgspec

from quorate.base.common.caller import Caller
from quorate.base.common.commands import Command
from quorate.kernel import FORMAT, LogIndex, NodeId

ChangeKind: TypeAlias = Literal["put", "delete", "expire", "flush"]


class Change(msgspec.Struct, frozen=True, gc=False):
    """One change of one key; or a flush of too many keys to report each, whose `key` is empty."""

    # Revision of the store after the command that made the change.
    revision: int
    db: int
    key: bytes
    kind: ChangeKind
    # Name and arguments of the command that made it; meaningless for an expiry.
    command: list[bytes] = []
    # Only for a flush, and valid only while it is reported: returns the removed keys with a prefix, or None if they are
    # too many.
    removed_keys: Callable[[bytes], list[bytes] | None] | None = None
    # Whether nothing has changed, and `key` is only a name whose watchers must wake; see `Space.signal`.
    is_signal: bool = False


class PeerInfo(msgspec.Struct, kw_only=True):
    """The state of a peer, as seen by a node."""

    node: NodeId
    # Address of its Redis port, `host:port`; empty if unknown.
    address: str
    # Whether it responded recently.
    reachable: bool
    # Highest log index known to be on its disk; 0 if this node is not the leader.
    match_index: LogIndex
    is_learner: bool = False
    # The step in which this node's last attempt to connect to it has failed, if this node is the one that connects.
    obstacle: str = ""


class KeyspaceInfo(msgspec.Struct, kw_only=True):
    """A declared keyspace, as seen by a node."""

    name: str
    # raft, ranges, leaderless or multi-leader.
    by: str
    # Database number on the Redis port; None: selected by name only.
    database: int | None
    prefix: str
    # Levels and replicas, as text.
    design: str
    # Conflict rule: lww, siblings …; empty on Raft.
    conflicts: str
    # Guarantees of every session.
    consistency: str
    # blocking, background or none; empty on Raft.
    read_repair: str
    counters: dict[str, int]
    # For ranges: how many each node holds, and those that are busy or moving.
    placement: list[str] = []

    @property
    def is_leaderless(self) -> bool:
        """Whether the keyspace works without the leader of the cluster."""
        return self.by in {"leaderless", "multi-leader"}


class LongCommandInfo(msgspec.Struct):
    """A long command that a node runs."""

    group: int
    name: str
    age_s: int
    # The requests of this node that wait for its end, including itself.
    waiting_count: int


class Problem(msgspec.Struct, frozen=True):
    """Something that an operator should know; see `node/server/problems.py`."""

    text: str
    # The rule of `monitoring/alerts.yml`, and so the section of the runbook; empty if there is none.
    alert: str = ""
    # Whether all nodes report it alike, so that it is shown once.
    is_of_cluster: bool = False
    # Whether it needs no action, for example because it is over. A note does not fail `quorate status --check`.
    is_note: bool = False
    # What it means for the site; empty if that follows from its alert. See `base/common/problems.py`.
    effect: str = ""


class PostgresqlLoad(msgspec.Struct, frozen=True, kw_only=True):
    """What the primary of a real PostgreSQL is doing. `postgresql/supervisor/meter.py` measures it."""

    wal_lsn: int = 0
    # For each standby that streams: the WAL that it has not replayed, and how long its last replay was delayed.
    replay_lag_bytes: dict[int, int] = {}
    replay_lag_s: dict[int, float] = {}
    connection_count: int = 0
    # A prepared transaction has the process id 0.
    oldest_transaction_s: float = 0.0
    oldest_transaction_pid: int = 0
    # The queries that wait for a lock, the longest of these waits, and the process that it waits for.
    blocked_count: int = 0
    longest_block_s: float = 0.0
    blocker_pid: int = 0
    # Of the oldest id of a transaction or a multixact that is not frozen.
    transaction_id_age: int = 0
    # For each standby with a read port: the number of recent transactions whose dead rows are kept for its readers.
    standby_xmin_age: dict[int, int] = {}


class RelayLoad(msgspec.Struct, frozen=True):
    """One of the processes that move the bytes of the port of a real PostgreSQL."""

    pid: int
    # The clients that it serves or forwards, also during their logins.
    session_count: int
    # Since the start of the process. It can use at most one core.
    processor_s: float


class SlotInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A replication slot that a user has made in a real PostgreSQL."""

    name: str
    # Empty for a physical slot.
    database: str = ""
    # False if it is gone or invalid.
    exists: bool = True
    has_failover: bool = False
    is_active: bool = False
    # The WAL that it keeps, and whether that needs attention.
    held_bytes: int = 0
    is_forgotten: bool = False
    # The standbys with a copy that could take its place.
    copies: tuple[int, ...] = ()
    # Why a failover could lose it now; empty if it could not.
    risk: str = ""
    # Why it is lost. That stays until it is acknowledged, also if a new slot has its name.
    loss: str = ""

    @property
    def would_survive(self) -> bool:
        """Whether any standby could take over with it now."""
        return self.exists and not self.risk


class PostgresqlInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The real PostgreSQL that the cluster runs, as one node sees it."""

    version: int = 0
    epoch: int = 0
    # 0 during an election.
    primary: int = 0
    is_serving: bool = False
    # The member to which a switchover is in progress; 0 if there is none.
    successor: int = 0
    members: tuple[int, ...] = ()
    # For each node: the address for applications, and that of its own server.
    ports: dict[int, str] = {}
    servers: dict[int, str] = {}
    has_tls: bool = False
    # For each node that lacks something which a database needs: those things, in words.
    lacks: dict[int, str] = {}
    # What this node does, such as "standby"; empty if it runs no PostgreSQL.
    activity: str = ""
    is_listening: bool = False
    session_count: int = 0
    # Only on the primary: for each standby that streams, the WAL that it has not flushed.
    lag_bytes: dict[int, int] = {}
    problems: list[Problem] = []
    # Of this node: the full version of its server, the limit of its port, and its disk.
    release: str = ""
    session_count_max: int = 0
    free_bytes: int = 0
    is_short_of_space: bool = False
    # Changes while a checkpoint, a stop or a recovery of its server makes progress.
    work_count: int = 0
    # None if this node is not a member, or the primary does not answer it.
    load: PostgresqlLoad | None = None
    # Why the port of this node takes no connections; empty if it serves or holds them, or the node has no port.
    port_refusal: str = ""
    # Only on the primary: the machines of the processes that `load` names. Every client asks for the status, so the
    # machines of all sessions have a command of their own.
    client_hosts: dict[int, str] = {}
    # The relays of this node's port, and the processor time of the process that owns them.
    relays: tuple[RelayLoad, ...] = ()
    port_processor_s: float = 0.0
    # The read port of this node; empty if it has none. It leads new sessions to its "own standby", to "another
    # standby", to the "primary", or nowhere.
    read_port: str = ""
    read_route: str = ""
    # On a standby: the sessions of readers, and the age of the oldest transaction that has a snapshot.
    read_session_count: int = 0
    oldest_report_s: float = 0.0
    # Whether its release guards the source of a move, and keeps a restored copy from continuing one.
    watches_moves: bool = False
    is_paused: bool = False
    # Whether the primary refuses writes, because its disk is short of space.
    is_read_only: bool = False
    # Only on the primary, sorted by name.
    slots: list[SlotInfo] = []
    # That of `NodeInfo`. Only the commands fill it in.
    dns_name: str = ""

    @property
    def endangered_slots(self) -> list[SlotInfo]:
        """The slots that ask to survive a failover, but might not."""
        return [slot for slot in self.slots if slot.has_failover and slot.risk and len(self.members) > 1]

    @property
    def missing_standbys(self) -> list[int]:
        """The members that are known not to replicate."""
        if self.load is None:
            return []
        return [node for node in self.members if node != self.primary and node not in self.load.replay_lag_bytes]

    @property
    def can_commit(self) -> bool:
        """Whether this node has seen that a majority of the members works."""
        return self.is_serving and self.load is not None and 2 * len(self.missing_standbys) < len(self.members)


class NodeInfo(msgspec.Struct, kw_only=True):
    """The status of a node, as shown by INFO and `quorate status`."""

    node: NodeId
    # "leader", "follower", "candidate", "learner", "witness" or "edge".
    role: str
    # The leader and the address of its Redis port, if known.
    leader: NodeId | None
    leader_address: str | None
    term: int
    commit_index: LogIndex
    applied_index: LogIndex
    peers: list[PeerInfo]
    # Further metrics, by name.
    counters: dict[str, int]
    # The declared keyspaces, sorted by name.
    keyspaces: list[KeyspaceInfo] = []
    # Why this node refuses writes; None if it accepts them.
    write_refusal: str | None = None
    # The protocol of the groups that all nodes share, with its options.
    design: str = "raft"
    # The replicas of the newest view, the primary first; empty in designs without views.
    in_sync: tuple[NodeId, ...] = ()
    # False in designs where each node is its own `leader`. Only those report that too few nodes are reachable.
    has_leader: bool = True
    lacks_quorum: bool = False
    # How many more voters may fail; negative without a majority. None in designs that need another quorum.
    tolerated_failure_count: int | None = None
    # The release that the node runs, the format of the cluster, and the newest format that the release supports.
    version: str = ""
    format: int = FORMAT
    format_max: int = FORMAT
    # Voters that should hold the data but are not in sync, in designs with views.
    behind: tuple[NodeId, ...] = ()
    # The likely reason if `leader` is None.
    why_no_leader: str = ""
    # Whether the etcd port was ever used; `quorate export` must not leave its keys out silently.
    has_etcd_data: bool = False
    # What is wrong with the wall clock of this node, or with log time.
    clock_problems: list[str] = []
    # Background work that fails now, and other such work that failed in the last minute.
    failures: list[str] = []
    recent_failures: list[str] = []
    # Whether the node cannot continue. Only a node inside an application keeps its ports open then.
    has_stopped: bool = False
    # Chosen when the cluster was founded; "0" before format 4, and empty if the node is in no cluster yet.
    cluster_id: str = "0"
    # Why clients should use another node; and what else the cluster is repairing, or cannot repair.
    ailments: list[str] = []
    repairs: list[str] = []
    # "spare" or "removed". People see it in place of `role`, whose values programs rely on.
    standing: str = ""
    # The state of the backups in words, the newest time that they can restore, and what fails; empty without backups.
    backups: str = ""
    restorable_ms: int = 0
    backup_problems: list[str] = []
    # The times to which PostgreSQL can be restored, and the gaps between them, in words.
    backup_spans: list[str] = []
    # Which addresses of [alerts] this node has failed to call.
    alert_problems: list[str] = []
    # Whether the cluster has none, although it spans machines and has not declared that; whether its file has a key.
    lacks_backups: bool = False
    has_backup_key: bool = False
    # Whether a restore test has passed, which includes the PostgreSQL that serves now.
    is_restore_tested: bool = False
    # Whether the backups have the present PostgreSQL, and a test is switched off or lacks only room.
    is_restore_untestable: bool = False
    # For the ports of RPC and actors: "off" if they stay open, otherwise "on".
    protect_calls: str = "off"
    # Where the node's file would let in more clients than the cluster does.
    login_problems: list[str] = []
    # For each peer that has told: the keys of this file that keep strangers out, and that its file lacks. None on a
    # node that needs no password.
    missing_login_keys: dict[NodeId, list[str]] | None = None
    # Says that the cluster is a restored copy, and whether it runs its jobs; empty if it is not one.
    restored_copy: str = ""
    # The name by which applications reach all nodes; empty if there is none.
    dns_name: str = ""
    # Where the files of other nodes prevail over this one.
    overruled_settings: list[str] = []
    # Certificates and revocation lists that expire soon, limits that are nearly reached, and refused files.
    deadlines: list[str] = []
    # The oldest ticket that waits in the PostgreSQL of an application, and copies that pass for their original.
    tickets: list[str] = []
    # The digests of the projects, until their owner is recorded; see `projects.py`. None from release 0.6.0.
    projects: list[str] | None = None
    needs_owner: bool = False
    long_commands: list[LongCommandInfo] = []
    # Empty without that port.
    postgresql_address: str = ""
    # None if the cluster runs no real PostgreSQL.
    postgresql: PostgresqlInfo | None = None


def keyspace_reply(info: KeyspaceInfo) -> dict[bytes, Any]:
    """Return the description of a keyspace as QUORATE.KEYSPACES sends it."""

    def encoded(value: Any) -> Any:
        return value.encode() if isinstance(value, str) else value

    fields = {
        name.encode(): encoded(value) for name, value in msgspec.structs.asdict(info).items() if name != "placement"
    }
    return {**fields, b"counters": {name.encode(): value for name, value in sorted(info.counters.items())}}


class KeyWatcher(msgspec.Struct, frozen=True):
    """A watcher that needs only the changes of some keys, so that writes of the others keep their shortcuts.

    It may still get other changes. `covers` takes a database and a key, and is called for each plain write.
    """

    on_change: Callable[[Change], None]
    covers: Callable[[int, bytes], bool]

    def __call__(self, change: Change) -> None:
        """Pass on a change."""
        self.on_change(change)


class Watchers(dict[Callable[[Change], None], Callable[[int, bytes], bool] | None]):
    """The watchers of a backend, each with the test for its keys; None if it needs all of them."""

    def add(self, watcher: Callable[[Change], None]) -> None:
        """Add a watcher. Idempotent."""
        self[watcher] = watcher.covers if isinstance(watcher, KeyWatcher) else None

    def cover(self, db: int, key: bytes) -> bool:
        """Return whether a key is watched. Without watchers, a hook of the store is a program's own, for all keys."""
        for covers in self.values():
            if covers is None or covers(db, key):
                return True
        return not self

    def notify(self, change: Change) -> None:
        """Call all watchers."""
        for watcher in list(self):
            watcher(change)


class Backend(Protocol):
    """A node, as a protocol server sees it. Calls never block and never raise; errors are replies.

    Writes are answered in order, and so are reads. There is no order between the two: a connection with writes in
    flight sends the next read through `write`, and a connection with reads in flight defers the next write.
    """

    # Set by the protocol server: delivers a message to the subscribers on this node and returns their number.
    on_publish: Callable[[bytes, bytes], int] | None
    # Called when watchers may have missed changes, because the state was replaced.
    on_missed: dict[Callable[[], None], None]

    def write(self, command: Command, caller: Caller) -> None:
        """Send a command through the log; also used for reads that must follow writes in flight."""

    def read(self, command: Command, caller: Caller) -> None:
        """Execute a linearizable read; all reads of one event loop iteration share one quorum round."""

    def info(self) -> NodeInfo:
        """Return the status of this node and its peers."""

    def publish(self, channel: bytes, payload: bytes) -> int:
        """Deliver a message to the subscribers on every node; return the number of subscribers on this node."""

    def read_local(self, command: Command, caller: Caller) -> None:
        """Answer a read immediately from the local state, which may be stale; ordered among the reads."""

    def watch(self, watcher: Callable[["Change"], None]) -> int:
        """Call `watcher` for every change applied on this node from now on; return the current revision.

        The watcher must not access the store or the backend during the call. Idempotent. See also `KeyWatcher`.
        """

    def unwatch(self, watcher: Callable[["Change"], None]) -> None:
        """Stop calling `watcher`. Idempotent."""

    def admin(self, name: bytes, args: list[bytes], caller: Caller) -> None:
        """Run an administrative command; ordered among the writes.

        Args:
            name: `MEMBERS`, `ADD` (node, peer address, Redis address), `REMOVE` (node), `TRANSFER` (node), `SNAPSHOT`,
                `REPAIR` (keyspace, timeout in ms), `ABSORB` (keyspace, rule, cells in pieces).
            args: the arguments in parentheses above.
            caller: receives OK; for `MEMBERS` a list of maps (see `MemberInfo`), for `REPAIR` and `ABSORB` a map.
        """
