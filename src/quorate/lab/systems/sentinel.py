"""Adapter for Redis with Sentinel: a `redis-server` and a `redis-sentinel` on each node.

Replication is asynchronous, and an isolated primary continues to acknowledge writes, so a failover loses acknowledged
writes that were not yet replicated. Redis documents it ("Sentinel + Redis as a whole is an eventually consistent system
where the merge function is: last failover wins"); a trial shows which writes are lost.

Each server and each sentinel announces one address to all others, so each has a single proxy, which identifies the
connecting process.
Source: https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, free_address, program
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem
from quorate.lab.systems.redis import replication_info
from quorate.lab.systems.redis_client import RedisClient

_GROUP = "trial"
# Silence after which a sentinel considers a server down, ms. The default of 30 s is longer than the faults of a trial.
_DOWN_AFTER_MS = 1_000
# Timeout of a failover, ms. The next attempt starts after twice this time.
_FAILOVER_TIMEOUT_MS = 3_000

_T = TypeVar("_T")


class SentinelClient:
    """A client that asks the sentinels for the primary when it connects and after an error, as libraries do.

    Args:
        locate: asks the sentinels, nearest first; raises Unreachable if none answers.
        timeout_s: timeout of an operation, seconds.
    """

    def __init__(self, locate: Callable[[], Awaitable[Address]], *, timeout_s: float) -> None:
        self._locate = locate
        self._address: Address | None = None
        self._redis = RedisClient(self._known_address, timeout_s=timeout_s)

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        return await self._on_primary(lambda: self._redis.read(key))

    async def write(self, key: str, value: int) -> None:
        """Set a key."""
        await self._on_primary(lambda: self._redis.write(key, value))

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value; return whether it had."""
        return await self._on_primary(lambda: self._redis.compare_and_set(key, expected=expected, value=value))

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value."""
        return await self._on_primary(lambda: self._redis.increment(key))

    async def close(self) -> None:
        """Close the connection."""
        self._address = None
        await self._redis.close()

    async def _on_primary(self, make: Callable[[], Awaitable[_T]]) -> _T:
        if self._address is None:
            self._address = await self._locate()
        try:
            return await make()
        except errors.Conflict:
            raise
        except errors.OperationError:
            # This includes READONLY: the server is no longer the primary.
            await self.close()
            raise

    def _known_address(self) -> Address:
        assert self._address is not None, "the sentinels must be asked first"
        return self._address


class SentinelSystem(StartedSystem):
    """`redis-server` and `redis-sentinel` from the PATH, 6.2 or newer."""

    def __init__(self, *, timeout_s: float = 1.0) -> None:
        super().__init__("redis-sentinel", timeout_s=timeout_s)
        self._server_program = ""
        self._sentinel_program = ""
        self._sentinels = Children()
        self._sentinel_addresses: dict[NodeId, Address] = {}
        # Announced address of a server → its node. Sentinels and replicas use and report these addresses.
        self._node_of: dict[Address, NodeId] = {}
        self._sentinel_clients: dict[NodeId, RedisClient] = {}
        # Process id of each sentinel whose periods were shortened.
        self._tuned: dict[NodeId, int | None] = {}

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write two configurations per node. The first node is the primary, and all sentinels monitor it."""
        self._server_program = program("redis-server", package="redis-server")
        self._sentinel_program = program("redis-sentinel", package="redis-sentinel")
        self._directory = directory
        announced, watcher_announced = {}, {}
        for node in nodes:
            self._addresses[node], self._sentinel_addresses[node] = free_address(), free_address()
            announced[node] = await links.route_shared(node, self._addresses[node], source_of=self._source_of)
            watcher_announced[node] = await links.route_shared(
                node, self._sentinel_addresses[node], source_of=self._source_of
            )
            self._node_of[announced[node]] = node
            self._status_clients[node] = _asker_of(self._addresses[node])
            self._sentinel_clients[node] = _asker_of(self._sentinel_addresses[node])
        primary = announced[nodes[0]]
        for node in nodes:
            home = directory / f"node-{node}"
            home.mkdir(parents=True, exist_ok=True)
            follows = primary if node != nodes[0] else None
            text = _server_configuration(home, self._addresses[node], announced[node], follows=follows)
            (home / "redis.conf").write_text(text, encoding="utf-8")
            quorum = len(nodes) // 2 + 1
            text = _sentinel_configuration(
                home, self._sentinel_addresses[node], watcher_announced[node], primary, quorum
            )
            (home / "sentinel.conf").write_text(text, encoding="utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a server and its sentinel. Each reads its last role from its configuration file."""
        home = self._directory / f"node-{node}"
        self._children.start(node, [self._server_program, str(home / "redis.conf")], log=self._log(node))
        command = [self._sentinel_program, str(home / "sentinel.conf")]
        self._sentinels.start(node, command, log=self._directory / f"sentinel-{node}.log")

    async def leader(self) -> Leadership:
        """Ask every sentinel; return the primary with the highest configuration epoch."""
        states = await asyncio.gather(
            *(self._primary_state(node, self._sentinel_clients[node]) for node in self._addresses)
        )
        infos = await self._ask_all(replication_info)
        known = [
            (int(state["config-epoch"]), node)
            for state in states
            if state and (node := self._node_of.get(Address(str(state["ip"]), int(state["port"])))) is not None
        ]
        epoch, leader = max(known, default=(0, None))
        # A former primary that does not know of the failover does not count as answering: it may still have clients.
        answered = tuple(
            node
            for node, state in zip(self._addresses, states, strict=True)
            if self._knows_all(state) and _is_in_order(infos[node] or {}, is_leader=node == leader)
        )
        return Leadership(node=leader, term=epoch, answered=answered)

    def client(self, process: int) -> Client:
        """Return a client that asks the sentinel of one node first."""
        nodes = list(self._addresses)
        first = process % len(nodes)
        order = [*nodes[first:], *nodes[:first]]
        return SentinelClient(lambda: self._locate(order), timeout_s=self._timeout_s)

    async def close(self) -> None:
        """Kill all servers and sentinels."""
        await super().close()
        for asker in self._sentinel_clients.values():
            await asker.close()

    def where(self, process: int) -> str:
        """Return nothing: the primary changes."""
        del process
        return ""

    def _process_groups(self) -> tuple[Children, ...]:
        return (self._children, self._sentinels)

    async def _locate(self, order: Sequence[NodeId]) -> Address:
        for node in order:
            asker = _asker_of(self._sentinel_addresses[node])
            try:
                state = await self._primary_state(node, asker)
            finally:
                await asker.close()
            if state:
                primary = self._node_of.get(Address(str(state["ip"]), int(state["port"])))
                if primary is not None:
                    return self._addresses[primary]
        raise errors.Unreachable("no sentinel answers")

    async def _primary_state(self, node: NodeId, asker: RedisClient) -> dict[str, Any]:
        """Return the state of the primary as reported by a node's sentinel."""
        if not self._sentinels.is_running(node) or self._sentinels.is_paused(node):
            return {}
        with contextlib.suppress(errors.OperationError):
            if self._sentinels.pid(node) != self._tuned.get(node):
                await _shorten_periods(asker)
                self._tuned[node] = self._sentinels.pid(node)
            return _pairs(await asker.command("SENTINEL", "MASTER", _GROUP))
        return {}

    def _knows_all(self, state: dict[str, Any]) -> bool:
        """Whether a sentinel knows all other sentinels and all replicas, which a failover requires."""
        others = len(self._addresses) - 1
        return bool(state) and int(state["num-other-sentinels"]) == others and int(state["num-slaves"]) == others


def _asker_of(address: Address) -> RedisClient:
    return RedisClient(lambda: address, timeout_s=ASK_TIMEOUT_S)


async def _shorten_periods(asker: RedisClient) -> None:
    """Shorten periods that cannot be configured in a file (Redis 7): INFO to 1 s (from 10), hello to 0.5 s (from 2).

    They determine how fast a sentinel discovers replicas and other sentinels. A former primary is reconfigured after
    four hello periods.
    """
    with contextlib.suppress(errors.Refused):  # older versions do not support it
        await asker.command("SENTINEL", "DEBUG", "INFO-PERIOD", 1000, "PUBLISH-PERIOD", 500)


def _is_in_order(info: Mapping[str, Any], *, is_leader: bool) -> bool:
    if is_leader:
        return info.get("role") == "master"
    return info.get("master_link_status") == "up"


def _pairs(answer: Any) -> dict[str, Any]:
    """Convert a flat list of names and values into a mapping. RESP3 already returns a mapping."""
    if isinstance(answer, dict):
        return answer
    return dict(zip(answer[::2], answer[1::2], strict=True)) if isinstance(answer, list) else {}


def _server_configuration(home: Path, door: Address, announced: Address, *, follows: Address | None) -> str:
    lines = [
        f"bind {door.host}",
        f"port {door.port}",
        f"dir {home}",
        "appendonly yes",
        "appendfsync always",
        'save ""',
        "repl-diskless-sync-delay 0",
        "repl-ping-replica-period 1",
        "repl-timeout 3",
        f"replica-announce-ip {announced.host}",
        f"replica-announce-port {announced.port}",
    ]
    if follows is not None:
        lines.append(f"replicaof {follows.host} {follows.port}")
    return "\n".join(lines) + "\n"


def _sentinel_configuration(home: Path, door: Address, announced: Address, primary: Address, quorum: int) -> str:
    lines = [
        f"bind {door.host}",
        f"port {door.port}",
        f"dir {home}",
        f"sentinel announce-ip {announced.host}",
        f"sentinel announce-port {announced.port}",
        f"sentinel monitor {_GROUP} {primary.host} {primary.port} {quorum}",
        f"sentinel down-after-milliseconds {_GROUP} {_DOWN_AFTER_MS}",
        f"sentinel failover-timeout {_GROUP} {_FAILOVER_TIMEOUT_MS}",
        f"sentinel parallel-syncs {_GROUP} 8",
    ]
    return "\n".join(lines) + "\n"
