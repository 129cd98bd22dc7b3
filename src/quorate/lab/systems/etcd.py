"""Adapter for etcd, through its v3 JSON gateway.

Linearizable by default. With `is_serializable`, reads are served from the node's local state. etcd documents that they
may be stale, and a trial shows it.
"""

import asyncio
import base64
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links, client_library, free_address, program
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem, newest_leader
from quorate.lab.systems.quorate import QuorateSystem
from quorate.lab.systems.sandbox import Sandbox

_CONNECT_TIMEOUT_S = 0.5
# Errors that etcd returns before it applies a request. After any other ("request timed out", "leader changed") the
# request may have been applied.
_DEFINITE_WORDS = ("no leader", "too many requests", "space exceeded", "not capable")


class EtcdClient:
    """A client of one member, on httpx. An increment is a read and a transaction that requires the read's revision.

    httpx sends a request once: without a retrying transport, only a failed connection attempt could be repeated.
    """

    def __init__(self, address: Address, *, timeout_s: float, is_serializable: bool = False) -> None:
        self._httpx = client_library("httpx")
        self._address = address
        self._timeout_s = timeout_s
        self._is_serializable = is_serializable
        self._http: Any = None

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        return (await self._range(key, is_serializable=self._is_serializable))[0]

    async def write(self, key: str, value: int) -> None:
        """Set the value of a key."""
        await self.post("/v3/kv/put", {"key": _text(key), "value": _text(value)})

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it has the expected value, in one transaction; return whether it had."""
        compare = {"key": _text(key), "target": "VALUE", "result": "EQUAL", "value": _text(expected)}
        return await self._put_if(compare, key, value)

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value.

        Raises:
            Conflict: another client changed the counter between read and write.
        """
        value, revision = await self._range(key, is_serializable=False)
        total = (value or 0) + 1
        compare = {"key": _text(key), "target": "MOD", "result": "EQUAL", "mod_revision": revision}
        if not await self._put_if(compare, key, total):
            raise errors.Conflict("another client changed the counter")
        return total

    async def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Send a request; return the decoded answer.

        Raises:
            Unreachable: nothing was sent.
            Refused: etcd did not apply the request.
            TimedOut, ConnectionLost: it may have been applied.
        """
        httpx = self._httpx
        if self._http is None:
            limits = httpx.Timeout(self._timeout_s, connect=_CONNECT_TIMEOUT_S)
            # Proxies of the environment are for other hosts, and TLS is not used.
            self._http = httpx.AsyncClient(timeout=limits, trust_env=False, verify=False)
        try:
            async with asyncio.timeout(self._timeout_s):
                response = await self._http.post(f"http://{self._address}{path}", json=body)
            answer = response.json()
        except (httpx.ConnectError, httpx.ConnectTimeout) as cause:
            raise errors.Unreachable(f"{self._address}: {cause}") from cause
        except (TimeoutError, httpx.TimeoutException) as cause:
            raise errors.TimedOut(f"no answer from {self._address} within {self._timeout_s} s") from cause
        except (httpx.HTTPError, ValueError) as cause:
            raise errors.ConnectionLost(f"{self._address}: {cause}") from cause
        if response.status_code == 200 and isinstance(answer, dict):
            return answer
        words = str(answer.get("message", answer)) if isinstance(answer, dict) else str(answer)
        if any(known in words for known in _DEFINITE_WORDS):
            raise errors.Refused(words)
        raise errors.ConnectionLost(f"HTTP {response.status_code}: {words}")

    async def close(self) -> None:
        """Close the connection."""
        http, self._http = self._http, None
        if http is not None:
            await http.aclose()

    async def _range(self, key: str, *, is_serializable: bool) -> tuple[int | None, str]:
        try:
            answer = await self.post("/v3/kv/range", {"key": _text(key), "serializable": is_serializable})
        except errors.IndefiniteError as cause:
            raise errors.Refused(f"read: {cause}") from cause  # a read changes nothing
        pairs = answer.get("kvs", [])
        if not pairs:
            return None, "0"
        return int(base64.b64decode(pairs[0]["value"])), str(pairs[0]["mod_revision"])

    async def _put_if(self, compare: dict[str, Any], key: str, value: int) -> bool:
        put = {"request_put": {"key": _text(key), "value": _text(value)}}
        answer = await self.post("/v3/kv/txn", {"compare": [compare], "success": [put]})
        return bool(answer.get("succeeded", False))


class EtcdSystem(StartedSystem):
    """`etcd` 3.4 or newer from the PATH, with its default timing."""

    skew_refusal = "it is written in Go and reads the time without the C library, so libfaketime has no effect"

    def __init__(self, *, program_name: str = "etcd", timeout_s: float = 1.0, is_serializable: bool = False) -> None:
        super().__init__("etcd with serializable reads" if is_serializable else "etcd", timeout_s=timeout_s)
        self._program = program_name
        self._is_serializable = is_serializable
        self._peers: dict[NodeId, Address] = {}
        self._routes: dict[NodeId, Address] = {}

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Choose ports. Each member advertises one address, whose proxy identifies the connecting member."""
        self._program = program(self._program, package="etcd-server")
        self._directory = directory
        for node in nodes:
            self._peers[node], self._addresses[node] = free_address(), free_address()
            self._routes[node] = await links.route_shared(node, self._peers[node], source_of=self._source_of)
            self._status_clients[node] = EtcdClient(self._addresses[node], timeout_s=ASK_TIMEOUT_S)

    async def start(self, node: NodeId) -> None:
        """Start or resume a member."""
        members = ",".join(f"n{other}=http://{route}" for other, route in self._routes.items())
        door = f"http://{self._addresses[node]}"
        settings = [
            *("--name", f"n{node}", "--data-dir", str(self._directory / f"node-{node}")),
            *("--listen-peer-urls", f"http://{self._peers[node]}", "--initial-cluster", members),
            *("--initial-advertise-peer-urls", f"http://{self._routes[node]}", "--initial-cluster-token", "trial"),
            *("--listen-client-urls", door, "--advertise-client-urls", door, "--log-level", "warn"),
        ]
        self._children.start(node, [self._program, *settings], log=self._log(node))

    async def leader(self) -> Leadership:
        """Ask every member; return the one with the highest term that reports itself as leader."""
        found = await self._ask_all(lambda client: client.post("/v3/maintenance/status", {}))
        terms = {node: int(status.get("raftTerm", 0)) for node, status in found.items() if status}
        return newest_leader(terms, [node for node in terms if _leads(found[node])])

    def client(self, process: int) -> Client:
        """Return a client of one member."""
        address = self._addresses[self._node_of_client(process)]
        return EtcdClient(address, timeout_s=self._timeout_s, is_serializable=self._is_serializable)


class EtcdPortSystem(QuorateSystem):
    """Quorate, whose clients use its etcd port."""

    def __init__(self, *, extra: str = "") -> None:
        super().__init__(extra=extra)
        self.name = "quorate-etcd"
        self._ports: dict[NodeId, Address] = {}

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write one configuration per node."""
        self._ports = {node: free_address() for node in nodes}
        self._listen = {node: f'etcd = "{address}"\n' for node, address in self._ports.items()}
        await super().setup(directory, nodes, links)

    def door(self, node: NodeId) -> Address:
        """Return the address of a node's etcd port."""
        return self._ports[node]

    def client(self, process: int) -> Client:
        """Return a client of one node."""
        return EtcdClient(self.door(self._node_of_client(process)), timeout_s=self._timeout_s)


class EtcdSandbox(Sandbox):
    """Keys with a prefix."""

    separator = "/"
    unsupported = ("users", "paths")

    def client(self, address: Address, *, timeout_s: float) -> EtcdClient:
        """Return a client of one member."""
        return EtcdClient(address, timeout_s=timeout_s)

    async def remove(self, client: EtcdClient, keys: list[str]) -> None:
        """Delete all keys with the prefix."""
        del keys
        # "0" follows "/".
        await client.post("/v3/kv/deleterange", {"key": _text(self.prefix), "range_end": _text(f"{self.name}0")})


def _leads(status: Any) -> bool:
    me = status.get("header", {}).get("member_id")
    return me is not None and status.get("leader") == me


def _text(value: str | int) -> str:
    return base64.b64encode(str(value).encode()).decode()
