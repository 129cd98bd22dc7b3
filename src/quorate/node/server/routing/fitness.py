"""Finds commands that work on keys of the default keyspace, but will be refused when these keys have moved."""

from collections.abc import Collection, Iterator

from quorate.node.server.routing import refusals
from quorate.node.server.routing.keyspace_map import KeyspaceMap
from quorate.node.server.routing.splits import split_command
from quorate.node.server.routing.stored_keys import parts_of
from quorate.node.store import Command, find
from quorate.node.store import commands as store_commands


def unfit_uses(command: Command, keyspaces: KeyspaceMap, waiting: Collection[str]) -> Iterator[tuple[str, str, bytes]]:
    """Yield the keyspace, a description and a key for each such part of a request."""
    for part in parts_of(command):
        spec = find(part.args[0])
        if spec is None or not spec.accepts(len(part.args)):
            continue
        owners = {keyspaces.owner_of(part.db, key): key for key in store_commands.stored_keys(part)}
        for owner, key in owners.items():
            if owner is None or owner.name not in waiting:
                continue
            name = spec.name.upper()
            if store_commands.Where.RANGES not in spec.works_in:
                yield owner.name, name, key
            elif spec.upper_name in refusals.INDIRECT and refusals.indirect(part, keyspaces) is not None:
                yield owner.name, f"{name} with other keys or databases", key
            elif len(owners) > 1 and not split_command(part, keyspaces).places:
                yield owner.name, f"{name} together with keys of another keyspace", key
