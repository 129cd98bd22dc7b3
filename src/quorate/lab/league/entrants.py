"""The systems of the league: how each is configured, what its documentation promises, and how to find its version."""

import re
import subprocess
import sys
from typing import Final

import msgspec

from quorate.lab.processes import program
from quorate.postgresql.programs import installed_directories


class Entrant(msgspec.Struct, frozen=True):
    """One system in one configuration."""

    configuration: str
    promise: str
    # The workloads whose history must be valid if the promise holds.
    promised: tuple[str, ...]
    # Commands whose output contains a version number.
    version_commands: tuple[tuple[str, ...], ...]

    def version(self) -> str:
        """Return the versions of the installed programs; raise NotInstalled if one is missing."""
        versions = []
        for name, *arguments in self.version_commands:
            command = [program(name, package=name, more=installed_directories()), *arguments]
            output = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120).stdout
            found = re.search(r"(?<!\d)\d+(\.\d+)+", output)
            versions.append(found[0] if found else "unknown version")
        return " with ".join(versions)


_BOTH: Final = ("registers", "inserts")
_DURABLE: Final = ("inserts",)
_LOSSY: Final = "a failover may lose acknowledged writes"
_REPLICAS: Final = "appendfsync always, asynchronous replicas"
_REDIS: Final = ("redis-server", "--version")
_POSTGRES: Final = ("postgres", "--version")

ENTRANTS: Final = {
    "quorate": Entrant("Raft, defaults", "linearizable", _BOTH, ((sys.executable, "-m", "quorate", "--version"),)),
    "etcd": Entrant("default reads and timing", "linearizable", _BOTH, (("etcd", "--version"),)),
    "zookeeper": Entrant(
        "tickTime 200 ms, sync before each read", "linearizable writes; a read after sync may be stale", _DURABLE,
        (("java", "-cp", "/usr/share/java/zookeeper.jar", "org.apache.zookeeper.version.VersionInfoMain"),),
    ),
    "redis": Entrant(f"{_REPLICAS}, failover by the adapter", _LOSSY, (), (_REDIS,)),
    "redis-sentinel": Entrant(f"{_REPLICAS}, down-after-milliseconds 1000", _LOSSY, (), (_REDIS,)),
    "valkey": Entrant(f"{_REPLICAS}, failover by the adapter", _LOSSY, (), (("valkey-server", "--version"),)),
    "postgres": Entrant(
        "synchronous standbys, failover by the adapter", "acknowledged commits survive", _DURABLE, (_POSTGRES,)
    ),
    "patroni": Entrant(
        "synchronous_mode_strict, ttl 6 s, no watchdog, etcd on each node", "acknowledged commits survive", _DURABLE,
        (("patroni", "--version"), _POSTGRES),
    ),
    "galera": Entrant(
        "wsrep_sync_wait 7, innodb_flush_log_at_trx_commit 1, default timing, writes on all nodes",
        "no lost transactions; with wsrep_sync_wait no stale reads", _BOTH, (("mariadbd", "--version"),),
    ),
    "nats": Entrant(
        "JetStream bucket on all nodes, reads from its leader", "acknowledged writes survive; reads may be stale",
        _DURABLE, (("nats-server", "--version"),),
    ),
    "rabbitmq": Entrant(
        "quorum queue, publisher confirms, default timing", "confirmed messages survive", _DURABLE,
        (("ls", "/usr/lib/rabbitmq/lib"),),
    ),
}  # fmt: skip
