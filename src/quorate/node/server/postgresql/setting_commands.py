"""QUORATE.POSTGRESQL SETTINGS: the settings that all nodes share. `cli/postgresql_settings.py` rolls a change out.

SETTINGS             → `SharedSettings`
SETTINGS id JSON     gives one node other settings than the rest
SETTINGS ALL JSON    makes the settings that each member has got those of all nodes
"""

from functools import partial

import msgspec
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.node.store import OK, Reply
from quorate.postgresql.channel import SharedSettings
from quorate.postgresql.record import Record
from quorate.postgresql.settings import why_not_shared


async def run_settings(stored: PostgresqlRecord, args: list[bytes]) -> Reply:
    """Run the subcommand with the arguments after its name."""
    match args:
        case []:
            record = await stored.update(lambda record: record)
            tuned = None if stored.report is None else stored.report.tuned
            return msgspec.json.encode(SharedSettings(record.settings, record.settings_of_nodes, tuned))
        case [b"ALL", data]:
            await stored.update(partial(_for_all, settings=_checked(data)))
            return OK
        case [node, data] if node.isdigit():
            await stored.update(partial(_for_node, node=int(node), settings=_checked(data)))
            return OK
    raise Refused("QUORATE.POSTGRESQL SETTINGS takes nothing, or a node's id or ALL with an object of JSON")


def _checked(data: bytes) -> dict[str, str]:
    try:
        settings = msgspec.json.decode(data, type=dict[str, str])
    except msgspec.DecodeError as cause:
        raise Refused(f"the settings must be an object of JSON with texts: {cause}") from cause
    if reason := why_not_shared(settings):
        raise Refused(reason)
    return settings


def _for_node(record: Record, *, node: int, settings: dict[str, str]) -> Record:
    if node not in record.nodes:
        raise Refused(f"node {node} runs no PostgreSQL")
    others = {other: own for other, own in record.settings_of_nodes.items() if other != node}
    return replace(record, settings_of_nodes=others if settings == record.settings else others | {node: settings})


def _for_all(record: Record, *, settings: dict[str, str]) -> Record:
    """Otherwise several standbys could restart at once, and commits would wait for them."""
    if others := [node for node in record.all_members if record.settings_for(node) != settings]:
        raise Refused(f"the members {others} have other settings; another change may be running. Repeat the command")
    return replace(record, settings=settings, settings_of_nodes={})
