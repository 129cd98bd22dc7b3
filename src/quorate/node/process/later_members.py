"""Keeps a node with an empty directory from founding a cluster again whose members its configuration does not name.

The cluster may have grown, or the file may have lost its peers. The members remind it while they reach it
(`node/server/founding.py`). For other times, the node keeps notes beside its configuration file, where they survive the
data directory. Without permission to write there, it uses the `CacheDirectory` of its systemd unit, or has none.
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


class LaterMembersNote:
    """The note of the node with a configuration file."""

    def __init__(self, config: Config, config_path: Path) -> None:
        self._config = config
        self._path = _note_path(config_path, ".grown")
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
