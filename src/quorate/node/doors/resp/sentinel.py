"""What this node tells clients of Redis Sentinel: the leader is the master, and the other members are its replicas."""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.pubsub import PubSub, Subscriber, push
from quorate.node.store import Backend

SWITCH_CHANNEL: Final = b"+switch-master"
_ASKED_COUNT_MAX: Final = 64
_NAME_BYTES_MAX: Final = 256


class Endpoint(NamedTuple):
    """The Redis port of a node."""

    node: NodeId
    host: bytes
    port: bytes
    is_up: bool


class Topology(NamedTuple):
    """The nodes that clients can use."""

    # This node, and down, while no leader is known.
    master: Endpoint
    # All nodes, this one first.
    nodes: list[Endpoint]
    epoch: int

    @property
    def replicas(self) -> list[Endpoint]:
        """All nodes except the master."""
        return [one for one in self.nodes if one.node != self.master.node]


class DescribedPort(Protocol):
    """The Redis port of this node."""

    backend: Backend
    config: RespConfig
    pubsub: PubSub
    address: Address | None
    announced_address: Callable[[], str]
    is_witness: Callable[[], bool]


class Sentinel:
    """Describes the cluster, and tells subscribers when the master changes."""

    def __init__(self, server: DescribedPort) -> None:
        self._server = server
        # The latest service names in requests. Subscribers ignore the messages for other names than theirs.
        self._asked: dict[bytes, None] = {}
        self._master: Endpoint | None = None

    def topology(self, reached_at: str) -> Topology:
        """Return the current nodes. `reached_at` stands for this node unless the configuration announces one."""
        info = self._server.backend.info()
        address = self._server.announced_address() or reached_at
        nodes = [_endpoint(info.node, address, is_up=not self._server.is_witness())]
        nodes += [_endpoint(peer.node, peer.address, is_up=peer.reachable) for peer in info.peers if peer.address]
        is_led = info.leader is not None and not info.lacks_quorum
        # If the leader has no known Redis port, any other node forwards to it.
        usable = [one for one in nodes if one.node == info.leader] or [one for one in nodes if one.is_up]
        master = usable[0] if is_led and usable else nodes[0]._replace(is_up=False)
        return Topology(master, nodes, info.term)

    def own_address(self, connection: Subscriber) -> str:
        """Return the address at which a client has reached this node. With a wildcard, only the socket knows it."""
        found = connection.transport.get_extra_info("sockname") if connection.transport is not None else None
        return f"{found[0]}:{found[1]}" if found else str(self._server.address or "")

    def note_answer(self, name: bytes, master: Endpoint) -> None:
        """Record that a client has learned the master of a service."""
        self._announce(master)
        self._asked.pop(name, None)
        if len(name) <= _NAME_BYTES_MAX:
            self._asked[name] = None
        if len(self._asked) > _ASKED_COUNT_MAX:
            del self._asked[next(iter(self._asked))]

    def look(self) -> None:
        """Tell the subscribers if the master has changed. Call it regularly."""
        if subscribers := self._server.pubsub.channels.get(SWITCH_CHANNEL):
            self._announce(self.topology(self.own_address(next(iter(subscribers)))).master)

    def _announce(self, master: Endpoint) -> None:
        if not master.is_up:
            return
        old, self._master = self._master, master
        if old is None or old.node == master.node:
            return
        # Not to patterns: an application that subscribes to `*` expects only its own messages.
        subscribers = self._server.pubsub.channels.get(SWITCH_CHANNEL, {})
        for name in dict.fromkeys([*map(str.encode, self._server.config.sentinel_names), *self._asked]):
            push(
                subscribers,
                [b"message", SWITCH_CHANNEL, b" ".join([name, old.host, old.port, master.host, master.port])],
            )


def _endpoint(node: NodeId, address: str, *, is_up: bool) -> Endpoint:
    host, _, port = address.encode().rpartition(b":")
    return Endpoint(node, host.strip(b"[]"), port, is_up)
