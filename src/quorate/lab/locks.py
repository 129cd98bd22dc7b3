"""`quorate lab compare locks`: five locks protect a counter in an outside resource, under the same faults.

Quorate's lock is the real one. The others model their documented rules for granting, renewing and ending a lock.
ZooKeeper, Consul and the database are single servers that never lose data, and their clients poll instead of watching.
Every client renews its lease, and checks it with its monotonic clock right before it writes.

Sources: ZooKeeper, "Recipes and Solutions"; Redis, "Distributed Locks with Redis"; Consul, "Sessions"; Kleppmann,
"How to do distributed locking", 2016.
"""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Callable
from typing import Final

from quorate.client import Held
from quorate.kernel import SECOND, seconds
from quorate.kernel.errors import LeaseLost
from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.sim import Host, World

LEASE_S: Final = 10
FAULTS: Final = (
    "holder crashes",
    "holder is paused",
    "holder is cut off",
    "server clocks jump ahead",
    "holder crashes, clocks jump back",
)
_WORK_S: Final = 2
_FAULT_S: Final = 45
_RUN_S: Final = 60
_POLL_S: Final = 0.1
_DRIFT_SHARE: Final = 0.02


class _Row:
    """UPDATE locks SET owner = :me, token = token + 1, expires = now() + :lease WHERE expires < now()."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.owner, self.token, self.expires_s = "", 0, 0.0

    def now(self) -> float:
        return (self.host.time.local(self.host.world.now) + self.host.time.wall_offset_ns) / SECOND

    def take(self, client: str) -> int:
        """Return the fencing token, or 0 if the client must wait."""
        if self.owner and self.now() < self.expires_s:
            return 0
        self.owner, self.token, self.expires_s = client, self.token + 1, self.now() + LEASE_S
        return self.token

    def renew(self, client: str) -> bool:
        if is_held := self.owner == client and self.now() < self.expires_s:
            self.expires_s = self.now() + LEASE_S
        return is_held

    def release(self, client: str) -> None:
        if self.owner == client:
            self.owner = ""


class _ConsulKey(_Row):
    """A session ends after twice its TTL. Its lock then stays closed for the lock delay. The token is LockIndex."""

    _LOCK_DELAY_S: Final = 15

    def now(self) -> float:
        return self.host.time.local(self.host.world.now) / SECOND

    def take(self, client: str) -> int:
        if self.owner and self.now() < self.expires_s + LEASE_S + self._LOCK_DELAY_S:
            return 0
        return super().take(client)


class _ZooKeeper:
    """Each client creates an ephemeral sequential node. The lowest number has the lock, and is the token."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self._numbers = itertools.count(1)
        # Session → number of its node, and the time of its last request.
        self._nodes: dict[str, tuple[int, float]] = {}

    def now(self) -> float:
        return self.host.time.local(self.host.world.now) / SECOND

    def take(self, client: str) -> int:
        if not self.renew(client):
            self._nodes[client] = next(self._numbers), self.now()
        return self._nodes[client][0] if self._nodes[client] == min(self._nodes.values()) else 0

    def renew(self, client: str) -> bool:
        self._nodes = {name: node for name, node in self._nodes.items() if self.now() < node[1] + LEASE_S}
        if client in self._nodes:
            self._nodes[client] = self._nodes[client][0], self.now()
        return client in self._nodes

    def release(self, client: str) -> None:
        self._nodes.pop(client, None)


# The model of a server, and the number of independent servers of which a majority must agree.
_MODELS: Final[dict[str, tuple[Callable[[Host], _Row | _ZooKeeper], int]]] = {
    "ZooKeeper recipe": (_ZooKeeper, 1),
    "Consul session": (_ConsulKey, 1),
    "database row": (_Row, 1),
    # SET lock :me NX PX :lease follows the same rules: Redis expires keys by its wall clock. It returns no token.
    "Redlock": (_Row, 5),
}


class _Run:
    """Two clients each add 1 to the counter. The fault hits the first one while the second one waits."""

    def __init__(self, world: World, lock: str, fault: str, *, checks_tokens: bool) -> None:
        self._world, self._fault, self._checks_tokens = world, fault, checks_tokens
        self.fleet = Fleet(world)
        model, count = _MODELS.get(lock, (_Row, 0))
        self._servers = [model(world.host(f"server-{number}")) for number in range(count)]
        self._counter = self._write_count = self._highest_token = self._ended_count = 0
        self._entered_at: list[float] = []

    @contextlib.asynccontextmanager
    async def _model_lock(self, db: Client, host: Host) -> AsyncIterator[Held]:
        now, valid_s = asyncio.get_running_loop().time, LEASE_S * (1 - _DRIFT_SHARE)

        def reachable() -> list[_Row | _ZooKeeper]:
            return [one for one in self._servers if (host.number, one.host.number) not in self._world.links.cut]

        async def renew() -> None:
            while held.remaining and 2 * sum(one.renew(host.name) for one in reachable()) > len(self._servers):
                held.ends_at = now() + valid_s
                await asyncio.sleep(LEASE_S / 3)
            held.ends_at = 0

        while True:
            grants = {server: token for server in reachable() if (token := server.take(host.name))}
            if 2 * len(grants) > len(self._servers):
                break
            for server in grants:
                server.release(host.name)
            await asyncio.sleep(_POLL_S)
        held = Held(b"counter", max(grants.values()), now() + valid_s, db.executor.env.clock)
        renewals = asyncio.create_task(renew())
        yield held
        renewals.cancel()
        for server in reachable():
            server.release(host.name)

    def _admits(self, token: int) -> bool:
        self._highest_token = max(self._highest_token, token)
        return token == self._highest_token or not self._checks_tokens

    def _write(self, value: int, token: int) -> None:
        if self._admits(token):
            self._counter, self._write_count = value, self._write_count + 1

    async def _add(self, db: Client) -> None:
        host = next(host for host in self.fleet.hosts if host.node == db.executor.env.node)
        with contextlib.suppress(LeaseLost):
            async with self._model_lock(db, host) if self._servers else db.lock("counter", lease=LEASE_S) as held:
                fault = "" if self._entered_at else self._fault
                self._entered_at.append(self._world.now / SECOND)
                self._admits(held.fencing_token)  # reads must carry the token too
                value = self._counter
                await asyncio.sleep(_FAULT_S if "cut off" in fault else _WORK_S)
                if held.remaining:
                    if "paused" in fault and host.incarnation:
                        host.incarnation.stall(seconds(_FAULT_S))
                    self._world.at(host.departs_at(), lambda: self._write(value + 1, held.fencing_token))
                    await asyncio.sleep(_POLL_S)
        self._ended_count += 1

    async def main(self, db: Client) -> str:
        await db.put("ready", 1)
        [holder] = self.fleet.start(self._add)
        await asyncio.sleep(0.1)
        self.fleet.start(self._add)
        await asyncio.sleep(0.1)
        assert len(self._entered_at) == 1, "without a fault, the second client waits"
        servers = [server.host for server in self._servers] or self.fleet.cluster.hosts
        for node in self.fleet.cluster.hosts if self._servers else ():
            node.crash()  # a model does not use them, and their heartbeats would be most of the run
        if "crashes" in self._fault:
            holder.crash()
        if "cut off" in self._fault:
            self._world.partitions.isolate(holder, servers)
        for server in servers if "jump" in self._fault else ():
            server.jump_wall(seconds(3_600 if "ahead" in self._fault else -3_600))
        for _ in range(_RUN_S):
            if self._ended_count < 2 - ("crashes" in self._fault):
                await asyncio.sleep(1)
        if self._counter != self._write_count:
            return "LOST UPDATE"
        return f"{self._entered_at[1] - self._entered_at[0]:.0f} s" if self._entered_at[1:] else "BLOCKED"


def compare_locks() -> list[list[str]]:
    """Return a table with its header. A cell has the failure, or else the time until the second client got the lock."""
    rows = [["lock", "token checked", *FAULTS]]
    for lock in ("Quorate", *_MODELS):
        for token in ("has no token",) if lock == "Redlock" else ("yes", "no"):
            rows.append([lock, token])
            for fault in FAULTS:
                with World(1) as world:
                    run = _Run(world, lock, fault, checks_tokens=token == "yes")
                    rows[-1].append(run.fleet.run(run.main))
    return rows
