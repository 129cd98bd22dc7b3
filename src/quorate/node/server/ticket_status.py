"""Adds the reports of applications on their tickets to the status of a node."""

import contextlib
from itertools import islice
from typing import Final

import msgspec

from quorate.base.common.ticket_reports import (
    REPORT_PREFIX,
    SERVERS_PREFIX,
    UNDELIVERED_PREFIX,
    UNKNOWN_TASK_PREFIX,
    ServerReport,
    TicketReport,
)
from quorate.node.server.node import Node
from quorate.node.store import Command, NodeInfo, keys_in_order, prefix_end

_REPORT_COUNT_MAX: Final = 100


def describe_tickets(node: Node, info: NodeInfo) -> None:
    """Add the oldest ticket that waits in the PostgreSQL of any application, and the databases that have rivals."""
    reports, servers, undelivered_count, unknown_count = [], [], 0, 0
    for replica in node.replicas.values():
        keys = keys_in_order(replica.state.spaces[0], REPORT_PREFIX, prefix_end(REPORT_PREFIX))
        for key in list(islice(keys, _REPORT_COUNT_MAX)):
            data = replica.query(Command(0, [b"GETRANGE", key, b"0", b"1000"]))
            if isinstance(data, bytes):
                with contextlib.suppress(msgspec.DecodeError, UnicodeError):  # clients can write anything to such a key
                    if key.startswith(SERVERS_PREFIX):
                        servers.append(msgspec.json.decode(data, type=ServerReport))
                    elif key.startswith(UNDELIVERED_PREFIX):
                        undelivered_count += msgspec.json.decode(data, type=int)
                    elif key.startswith(UNKNOWN_TASK_PREFIX):
                        unknown_count += data == b"1"
                    else:
                        reports.append(msgspec.json.decode(data, type=TicketReport))
    age_ms, now_ms = 0, node.env.clock.wall_ns() // 1_000_000
    if reports:
        oldest = min(reports, key=lambda one: one.made_ms)
        age_ms = max(0, now_ms - oldest.made_ms)
        reason = "its database is not adopted" if oldest.is_refused else "`quorate cluster tickets` shows why"
        info.tickets = [f"the oldest ticket in PostgreSQL, {oldest.id}, has waited for {age_ms // 1000:,} s; {reason}"]
    info.tickets = [*info.tickets, *(one.warning for one in servers if one.has_rival(now_ms))]
    info.counters["oldest_ticket_ms"] = age_ms
    info.counters["undelivered_tickets"] = undelivered_count
    info.counters["unknown_tasks"] = unknown_count
