"""Keeps a founder with an empty directory from founding a cluster again that has grown since.

Later members remind it while they run (`server/founding.py`). In case they are down too, the node keeps a note beside
its configuration file, where it survives the data directory. Without permission to write there, it has no note.
"""

import logging
from pathlib import Path

from quorate.kernel import Duration, milliseconds
from quorate.kernel.errors import StorageError
from quorate.runtime import replace_file
from quorate.server import Config, Node

log = logging.getLogger("quorate.founding")


def listening_span(config: Config) -> Duration:
    """Return how long an empty founder waits for reminders. They come every 200 ms, or 1 s after a lost one."""
    if not config.listen.peer or config.listen.peer.endswith(":0"):
        return Duration(0)
    if config.listen.peer.startswith(("127.", "localhost:", "[::1]:")):
        return milliseconds(600 if len(config.peers) == 1 else 0)
    return milliseconds(2_500)


class LaterMembersNote:
    """The note of the node with a configuration file."""

    def __init__(self, config: Config, config_path: Path) -> None:
        self._config = config
        self._path = config_path.with_name(f"{config_path.name}.grown")
        self._is_due = not config.join

    @property
    def why_not_new(self) -> str:
        """Why the node must not found a cluster; empty if there is no note."""
        return self._path.exists() * (
            f"{self._config.data} holds no data, but this node has founded a cluster that other nodes have joined. "
            f"It waits for them. To found another cluster, delete {self._path}"
        )

    def look(self, node: Node) -> None:
        """Write the note once the cluster has a member that the configuration does not name."""
        if self._is_due and not set(node.first.configuration.members) <= set(self._config.founders):
            self._is_due = False
            try:
                replace_file(self._path, b"Other nodes have joined this cluster, so it must not be founded again.\n")
            except StorageError as cause:
                log.warning("%s. List all members under [peers], so that the cluster is never founded again", cause)
