"""Decides which part of a node executes a command, and keeps the replies to each caller in order."""

from quorate.node.server.routing.agreement import RouteAgreement
from quorate.node.server.routing.by_group import Router, join_lanes
from quorate.node.server.routing.by_keyspace import Chooser
from quorate.node.server.routing.gate import Gate
from quorate.node.server.routing.routes import EMBEDDED, Route, RoutingRecord, read_record, routes_of, write_record
from quorate.node.server.routing.start_check import check_routes
from quorate.node.server.routing.stored_keys import StoredKeys, parts_of
from quorate.node.server.routing.without_scripts import without_scripts
