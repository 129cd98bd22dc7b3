"""Decides which part of a node executes a command, and keeps the replies to each caller in order."""

from quorate.server.routing.by_group import Router, join_lanes
from quorate.server.routing.by_keyspace import Chooser
from quorate.server.routing.without_scripts import without_scripts

__all__ = ["Chooser", "Router", "join_lanes", "without_scripts"]
