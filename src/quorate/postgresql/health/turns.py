"""Decides when a standby may leave for a repair that can wait: a clone of damaged pages, or a restart for new programs.

A copy with wrong checksums still stores and acknowledges WAL, and a wrong page fails only the statements that read it.
A node that clones acknowledges nothing, perhaps for hours. So it goes on until the others can commit without it.
"""

from collections.abc import Callable, Collection

from quorate.postgresql.health.needs import NEEDS_RESTART
from quorate.postgresql.record import Entry, Record


def may_be_cloned(node: int, record: Record, streaming: Collection[int]) -> bool:
    """Return whether a clone of a damaged standby could succeed, and would hold up no commit.

    Args:
        node: the standby.
        record: the present one.
        streaming: the standbys that replicate.
    """
    if not record.is_serving or record.nodes[record.primary].has_damaged_pages:  # `pg_basebackup` checks each page
        return False
    return _is_turn(node, record, streaming, lambda entry: entry.has_damaged_pages)


def may_restart_for_programs(node: int, record: Record, streaming: Collection[int]) -> bool:
    """Return the same for a server whose package was updated. That happens on all machines at about the same time."""
    is_always_needed = len(record.all_members) <= 2
    return is_always_needed or _is_turn(node, record, streaming, lambda entry: NEEDS_RESTART in entry.lacks)


def _is_turn(node: int, record: Record, streaming: Collection[int], wants_to_leave: Callable[[Entry], bool]) -> bool:
    """Standbys take turns by their ids, so that two do not leave at once, each counting on the other."""
    leaving = [other for other, entry in record.nodes.items() if wants_to_leave(entry) and other < node]
    staying = [other for other in streaming if other != node and other not in leaving]
    return record.is_quorum([record.primary, *staying])
