"""Passes QUORATE.BACKUP to any member over the links between nodes, so that the cluster's own backups need no login."""

from quorate.node.replication import Kind
from quorate.node.server.command_relay import CommandRelay


class BackupRelay(CommandRelay):
    """The part of one node."""

    REQUEST, REPLY, WORK = Kind.BACKUP_REQUEST, Kind.BACKUP_REPLY, "answer a backup"
