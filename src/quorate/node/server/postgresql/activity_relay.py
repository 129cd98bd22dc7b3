"""Passes QUORATE.POSTGRESQL ACTIVITY to the node that can answer it; see `node/process/postgresql_activity.py`."""

from quorate.node.replication import Kind
from quorate.node.server.command_relay import CommandRelay


class ActivityRelay(CommandRelay):
    """The part of one node that runs PostgreSQL."""

    REQUEST, REPLY, FORMAT, WORK = Kind.ACTIVITY_REQUEST, Kind.ACTIVITY_REPLY, 6, "show the activity of PostgreSQL"
