"""The configuration of one node, as a TOML file contains it."""

from typing import Literal

import msgspec

from quorate.base.env import Address, parse_address
from quorate.kernel import Duration, NodeId, milliseconds
from quorate.node.server.config.alerts import Alerts
from quorate.node.server.config.backups import Backups
from quorate.node.server.config.eviction import Eviction
from quorate.node.server.config.keyspaces import Keyspace, Site
from quorate.node.server.config.postgresql import Postgresql
from quorate.node.server.config.quotas import Quotas
from quorate.node.server.config.signing import Signing
from quorate.protocols.ordering import Design


class Listen(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[listen]: where this node listens, as host:port; port 0 takes any free port, and "" disables a client port."""

    # Other nodes of the cluster.
    peer: str = "127.0.0.1:7100"
    # Redis clients.
    redis: str = "127.0.0.1:6380"
    # Health, status, metrics and registered services over HTTP.
    http: str = "127.0.0.1:7180"
    # Registered services over DNS, UDP and TCP.
    dns: str = ""
    # etcd clients, gRPC and JSON; needs the extra `etcd`.
    etcd: str = ""
    # PostgreSQL clients of the embedded tables; see docs/sql/postgresql-port.md. Only `quorate serve` and `quorate up`
    # open it. A real PostgreSQL has the table [postgresql].
    postgresql: str = ""


class TLS(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[tls]: PEM files; with them nodes and clients authenticate each other (mutual TLS)."""

    # This node's certificate, valid for the host names and addresses that others connect to. Its common name must be
    # node-ID.
    certificate: str = ""
    # Its private key.
    key: str = ""
    # The authorities whose certificates are accepted. With a certificate for PostgreSQL, another path needs a restart.
    authority: str = ""
    # Use TLS on the Redis port too; clients then need a certificate of the same authority.
    redis: bool = False
    # The same for the HTTP port.
    http: bool = False
    # The same for the DNS port, which then serves DNS over TLS and no UDP.
    dns: bool = False
    # The same for the etcd port.
    etcd: bool = False
    # The ports on which clients need no certificate, such as ["http", "dns"].
    optional_on: tuple[Literal["redis", "http", "dns", "etcd"], ...] = ()

    @property
    def files(self) -> tuple[str, str, str]:
        """Certificate, key and authority."""
        return self.certificate, self.key, self.authority

    @property
    def ports(self) -> list[str]:
        """The client ports that use TLS."""
        return [port for port in ("redis", "http", "dns", "etcd") if getattr(self, port)]


class Log(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[log]: what `quorate serve` writes to standard error."""

    # The lowest level that is written: debug, info, warning or error.
    level: Literal["debug", "info", "warning", "error"] = "info"
    # Slower requests are logged and kept for SLOWLOG; negative: none.
    slow_request_ms: int = 100


class Access(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[access]: who may use this node; see docs/operations/security.md."""

    # Users of this node: name → rules as in ACL SETUSER, such as default = "off". Those for `default` and `admin` are
    # added to what their passwords define. ACL SETUSER cannot change these users.
    users: dict[str, str] = {}
    # Parts of the HTTP port that need a user or http_password: "status" (also console and metrics), "registry".
    http_login: tuple[str, ...] = ()
    # The DNS port ignores clients outside of these networks, such as "10.0.0.0/8"; empty: it answers all.
    dns_networks: tuple[str, ...] = ()
    # A secret of at least 16 characters. With it, the node records security events in the folder `trail`.
    trail_key: str = ""
    # The ports of RPC and actors require the login and the TLS of the cluster, from the next start of their program.
    protect_calls: bool = True


class Limits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[limits]: each entry says what happens above the limit."""

    # Client connections. Above: refused.
    client_count_max: int = 10_000
    # Connections of the etcd port. Above: the one that has been idle longest is closed, or else the new one.
    etcd_client_count_max: int = 2_000
    # Requests accepted and not yet answered. Above: refused with OVERLOADED.
    pending_count_max: int = 200_000
    # Batches proposed and not yet applied. Above: requests wait and form a larger next batch. Greater: shorter waits on
    # a slow network, but smaller batches and more work per request.
    inflight_batch_max: int = 2
    # Event loop iterations (about 20 µs each) that a batch may wait while each adds requests. Greater: larger batches
    # under load. A single request never waits.
    gather_turn_max: int = 32
    # Memory that one client uses on the node (requests, MULTI, subscriptions, unsent replies). Above: disconnected.
    client_bytes_max: int = 128 << 20
    # Memory that all clients together use on the node. Above: the clients that use the most are disconnected.
    all_clients_bytes_max: int = 512 << 20
    # Memory of each group for values that are also on disk, instead of its share of `storage.memory_bytes_max`.
    # 0: that share.
    cache_bytes_max: int = 0
    # Only for the first start on data of 0.1.0, whose log depends on it: the value with which that release ran.
    value_bytes_max: int = 1_572_864
    # Sessions of the PostgreSQL port. Above: refused.
    postgresql_session_count_max: int = 200
    # Processes that run those sessions, each on one core. Above: sessions share a process.
    postgresql_process_count_max: int = 4
    # Memory of each such process. Above: the statement fails, or else the process is replaced.
    postgresql_memory_bytes_max: int = 1 << 30


class Timing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[timing]: milliseconds."""

    # A follower starts an election after this time without a leader (T; drawn from [T, 2T)). Greater: fewer unnecessary
    # elections, longer outages.
    election_timeout_ms: int = 400
    # Interval of the leader's heartbeats; at most a third of the election timeout. Greater: less idle traffic.
    heartbeat_interval_ms: int = 80
    # A request without an answer fails after this time.
    request_timeout_ms: int = 5_000
    # A member that is unreachable for this time is replaced by a spare, and its ranges get other copies; 0: never.
    # Greater: longer restarts copy no data, but the cluster tolerates one failure less for longer.
    replace_after_ms: int = 600_000
    # A node whose syncs take longer for 2 s gives up leadership and reports that it is unhealthy; 0: never.
    slow_sync_ms: int = 100


class Storage(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[storage]: the log and its checkpoints."""

    # A checkpoint is taken when the log has grown by this many bytes. Greater: longer restart, fewer checkpoints.
    checkpoint_log_bytes: int = 128 << 20
    # … or by this many entries.
    checkpoint_entry_count: int = 200_000
    # Log entries kept after a checkpoint, so that a peer that is slightly behind does not need a snapshot.
    trailing_entry_count: int = 5_000
    # Size of one log file. Greater: fewer files, and more of the log stays on disk after a checkpoint.
    segment_bytes_max: int = 16 << 20
    # Zeros preallocated after the end of the log, so that most syncs do not change the file length. Greater: rarer but
    # longer pauses.
    reserve_bytes: int = 2 << 20
    # Larger log blocks are synced in a background thread. Greater: fewer thread switches, longer pauses.
    inline_sync_bytes_max: int = 256 << 10
    # A node with less free space transfers leadership. If a majority has less, writes are refused with DISKFULL.
    free_bytes_min: int = 64 << 20
    # A quota: a node whose checkpoints hold more counts as short of space. 0: no quota.
    state_bytes_max: int = 0
    # Memory for the data of all groups and keyspaces: changes since the last checkpoint, their log entries, and cached
    # values. Greater: fewer checkpoints and fewer reads from disk.
    memory_bytes_max: int = 256 << 20
    # A node begins to read all its data, and to compare it with its peers, this often; 0: never.
    scrub_interval_s: int = 86_400
    # The speed of that. A key counts as at least 1 KiB. Greater: damage is found sooner, with more load.
    scrub_bytes_per_s: int = 4 << 20
    # The mount point of the volume that holds `data`. The node does not start unless it is mounted. Empty: no check.
    mount: str = ""

    def __post_init__(self) -> None:
        if self.mount and not self.mount.startswith("/"):
            raise ValueError(f"mount must be an absolute path, got {self.mount!r}")


class Tracing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[tracing]: OpenTelemetry traces; see [Tracing](../operations/tracing.md)."""

    # URL of a collector for OTLP over HTTP. Default: OTEL_EXPORTER_OTLP_ENDPOINT. Without both, tracing is off.
    endpoint: str = ""
    # Share of requests for which the node begins a trace of its own. Default: OTEL_TRACES_SAMPLER, or else 0.01.
    sample: float | None = None
    # Traces that the node begins per second. Above: not traced. Greater: more CPU time under load.
    own_per_second_max: int = 5
    # Requests per second that are traced because their client traces them. Above: executed without spans.
    joined_per_second_max: int = 100

    def __post_init__(self) -> None:
        if self.endpoint and (not self.endpoint.startswith(("http://", "https://")) or "@" in self.endpoint):
            raise ValueError("endpoint must be like http://collector:4318; put passwords in OTEL_EXPORTER_OTLP_HEADERS")
        if not 0 <= (self.sample or 0) <= 1:
            raise ValueError(f"sample must be from 0 to 1, got {self.sample}")
        for key in ("own_per_second_max", "joined_per_second_max"):
            if not 1 <= getattr(self, key) <= 10_000:
                raise ValueError(f"{key} must be from 1 to 10000, got {getattr(self, key)}")


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The configuration of one node. `node`, `data` and `peers` have no default."""

    # This node's id in the cluster, 1 or more; never reused for another node.
    node: int
    # Data directory; only this node may write to it.
    data: str
    # Peer addresses of all nodes, including this one: id → host:port.
    peers: dict[int, str]
    # The cluster's name; nodes of different clusters refuse each other.
    cluster: str = "quorate"
    # Wait to be added to a running cluster, instead of creating one.
    join: bool = False
    # Number of Raft groups over which the keys are spread, by hash slot; fixed when the cluster is created.
    # At most 1024. Idle groups use processor time too, and several hundred keep a core busy.
    group_count: int = 1
    # The protocol of these groups and its options, such as { by = "multipaxos", write = 2 }; fixed when the cluster is
    # created. Default: Raft. Only raft, primary-backup, chain and craq can change members.
    replication: dict[str, int | str] = {}
    # Serve an audit log that tolerates Byzantine members, and nothing else. Needs pbft or honeybadger.
    audit: bool = False
    # Password that clients must send with AUTH, or its hash from `quorate security users hash`; "" for none.
    password: str = ""
    # Password of the user `admin`, or its hash; the same on all nodes. This user may do everything. "": there is no
    # such user.
    admin_password: str = ""
    # With this password, the HTTP port also shows log events and the names of queues, workflows and locks; "" never
    # shows them. Without `tls.http` it is sent unencrypted, so do not reuse another password.
    http_password: str = ""
    # All machines that can reach this node are trusted. Otherwise a client port beyond loopback needs `password`, a
    # peer port there needs [tls], and PostgreSQL's server needs its certificate.
    trusted_network: bool = False
    # Allow failure drills on this node to clients that know `http_password`. Only for test clusters.
    drills: bool = False
    # Answer reads of keys and of PostgreSQL under a lease, without a round trip. Unsafe if a machine can be paused.
    lease_reads: bool = False
    # Accept Lua scripts on this node.
    scripts: bool = True
    # Compress what this node sends to peers: less traffic, more CPU time.
    compress: bool = False
    listen: Listen = Listen()
    # Redis addresses of all nodes, sent to clients on request: id → host:port.
    redis: dict[int, str] = {}
    # A [name with the address of each node](../operations/machines.md#one-name-for-the-cluster), for the settings that
    # commands print. The certificates must have it too.
    dns_name: str = ""
    # The service names that clients of Redis Sentinel may use, besides the name of the cluster.
    sentinel_names: tuple[str, ...] = ("mymaster", "master", "quorate")
    tls: TLS = TLS()
    access: Access = Access()
    signing: Signing = Signing()
    log: Log = Log()
    limits: Limits = Limits()
    timing: Timing = Timing()
    storage: Storage = Storage()
    tracing: Tracing = Tracing()
    # Parts of the data with their own replication settings: name → table, the same on all nodes.
    keyspaces: dict[str, Keyspace] = {}
    # Locations of the nodes: id → table, the same on all nodes.
    nodes: dict[int, Site] = {}
    # Functions that merge concurrent values (conflicts = "merge:NAME"): name → module:function, the same on
    # all nodes.
    merges: dict[str, str] = {}
    # Names of keyspaces that may be declared, changed or removed although that hides stored keys. Needed only for the
    # start that makes the change.
    allow_hidden_keys: tuple[str, ...] = ()
    eviction: Eviction = Eviction()
    backups: Backups = Backups()
    alerts: Alerts = Alerts()
    quotas: Quotas = Quotas()
    postgresql: Postgresql = Postgresql()

    @property
    def node_id(self) -> NodeId:
        """This node's id."""
        return NodeId(self.node)

    @property
    def peer_addresses(self) -> dict[NodeId, Address]:
        """The peer address of each node."""
        return {NodeId(node): parse_address(text, f"peers.{node}") for node, text in sorted(self.peers.items())}

    @property
    def node_ids(self) -> tuple[NodeId, ...]:
        """The nodes in `peers`, sorted."""
        return tuple(NodeId(node) for node in sorted(self.peers))

    @property
    def founders(self) -> tuple[NodeId, ...]:
        """The first members of a new cluster; empty for a node that joins a running one."""
        return () if self.join else self.node_ids

    @property
    def design(self) -> Design:
        """The protocol of the groups that all nodes share."""
        options = dict(self.replication)
        return Design(str(options.pop("by", "raft")), options)

    @property
    def design_label(self) -> str:
        """What all nodes and their directories must agree on: the design, and its members if they are fixed."""
        if self.design.machine.CHANGES_MEMBERS:
            return str(self.design)
        keys = f" with keys {self.signing.fingerprint}" if self.design.machine.SIGNS else ""
        return f"{self.design} on nodes {list(self.node_ids)}{keys}{' as an audit log' if self.audit else ''}"

    @property
    def sites(self) -> dict[NodeId, Site]:
        """The location of each node that has one."""
        return {NodeId(node): site for node, site in self.nodes.items()}

    def keyspace_apart(self, db: int, key: bytes) -> str | None:
        """Return the name of the keyspace of a key, if that keyspace does not share the groups."""
        for name, one in self.keyspaces.items():
            is_apart = one.kind != "raft" and one.is_selectable
            if is_apart and (one.database or 0) == db and key.startswith(one.prefix.encode()):
                return name
        return None

    def eviction_refusal(self, db: int) -> str | None:
        """Return why a database cannot have a `maxmemory`; None if it can."""
        if (name := self.keyspace_apart(db, b"")) is None:
            return None
        return (
            f"database {db} belongs to keyspace {name} ({self.keyspaces[name].kind}), which cannot evict keys; "
            "use another database for the cache"
        )

    @property
    def request_timeout(self) -> Duration:
        """The timeout of a request."""
        return milliseconds(self.timing.request_timeout_ms)
