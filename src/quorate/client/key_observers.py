"""Lets a framework see the commands with which the client of a project changes keys of the default keyspace."""

from collections.abc import Callable
from typing import Final

observers: Final[list[Callable[[str, list[bytes]], None]]] = []
"""Each gets the URL of the cluster and a command, in any thread."""


def observe(cluster: str, args: list[bytes]) -> None:
    """Show a command to the observers. `cluster` is empty for a client that no project owns."""
    if cluster:
        for observer in observers:
            observer(cluster, args)
