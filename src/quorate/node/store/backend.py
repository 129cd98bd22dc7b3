"""What a `Backend` reports of members and keys, and an in-process store without a log."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from quorate.base.common.backend import Change, NodeInfo, Watchers
from quorate.base.common.caller import Caller
from quorate.base.common.commands import Command
from quorate.base.common.reply import NEEDS_LOG, Reply, ReplyError
from quorate.kernel import LogIndex, NodeId
from quorate.node.store.state.machine import KeyValueStore


class MemberInfo(NamedTuple):
    """A member of the cluster, as `MEMBERS` reports it."""

    node: NodeId
    # "voter", "learner", "spare" or "edge"; with views also "witness", or "behind" for a voter that is not in sync.
    part: str
    # Addresses for other nodes and for Redis clients, `host:port`; "?" if unknown.
    peer: str
    redis: str
    reachable: bool

    def to_reply(self) -> Reply:
        """Return the fields as a map."""
        return {
            b"node": self.node,
            b"part": self.part.encode(),
            b"peer": self.peer.encode(),
            b"redis": self.redis.encode(),
            b"reachable": int(self.reachable),
        }


def key_counters(stores: Sequence[KeyValueStore]) -> dict[str, int]:
    """Count all keys of a node, the keys of each database, and those with an expiry."""
    counters = {"keys": 0}
    for spaces in zip(*(store.spaces for store in stores), strict=True):
        db, key_count = spaces[0].db, sum(space.count for space in spaces)
        if key_count and db != stores[0].limits.system_database:
            counters["keys"] += key_count
            counters[f"keys_db{db}"] = key_count
            counters[f"expires_db{db}"] = sum(space.expiring_count for space in spaces)
    return counters


class LocalBackend:
    """Applies commands immediately, in memory; nothing is durable. For tests of protocol servers and for examples."""

    def __init__(self, store: KeyValueStore, wall_ms: Callable[[], int]) -> None:
        """Serve a store.

        Args:
            store: the state machine.
            wall_ms: returns milliseconds since 1970-01-01 UTC.
        """
        self.store = store
        store.on_publish = self.publish
        self._query_writes: list[Command] = []
        store.on_query_write = self._query_writes.append
        self.wall_ms = wall_ms
        self.on_publish: Callable[[bytes, bytes], int] | None = None
        self.on_missed: dict[Callable[[], None], None] = {}
        self._watchers = Watchers()

    def write(self, command: Command, caller: Caller) -> None:
        """Apply a command and answer immediately."""
        while self._query_writes:  # only applied commands need them
            self.store.proceed([self._query_writes.pop()])
        index = LogIndex(self.store.applied_index + 1)
        (reply,) = self.store.apply(index, self.wall_ms(), [command])
        caller.complete(reply)
        caller.flush()

    def read(self, command: Command, caller: Caller) -> None:
        """Answer immediately; a read that needs the log is applied as a write."""
        reply = self.store.query(command, self.wall_ms())
        if reply is NEEDS_LOG:
            self.write(command, caller)
            return
        caller.complete(reply)
        caller.flush()

    def info(self) -> NodeInfo:
        """Return the status of a single-node cluster."""
        index = self.store.applied_index
        return NodeInfo(
            node=NodeId(1),
            role="leader",
            leader=NodeId(1),
            leader_address=None,
            term=1,
            commit_index=index,
            applied_index=index,
            peers=[],
            counters=key_counters([self.store]),
        )

    def publish(self, channel: bytes, payload: bytes) -> int:
        """Deliver a message to the subscribers in this process."""
        return self.on_publish(channel, payload) if self.on_publish is not None else 0

    def read_local(self, command: Command, caller: Caller) -> None:
        """Answer immediately from the applied state."""
        reply = self.store.query(command, 0)
        assert reply is not NEEDS_LOG, "only the wall clock can be ahead of the log"
        caller.complete(reply)
        caller.flush()

    def watch(self, watcher: Callable[[Change], None]) -> int:
        """Call `watcher` for every change from now on; return the revision of the store."""
        self._watchers.add(watcher)
        self.store.on_change, self.store.is_watched = self._watchers.notify, self._watchers.cover
        return self.store.revision

    def unwatch(self, watcher: Callable[[Change], None]) -> None:
        """Stop calling `watcher`."""
        self._watchers.pop(watcher, None)
        if not self._watchers:
            self.store.on_change = None

    def admin(self, name: bytes, args: list[bytes], caller: Caller) -> None:
        """List the only member; refuse everything that needs a cluster."""
        del args
        reply: Reply = ReplyError("ERR", "this store is not a member of a cluster")
        if name == b"MEMBERS":
            reply = [MemberInfo(NodeId(1), part="voter", peer="?", redis="?", reachable=True).to_reply()]
        caller.complete(reply)
        caller.flush()
