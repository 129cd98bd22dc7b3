"""The subcommands of QUORATE.BACKUP by which a backup reaches the real PostgreSQL; see `backups/postgresql`.

POSTGRESQL history   → `PostgresqlServers`
INDEXES              → `LogIndexes`. It checks no history, because PostgreSQL holds its replies until the answer
"""

import asyncio

import msgspec

from quorate.base.common.caller import reply_to
from quorate.kernel.errors import Unreachable
from quorate.node.server.founding import id_text
from quorate.node.server.members import Members
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import Command
from quorate.postgresql.session import OWN_ROLE, password_of


class PostgresqlServers(msgspec.Struct, frozen=True):
    """The servers of one epoch. A user who may take backups can also read the secret of the password in them."""

    system_id: int
    version: int
    epoch: int
    password: str
    has_tls: bool
    # The primary's port, and the servers of all members with that of the primary first.
    port: str
    servers: list[str]
    cluster_id: str
    # Whether the port is closed for a major upgrade. The primary still runs, for its last moment.
    is_closed: bool = False


class LogIndexes(msgspec.Struct, frozen=True):
    """The ends of the logs of all groups, by part. They include all writes that were acknowledged before the call."""

    time_us: int
    indexes: dict[str, int]


def served_system_id(members: Members) -> int:
    """Return the system identifier of the cluster's PostgreSQL; 0 if none has served."""
    record = PostgresqlRecord(members).last_known()
    return record.system_id if record is not None and record.has_served else 0


def describe_servers(members: Members) -> PostgresqlServers:
    """Raise Unreachable unless PostgreSQL serves, or is being converted."""
    record = PostgresqlRecord(members).last_known()
    if record is None or not (record.is_serving or record.is_closed):
        raise Unreachable("PostgreSQL does not serve; `quorate postgresql status` says why")
    primary = record.nodes[record.primary]
    standbys = [node for node in record.all_members if node != record.primary and node in record.nodes]
    return PostgresqlServers(
        system_id=record.system_id,
        version=record.version,
        epoch=record.epoch,
        password=password_of(OWN_ROLE, record.secret),
        has_tls=primary.has_tls,
        port=primary.port,
        servers=[primary.server, *(record.nodes[node].server for node in standbys)],
        cluster_id=id_text(members.first.context.links.origin()),
        is_closed=not record.is_serving,
    )


async def read_indexes(members: Members) -> LogIndexes:
    """Confirm the end of each log with a majority. This adds no entry, so an idle cluster stays idle."""
    replicas = list(members.groups.values())
    read = Command(SYSTEM_DB, [b"EXISTS", b"backup:history"])
    await asyncio.gather(*(reply_to(replica.group.read, read) for replica in replicas))
    indexes = {f"group.{replica.group_id}": int(replica.machine.commit_index) for replica in replicas}
    return LogIndexes(members.first.context.clock.wall_ns() // 1_000, indexes)
