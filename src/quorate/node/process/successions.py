"""Which clusters a restored cluster has succeeded; see `successor_watch.py`.

A restore stores that in the system database, so nodes that join or are rebuilt later know it too, and so does a restore
of the restored cluster. Earlier releases keep the key and ignore it.
"""

from collections.abc import Sequence
from typing import Final, cast

from quorate.node.replication import SUCCESSIONS, SUCCESSIONS_KEY, Succession
from quorate.node.server import SYSTEM_DB, Node
from quorate.node.store import Command, KeyValueStore

# Both limits keep a greeting short.
_SUCCESSION_COUNT_MAX: Final = 4
_DIRECTORY_COUNT_MAX: Final = 16


def directories_in(state: KeyValueStore) -> list[int]:
    """Return the numbers of the data directories of the earliest members. A cluster of one node records none."""
    table = state.query(Command(SYSTEM_DB, [b"HGETALL", b"directories"]), 0, is_local=True)
    assert isinstance(table, dict), "the key is a small hash without expiry"
    pairs = sorted((int(node), int(number)) for node, number in cast("dict[bytes, bytes]", table).items())
    return [number for _node, number in pairs[:_DIRECTORY_COUNT_MAX]]


def successions_with(state: KeyValueStore, newest: Succession) -> bytes:
    """Return the value of the key for a cluster that is restored from a state."""
    earlier = _decoded(state.spaces[SYSTEM_DB].value(SUCCESSIONS_KEY, bytes))
    return SUCCESSIONS.encode((*earlier, newest)[-_SUCCESSION_COUNT_MAX:])


def stored_successions(node: Node) -> Sequence[Succession]:
    """Return those of the cluster of a running node."""
    return _decoded(node.members.query([b"GET", SUCCESSIONS_KEY]))


def _decoded(value: object) -> Sequence[Succession]:
    return SUCCESSIONS.decode(value) if isinstance(value, bytes) and value else ()
