"""A simulated cluster whose prefix `s:` moves into the keyspace `shop`."""

import asyncio
import contextlib

from quorate.client import Connection, RemoteExecutor, move_keys
from quorate.kernel import seconds
from quorate.node.server import Keyspace, Placement, Storage, Timing
from quorate.races.cluster.cluster import ADMIN_PASSWORD, SimCluster
from quorate.services import Client
from quorate.sim import make_env


def shop(prefix="s:", *, move_in=True, **options):
    return {"shop": Keyspace(Placement("range", split_at=("c", "m")), prefix=prefix, move_in=move_in, **options)}


class Moving:
    def __init__(self, world, keyspaces, group_count=1):
        self.world, self.env = world, make_env(world.lab)
        storage = Storage(checkpoint_entry_count=300, reserve_bytes=0, segment_bytes_max=1 << 20, free_bytes_min=1)
        self.cluster = SimCluster(
            world, node_count=3, keyspaces=keyspaces, storage=storage, group_count=group_count, timing=Timing()
        )
        self.cluster.start()
        self._stack = contextlib.AsyncExitStack()

    def run(self, test):
        async def main():
            await asyncio.sleep(2)
            async with self._stack:
                self.db = await self.client()
                self.admin = await self.client(user="admin", password=ADMIN_PASSWORD)
                await test(self)

        self.world.run(main(), timeout=seconds(600))

    async def client(self, first=0, **login):
        addresses = [self.cluster.address_of((first + place) % 3) for place in range(3)]
        client = Client(RemoteExecutor(self.env, addresses, **{"timeout": seconds(60), **login}))
        return await self._stack.enter_async_context(client)

    async def connect(self, place):
        connection = await Connection.open(self.env.streams, self.cluster.address_of(place))
        self._stack.callback(connection.close)
        return connection

    def move(self, **options):
        return move_keys(self.admin, "shop", **options)

    def nodes(self):
        return [server.node for server in self.cluster.live().values()]

    async def restart(self, keyspaces, places=(0, 1, 2)):
        self.cluster._keyspaces = keyspaces
        for place in places:
            self.cluster.hosts[place].crash()
            self.cluster.hosts[place].restart()
            await asyncio.sleep(2)

    def stored_in_groups(self, prefix=b"s:"):
        from quorate.base.common.keys import prefix_end
        from quorate.node.store.state.ordered_keys import DELETED, walk_all

        spaces = [replica.state.spaces[0] for node in self.nodes() for replica in node.replicas.values()]
        return {key for space in spaces for key, due in walk_all(space, prefix, prefix_end(prefix)) if due != DELETED}
