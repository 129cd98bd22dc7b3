"""Adapter for NATS: a JetStream key-value bucket with a replica on every server.

Writes go through a Raft group. Reads do not: the bucket's leader answers from local state without confirming that it is
still the leader, and a *direct* read, which libraries use, is answered by any replica. So reads may be stale, direct
reads more often. Before 2.9.21 the leader checked the expected sequence of a write only before proposing it, so two
concurrent writes could both succeed (nats-io/nats-server#4320). A trial shows it in seconds.

Servers exchange their addresses, so each has a single proxy, which identifies the connecting server.

Source: docs.nats.io, "JetStream clustering"; nats-server v2.9 raft.go (elections after 4 to 9 s of silence).
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links, client_library, free_address, program
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem
from quorate.lab.systems.sandbox import Sandbox

_BUCKET = "trial"
_CONNECT_TIMEOUT_S = 1.0
# Error codes of JetStream: wrong last sequence; no message found, which a replica answers without a code.
_WRONG_SEQUENCE = 10_071
_NOT_FOUND = (10_037, None)
_SANDBOX_REPLICA_COUNT = 3


class NATSClient:
    """A client of one bucket, on nats-py. A compare-and-set is a read and a write that requires the read's sequence.

    nats-py sends pending requests again after it has reconnected. Here it does not reconnect: a lost connection is
    closed, and the next operation opens another one.

    Args:
        address: any server of the cluster.
        bucket: name of an existing bucket.
        timeout_s: timeout of a request, seconds.
        is_direct: read from any replica, as the libraries do, instead of from the bucket's leader.
        user: user name; empty for none.
        password: its password.
    """

    def __init__(
        self,
        address: Address,
        *,
        bucket: str,
        timeout_s: float,
        is_direct: bool = False,
        user: str = "",
        password: str = "",
    ) -> None:
        self._nats = client_library("nats")
        self._address = address
        self._stream = f"KV_{bucket}"
        self._subject = f"$KV.{bucket}."
        self._timeout_s = timeout_s
        self._is_direct = is_direct
        self._login = {"user": user, "password": password} if user else {}
        self._connection: Any = None
        self._lost: asyncio.Future[None] | None = None

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        return (await self._get(key, is_direct=self._is_direct))[0]

    async def write(self, key: str, value: int) -> None:
        """Set the value of a key."""
        await self._ask(lambda js: js.publish(self._subject + key, b"%d" % value))

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value; return whether it had.

        Raises:
            Conflict: another client changed the key between read and write.
        """
        found, sequence = await self._get(key, is_direct=False)
        if found != expected:
            return False
        await self._put_after(sequence, key, value)
        return True

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value.

        Raises:
            Conflict: another client changed the counter between read and write.
        """
        found, sequence = await self._get(key, is_direct=False)
        total = (found or 0) + 1
        await self._put_after(sequence, key, total)
        return total

    async def make_bucket(self, *, replica_count: int) -> None:
        """Create the bucket if it does not exist."""
        await self._ask(
            lambda js: js.add_stream(
                name=self._stream,
                subjects=[f"{self._subject}>"],
                max_msgs_per_subject=1,
                num_replicas=replica_count,
                storage="file",
                discard="new",
                allow_rollup_hdrs=True,
                allow_direct=True,
            )
        )

    async def drop_bucket(self) -> None:
        """Delete the bucket with its content."""
        await self._ask(lambda js: js.delete_stream(self._stream))

    async def leader(self) -> str:
        """Return the name of the server that leads the bucket's group; empty if there is none."""
        info = await self._ask(lambda js: js.stream_info(self._stream))
        return (info.cluster and info.cluster.leader) or ""

    async def close(self) -> None:
        """Close the connection. Never raises."""
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(OSError, self._nats.errors.Error):
                await connection.close()

    async def _get(self, key: str, *, is_direct: bool) -> tuple[int | None, int]:
        """Return value and sequence. A failed read has no effect, so every failure is definite."""
        try:
            found = await self._ask(lambda js: js.get_last_msg(self._stream, self._subject + key, direct=is_direct))
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"read: {cause}") from cause
        return (int(found.data), found.seq) if found is not None else (None, 0)

    async def _put_after(self, sequence: int, key: str, value: int) -> None:
        headers = {"Nats-Expected-Last-Subject-Sequence": str(sequence)}
        await self._ask(lambda js: js.publish(self._subject + key, b"%d" % value, headers=headers))

    async def _ask(self, request: Callable[[Any], Awaitable[Any]]) -> Any:
        """Make one request; return its result, or None if there is no such message.

        Raises:
            Unreachable: nothing was sent.
            Conflict, Refused: the server refused the request.
            TimedOut, ConnectionLost: it may have been applied.
        """
        connection = await self._connected()
        assert self._lost is not None, "a connection can be lost"
        asking = asyncio.ensure_future(request(connection.jetstream(timeout=self._timeout_s)))
        try:
            # nats-py does not end requests when the connection is lost, but only after their timeout.
            await asyncio.wait([asking, self._lost], timeout=self._timeout_s, return_when=asyncio.FIRST_COMPLETED)
        finally:
            asking.cancel()
        if not asking.done():
            if self._lost.done():
                raise errors.ConnectionLost(f"{self._address} closed the connection")
            raise errors.TimedOut(f"no answer from {self._address} within {self._timeout_s} s")
        try:
            return asking.result()
        except Exception as cause:
            if (error := self._meaning(cause)) is None:
                return None
            raise error from cause

    def _meaning(self, cause: Exception) -> errors.OperationError | None:
        """Return the meaning of an error of nats-py; None if it says that there is no such message."""
        known = self._nats.js.errors
        if isinstance(cause, known.NoStreamResponseError):
            return errors.Refused("no server is responsible for the bucket")
        if not isinstance(cause, known.APIError):
            return errors.ConnectionLost(f"{self._address}: {cause!r}")
        if cause.err_code == _WRONG_SEQUENCE:
            return errors.Conflict(str(cause))
        if isinstance(cause, known.NotFoundError) and cause.err_code in _NOT_FOUND:
            return None
        return errors.Refused(str(cause)) if 400 <= (cause.code or 0) < 500 else errors.ConnectionLost(str(cause))

    async def _connected(self) -> Any:
        if self._connection is not None and self._connection.is_connected:
            return self._connection
        await self.close()
        lost = self._lost = asyncio.get_running_loop().create_future()

        async def ignore(_error: Exception) -> None:
            """Every error also ends a request."""

        async def lose() -> None:
            if not lost.done():
                lost.set_result(None)

        connection = self._nats.aio.client.Client()
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await connection.connect(
                    f"nats://{self._address}",
                    error_cb=ignore,
                    closed_cb=lose,
                    allow_reconnect=False,
                    max_reconnect_attempts=1,
                    reconnect_time_wait=0,
                    **self._login,
                )
        except Exception as cause:
            await connection.close()
            raise errors.Unreachable(f"{self._address}: {cause!r}") from cause
        self._connection = connection
        return connection


class NATSSystem(StartedSystem):
    """`nats-server` 2.9 or newer.

    Args:
        timeout_s: client timeout, seconds.
        is_direct: whether any replica may answer reads.
    """

    skew_refusal = "it is written in Go and reads the time without the C library, so libfaketime has no effect"

    def __init__(self, *, timeout_s: float = 1.0, is_direct: bool = False) -> None:
        super().__init__("nats with direct reads" if is_direct else "nats", timeout_s=timeout_s)
        self._is_direct = is_direct
        self._program = ""
        self._is_made = False

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write a configuration per server. Each server advertises the address of its proxy."""
        self._program = program("nats-server", package="nats-server")
        self._directory = directory
        peers = {node: free_address() for node in nodes}
        self._addresses = {node: free_address() for node in nodes}
        routes = {node: await links.route_shared(node, peers[node], source_of=self._source_of) for node in nodes}
        for node in nodes:
            home = directory / f"node-{node}"
            home.mkdir(parents=True, exist_ok=True)
            text = _configuration(node, home, self._addresses[node], peers[node], routes)
            (home / "nats.conf").write_text(text, encoding="utf-8")
            self._status_clients[node] = self._client(node, timeout_s=ASK_TIMEOUT_S)

    async def start(self, node: NodeId) -> None:
        """Start or resume a server."""
        config = self._directory / f"node-{node}" / "nats.conf"
        self._children.start(node, [self._program, "-c", str(config)], log=self._log(node))

    async def leader(self) -> Leadership:
        """Ask every server for the bucket's leader; create the bucket first. NATS does not report a term."""
        found = await self._ask_all(lambda client: client.leader())
        answered = tuple(node for node, name in found.items() if name is not None)
        if not self._is_made:
            await self._make()
        for name, _ in Counter(name for name in found.values() if name).most_common():
            if name.startswith("n") and name[1:].isdigit():
                return Leadership(node=NodeId(int(name[1:])), answered=answered)
        return Leadership(node=next(iter(answered), None) if len(self._addresses) == 1 else None, answered=answered)

    def client(self, process: int) -> Client:
        """Return a client of one server."""
        return self._client(self._node_of_client(process), timeout_s=self._timeout_s)

    def _client(self, node: NodeId, *, timeout_s: float) -> NATSClient:
        return NATSClient(self._addresses[node], bucket=_BUCKET, timeout_s=timeout_s, is_direct=self._is_direct)

    async def _make(self) -> None:
        maker = self._client(next(iter(self._addresses)), timeout_s=2.0)
        try:
            await maker.make_bucket(replica_count=min(len(self._addresses), 5))
            self._is_made = True
        except errors.OperationError:
            pass  # the cluster has not formed yet
        finally:
            await maker.close()


class NATSSandbox(Sandbox):
    """A JetStream key-value bucket, with three replicas if there are enough servers, else one."""

    unsupported = ("paths",)

    def client(self, address: Address, *, timeout_s: float) -> NATSClient:
        """Return a client of one server."""
        url = self.url
        return NATSClient(address, bucket=self.name, timeout_s=timeout_s, user=url.user, password=url.password)

    async def prepare(self, client: NATSClient) -> None:
        """Create the bucket."""
        try:
            await client.make_bucket(replica_count=_SANDBOX_REPLICA_COUNT)
        except errors.Unreachable:
            raise
        except errors.OperationError:  # there may be fewer servers
            await client.make_bucket(replica_count=1)

    async def remove(self, client: NATSClient, keys: list[str]) -> None:
        """Delete the bucket."""
        del keys
        await client.drop_bucket()


def _configuration(node: NodeId, home: Path, door: Address, peer: Address, routes: dict[NodeId, Address]) -> str:
    others = ", ".join(f'"nats-route://{route}"' for other, route in routes.items() if other != node)
    lines = [
        f'server_name: "n{node}"',
        f'listen: "{door}"',
        f'jetstream {{ store_dir: "{home}", max_memory_store: 67108864, max_file_store: 268435456 }}',
    ]
    if len(routes) > 1:
        lines.append(
            f'cluster {{ name: "trial", listen: "{peer}", cluster_advertise: "{routes[node]}", routes: [{others}] }}'
        )
    return "\n".join(lines) + "\n"
