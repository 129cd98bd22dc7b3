"""DiskSpace: keeps a node and its cluster working when the node's disk runs short of space.

- The node takes checkpoints sooner, so that old log files can be deleted.
- It informs its peers, and transfers leadership to a voter with enough space. Writes continue.
- If a majority of the voters is short, every node refuses writes that need space (Redis's flag `denyoom`). Deletes,
  expiry and membership changes are accepted. So are cleanups, which write in order to free more, while a reserve lasts.
- If the node cannot append to its log, it refuses every write from its clients.

A node whose state exceeds its quota is short of space too. See docs/decisions/0013-full-disk.md.

The thresholds are multiples of `storage.free_bytes_min`:

- Below 3, the node takes checkpoints more often and keeps no old entries.
- Below 1, it gives leadership to a voter with space, until it has 1.25 again. If a majority is short, writes that need
  space get `DISKFULL`.
- Down to 1/4, it accepts cleanups: writes that lead to less data, such as a `DELETE` in SQL or `HDEL` in ranges. Those
  of at most 256 KiB work down to 1/8. Clients declare theirs by deleting a marker key (`node/store/cleanups.py`), which
  needs no new format.
- Below 1/16, the log accepts nothing, so that a checkpoint can still free space.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from quorate.base.env import Env
from quorate.kernel import Instant, NodeId, seconds
from quorate.node.replication import Kind, Links
from quorate.node.server.config import Storage
from quorate.node.server.majorities import has_majority
from quorate.node.storage import Base, WriteAheadLog

log = logging.getLogger("quorate.space")

# A peer repeats its report while it is short. Without one for this time it has space again, or is down.
_REPORT_VALID_FOR: Final = seconds(2)
_CHECKPOINT_INTERVAL: Final = seconds(1)
# A leader accepts no writes during a transfer, and the transfer may fail.
_HAND_OVER_INTERVAL: Final = seconds(5)
# A script or a cleanup above this size leaves a quarter of `free_bytes_min`, so that smaller ones still fit. They leave
# an eighth, which is twice the space at which the log stops.
_SMALL_CLEANUP_BYTES: Final = 256 << 10
# More than any disk has; used for nodes that have not reported a shortage.
_UNKNOWN: Final = 1 << 62

NODE_SHORT: Final = "this node is short of disk space or above its quota; deletes and reads work, nothing was done"
DISK_FULL: Final = "no space is left on this node's disk; reads still work, nothing was done"


def majority_short(storage: Storage) -> str:
    """Return why writes that need space are refused."""
    cause = f"less than {storage.free_bytes_min:,} bytes (storage.free_bytes_min) of disk space left"
    if storage.state_bytes_max:
        cause = f"more than {storage.state_bytes_max:,} bytes (storage.state_bytes_max) of data, or {cause}"
    return f"a majority of the nodes has {cause}; deletes and reads still work, nothing was done"


class DiskSpace:
    """What a node knows about the space on its disk and on its peers' disks."""

    def __init__(self, env: Env, links: Links, wal: WriteAheadLog, peers: Callable[[], Sequence[NodeId]]) -> None:
        self.is_short = False
        # Whether this node should transfer leadership now.
        self.hands_over = False
        self.free_bytes = 0
        # How much data may be moved to this node. It leaves a margin, so that such data never makes the node short.
        self.spare_bytes = 0
        # For drills: act as if the disk were short of space.
        self.is_drilled = False
        self._is_above_quota = False
        self._env = env
        self._links = links
        self._wal = wal
        self._peers = peers
        # For each peer that is short: by how many bytes its state may grow, and until when its report is valid.
        self._short_peers: dict[NodeId, tuple[int, Instant]] = {}
        self._room_bytes = self._free_bytes_min = 0
        # The space of recent cleanups, which the measurements may not show yet.
        self._lent_bytes = 0
        self._log_bytes_max = _UNKNOWN
        self._hand_over_at = Instant(0)
        links.on_frame(Kind.SHORT_OF_SPACE, self._on_short_peer)

    def measure(self, bases: Collection[Base], quota_bytes: int, free_bytes_min: int = 0) -> None:
        """Measure the free space, also in the stored states of all parts, and inform the peers if it is short."""
        wal = self._wal
        reusable_bytes = sum(base.usage.reusable_bytes for base in bases)
        self.free_bytes = self._env.disk.free_bytes()
        # The next checkpoint must fit on the disk before the old log files are deleted.
        self._log_bytes_max = self.free_bytes // (2 * len(bases))
        wal.reusable_bytes = reusable_bytes
        if quota_bytes:  # only a checkpoint shows how much of it is used
            self._log_bytes_max = min(self._log_bytes_max, quota_bytes // 8)
        self.spare_bytes = self.free_bytes + reusable_bytes - 2 * free_bytes_min
        used_bytes = sum(base.usage.used_bytes for base in bases) if quota_bytes else 0
        if quota_bytes:
            self.spare_bytes = min(self.spare_bytes, quota_bytes * 3 // 4 - used_bytes)
        self._is_above_quota = used_bytes > quota_bytes
        is_short = wal.is_short_of_space or self._is_above_quota or self.is_drilled
        has_changed = is_short != self.is_short
        if has_changed:
            self.is_short = is_short
            log.warning(
                "node %d: the disk %s: %d MiB are free%s",
                self._env.node,
                "is short of space" if is_short else "has enough space again",
                self.free_bytes >> 20,
                ", but the state exceeds storage.state_bytes_max" if self._is_above_quota else "",
            )
        self._room_bytes = room_bytes = self.free_bytes + reusable_bytes if is_short else _UNKNOWN
        self._free_bytes_min, self._lent_bytes = free_bytes_min, self._lent_bytes * 3 // 4
        if is_short or has_changed:
            for peer in self._peers():
                self._links.send(peer, Kind.SHORT_OF_SPACE, room_bytes.to_bytes(8, "big"))
        now = self._env.clock.now()
        self.hands_over = is_short and now >= self._hand_over_at
        if self.hands_over:
            self._hand_over_at = Instant(now + _HAND_OVER_INTERVAL)

    def counters(self) -> dict[str, int]:
        """Return the state of the disk, for metrics."""
        return {
            "disk_free_bytes": self.free_bytes,
            "disk_is_short": int(self.is_short),
            "disk_is_full": int(self._wal.is_full),
        }

    def _on_short_peer(self, peer: NodeId, payload: bytes) -> None:
        self._short_peers[peer] = (int.from_bytes(payload, "big"), Instant(self._env.clock.now() + _REPORT_VALID_FOR))

    def room_of(self, peer: NodeId) -> int:
        """Return by how many bytes the state of a peer may grow, according to its last report."""
        room_bytes, until = self._short_peers.get(peer, (0, Instant(0)))
        return room_bytes if self._env.clock.now() < until else _UNKNOWN

    @property
    def is_any_short(self) -> bool:
        """Whether the disk of any node is short of space, as far as this node knows."""
        return self.is_short or any(map(self.is_short_at, self._short_peers))

    def is_short_at(self, node: NodeId) -> bool:
        """Return whether the disk of a node is short of space, as far as this node knows."""
        return self.is_short if node == self._env.node else self.room_of(node) != _UNKNOWN

    def maybe_lend(self, size_bytes: int, groups: Iterable[Collection[NodeId]], *, may_grow: bool = False) -> bool:
        """Return whether most voters of each group have the reserve for a cleanup, and if so count it as used."""
        lent_bytes = self._lent_bytes + 2 * size_bytes  # in the log and in the state
        needed_bytes = lent_bytes + self._free_bytes_min // (4 if may_grow or size_bytes > _SMALL_CLEANUP_BYTES else 8)
        for voters in groups:
            rooms = {node: self._room_bytes if node == self._env.node else self.room_of(node) for node in voters}
            if not has_majority(voters, [node for node in voters if rooms[node] >= needed_bytes]):
                return False
        self._lent_bytes = lent_bytes
        return True

    def wants_checkpoint(self, log_bytes: int, last_at: Instant) -> bool:
        """Return whether a checkpoint is needed to free space.

        Args:
            log_bytes: Growth of the log since the last checkpoint.
            last_at: Time of the last checkpoint.
        """
        wal = self._wal
        if log_bytes > self._log_bytes_max or (wal.is_tight and wal.log_bytes > self.free_bytes // 4):
            return True
        return (wal.is_tight or self._is_above_quota) and self._env.clock.now() - last_at > _CHECKPOINT_INTERVAL
