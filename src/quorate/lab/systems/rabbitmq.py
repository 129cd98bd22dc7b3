"""Adapter for RabbitMQ: one quorum queue with publisher confirms. It runs only the workload `inserts`.

A write publishes key and value as a persistent message. The final reads consume the queue, so a confirmed message that
was lost appears as a key without a value. Duplicates and the order of messages are not checked.

Source: RabbitMQ documentation, "Quorum queues", section "Data safety".
"""

import asyncio
import contextlib
import logging
import re
import secrets
import subprocess
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, client_library, free_address, program, supervised
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem

_QUEUE = "trial"
# The program on the PATH is a wrapper for the system's own service.
_SERVER = "/usr/lib/rabbitmq/bin/rabbitmq-server"
# A message returns to the queue some time after its consumer has failed, so one empty answer proves nothing.
_EMPTY_S = 5.0
_STATE = f"{{length(rabbit_mnesia:cluster_nodes(running)), ra_leaderboard:lookup_leader('%2F_{_QUEUE}')}}.\n"


@dataclass
class _Queue:
    """What all clients know of the queue."""

    # A queue has replicas only on the nodes that have joined when it is declared.
    may_be_declared: bool = False
    is_declared: bool = False
    received: dict[str, int] = field(default_factory=dict)
    received_at_s: float = 0.0
    is_drained: bool = False


class _Client:
    """A client of one node, on aiormq, which neither reconnects nor publishes again."""

    def __init__(self, address: Address, queue: _Queue, *, timeout_s: float) -> None:
        self._amqp = client_library("aiormq")
        logging.getLogger("aiormq").setLevel(logging.CRITICAL)  # its errors are in the history
        self._address = address
        self._queue = queue
        self._timeout_s = timeout_s
        self._connection: Any = None
        self._channel: Any = None

    async def write(self, key: str, value: int) -> None:
        async with self._session() as channel:
            persistent = self._amqp.spec.Basic.Properties(delivery_mode=2)
            await channel.basic_publish(
                f"{key} {value}".encode(), routing_key=_QUEUE, properties=persistent, mandatory=True
            )

    async def read(self, key: str) -> int | None:
        queue = self._queue
        queue.received_at_s = queue.received_at_s or time.monotonic()
        while key not in queue.received and not queue.is_drained:
            async with self._session() as channel:
                message = await channel.basic_get(_QUEUE)
                if message.body:
                    name, value = message.body.decode().split()
                    queue.received[name], queue.received_at_s = int(value), time.monotonic()
                    await channel.basic_ack(message.delivery.delivery_tag)
                    continue
            queue.is_drained = time.monotonic() - queue.received_at_s > _EMPTY_S
            await asyncio.sleep(0.1)
        return queue.received.get(key)

    @contextlib.asynccontextmanager
    async def _session(self) -> AsyncIterator[Any]:
        if not self._queue.may_be_declared:
            raise errors.Unreachable("not all nodes have joined the cluster")
        try:
            async with asyncio.timeout(self._timeout_s):
                if self._channel is None:
                    self._connection = self._amqp.Connection(f"amqp://guest:guest@{self._address}/")
                    await self._connection.connect()
                    channel = await self._connection.channel(publisher_confirms=True, on_return_raises=True)
                    if not self._queue.is_declared:
                        await channel.queue_declare(_QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
                    self._channel, self._queue.is_declared = channel, True
                yield self._channel
        except (Exception, asyncio.CancelledError) as cause:
            # aiormq cancels the calls of a connection that breaks. Only a cancellation of this task is passed on.
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            kind = errors.Unreachable if self._channel is None else errors.ConnectionLost
            await self.close()
            raise kind(f"{self._address}: {cause!r}") from cause

    async def close(self) -> None:
        connection, self._connection, self._channel = self._connection, None, None
        if connection is not None:
            await asyncio.wait([asyncio.gather(connection.close(), return_exceptions=True)], timeout=ASK_TIMEOUT_S)


class RabbitMQSystem(StartedSystem):
    """Debian's `rabbitmq-server` 3.10 or newer, with a port mapper of its own."""

    workloads = ("inserts",)
    is_slow_to_start = True

    def __init__(self, *, timeout_s: float = 1.0) -> None:
        super().__init__("rabbitmq", timeout_s=timeout_s)
        self._children = Children(with_families=True)
        self._peers: dict[NodeId, Address] = {}
        self._mapper_port = ""
        self._queue = _Queue()

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write a configuration per node and the cookie that they share."""
        program(_SERVER, package="rabbitmq-server")
        self._directory, self._mapper_port = directory, str(free_address().port)
        cookie = directory / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(secrets.token_hex(), "ascii")
        for node in nodes:
            self._addresses[node], self._peers[node] = free_address(), await self._behind_proxy(node, links)
            lines = [
                f"listeners.tcp.1 = {self.door(node)}",
                "cluster_formation.peer_discovery_backend = classic_config",
                *(f"cluster_formation.classic_config.nodes.{peer} = node{peer}@localhost" for peer in nodes),
            ]
            self._home(node).with_suffix(".conf").write_text("\n".join(lines) + "\n", "utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a node. The port mapper runs as node 0, which no fault hits."""
        mapper = ["epmd", "-address", "127.0.0.1", "-port", self._mapper_port]
        self._children.start(NodeId(0), mapper, log=self._directory / "epmd.log")
        home, peer = self._home(node), self._peers[node]
        # With -sname, RabbitMQ does not test whether its port is free on all addresses; the proxy has the same one.
        options = (
            f"+S 1 -sname node{node}@localhost -start_epmd false -kernel inet_dist_listen_min {peer.port} "
            f"inet_dist_listen_max {peer.port} inet_dist_use_interface {{{peer.host.replace('.', ',')}}}"
        )
        settings = {
            "NODENAME": f"node{node}@localhost", "CONFIG_FILE": f"{home}.conf", "MNESIA_BASE": home, "LOG_BASE": home,
            "LOGS": "-", "ENABLED_PLUGINS_FILE": f"{home}.plugins", "SERVER_ADDITIONAL_ERL_ARGS": options,
            "DIST_PORT": peer.port, "CONF_ENV_FILE": f"{home}.env",
        }  # fmt: skip
        environment = {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}
        environment |= {"HOME": str(self._directory), "ERL_EPMD_PORT": self._mapper_port}
        self._children.start(
            node, supervised([_SERVER]), log=self._log(node), directory=self._directory, environment=environment
        )

    async def leader(self) -> Leadership:
        """Return the leader of the queue that most nodes name. A node counts as answering if it sees all others."""
        states = await asyncio.gather(*(asyncio.to_thread(self._state, peer) for peer in self._peers.values()))
        complete = f"{{ok, {{{len(states)},"
        answered = tuple(node for node, state in zip(self._peers, states, strict=True) if state.startswith(complete))
        self._queue.may_be_declared |= len(answered) == len(states)
        named = [NodeId(int(number)) for number in re.findall(r"node(\d)@", "".join(states))]
        return Leadership(node=max(named, key=named.count, default=None), answered=answered)

    def _state(self, peer: Address) -> str:
        command = [program("erl_call", package="erlang-base"), "-address", str(peer), "-r", "-e"]
        with contextlib.suppress(subprocess.SubprocessError):
            return subprocess.run(
                command, input=_STATE, env={"HOME": str(self._directory)}, capture_output=True, text=True, check=True,
                timeout=ASK_TIMEOUT_S,
            ).stdout  # fmt: skip
        return ""

    def client(self, process: int) -> Client:
        """Return a client of one node. It has only the methods that `inserts` uses."""
        return cast("Client", _Client(self.door(self._node_of_client(process)), self._queue, timeout_s=self._timeout_s))
