"""What a proof needs of the node and of the embedded tables. quorate-client has neither, so they are loaded late."""

import contextlib
import sys

from quorate.races.forks import NoVerdict
from quorate.sim import World

with contextlib.suppress(ModuleNotFoundError):
    import quorate.sql  # noqa: F401  (before a stage is forked)


def has_embedded_tables() -> bool:
    """Return whether this is quorate-db."""
    return "quorate.sql.databases" in sys.modules


def load_node() -> None:
    """Import the node before a stage is forked, so that only the first proof has that work. Raise NoVerdict."""
    if not has_embedded_tables():
        raise NoVerdict("the code uses the cluster, and quorate-client cannot simulate one; install quorate-db instead")
    from quorate.node.server import Storage  # noqa: F401
    from quorate.races.cluster import SimCluster  # noqa: F401


def start_node(world: World) -> None:
    """Start a cluster of one node."""
    from quorate.node.server import Storage
    from quorate.races.cluster import SimCluster

    SimCluster(world, node_count=1, storage=Storage(reserve_bytes=4 << 10, free_bytes_min=0)).start()


def keys_of_command(args: list[bytes]) -> list[bytes]:
    """Return the keys that a command to the node names."""
    from quorate.node.store import Command, named_keys

    return named_keys(Command(0, [args[0].upper(), *args[1:]]))


def sequences_table() -> str:
    """Return the name of the table in which the embedded tables keep their sequences."""
    from quorate.sql.typed.sequences import TABLE

    return TABLE
