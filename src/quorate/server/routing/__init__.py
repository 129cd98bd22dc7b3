"""Decides which part of a node executes a command, and keeps the replies to each caller in order."""

from quorate.server.routing.agreement import RouteAgreement
from quorate.server.routing.by_group import Router, join_lanes
from quorate.server.routing.by_keyspace import Chooser
from quorate.server.routing.gate import Gate
from quorate.server.routing.routes import EMBEDDED, Route, RoutingRecord, read_record, routes_of, write_record
from quorate.server.routing.start_check import check_routes
from quorate.server.routing.stored_keys import StoredKeys, parts_of
from quorate.server.routing.without_scripts import without_scripts
