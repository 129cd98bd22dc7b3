"""Keeps a node with an empty directory from founding its cluster a second time.

All volumes may be missing, the cluster may have grown, or the file may have lost its peers. The members remind it while
they reach it (`node/server/founding.py`). For other times, the node keeps notes beside its configuration file, where
they survive the data directory. Without permission to write there, it uses the `CacheDirectory` of its systemd unit, or
has none.
"""

import contextlib
import logging
import os
from pathlib import Path

from quorate.base.runtime import replace_file
from quorate.kernel import Duration, milliseconds
from quorate.kernel.errors import StorageError
from quorate.node.server import Config, Node

log = logging.getLogger("quorate.founding")


def listening_span(config: Config) -> Duration:
    """Return how long an empty founder waits for reminders. They come every 200 ms, or 1 s after a lost one."""
    if not config.listen.peer or config.listen.peer.endswith(":0"):
        return Duration(0)
    if config.listen.peer.startswith(("127.", "localhost:", "[::1]:")):
        return milliseconds(600 if len(config.peers) == 1 else 0)
    return milliseconds(2_500)


def _note_path(config_path: Path, suffix: str) -> Path:
    beside = config_path.with_name(config_path.name + suffix)
    cache = os.environ.get("CACHE_DIRECTORY", "").partition(":")[0]
    if not cache or beside.exists() or os.access(beside.parent, os.W_OK):
        return beside
    return Path(cache, beside.name)


class FoundingNote:
    """The name of the cluster to which this node has belonged. A file with another name begins another cluster."""

    def __init__(self, config: Config, config_path: Path) -> None:
        self._config = config
        self._path = _note_path(config_path, ".founded")
        self._is_due = True
        with contextlib.suppress(OSError):
            self._is_due = self._path.read_bytes() != config.cluster.encode()

    @property
    def why_not_new(self) -> str:
        """Why the node must not found a cluster; empty if there is no note."""
        if self._is_due or self._config.join:
            return ""
        return (
            f"{self._config.data} holds no data, but the cluster {self._config.cluster} has been founded before. Mount "
            f"its volume, or start the other members. To found another cluster, delete {self._path}"
        )

    def look(self, node: Node) -> None:
        """Write the note once the node belongs to a cluster."""
        if self._is_due and node.is_member:
            self._is_due = False
            try:
                replace_file(self._path, self._config.cluster.encode())
            except StorageError as cause:
                log.warning("%s. Without that note, nodes that have all lost their volumes found a new cluster", cause)


class FormerPeersNote:
    """The ids of all members, in case the configuration loses some."""

    def __init__(self, config: Config, config_path: Path) -> None:
        self._config = config
        self._path = _note_path(config_path, ".members")
        self._members = {config.node}
        with contextlib.suppress(OSError):
            self._members = {int(word) for word in self._path.read_bytes().split() if word.isdigit()}

    @property
    def why_not_new(self) -> str:
        """Why the node must not found a cluster; empty if its configuration names all of them."""
        missing = sorted(self._members - set(self._config.founders))
        if self._config.join or not missing:
            return ""
        return (
            f"{self._config.data} holds no data, and [peers] lacks the nodes {missing}, with which this node has run. "
            f"It waits for them. To found another cluster, delete {self._path}"
        )

    def look(self, node: Node) -> None:
        """Write the note if the members have changed."""
        members: set[int] = set(node.first.configuration.members)
        if members != self._members and node.is_member:
            self._members = members
            try:
                replace_file(self._path, b"".join(b"%d\n" % one for one in sorted(members)))
            except StorageError as cause:  # usual for a configuration that the node may only read
                log.debug("%s", cause)
