"""A secured cluster in simulation."""

import asyncio
import shlex

import msgspec
import pytest

from quorate.client import Connection, RemoteExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError
from quorate.node.doors.access import passwords
from quorate.node.server import Keyspace
from quorate.node.server.config.schema import Access
from quorate.races.cluster.cluster import ADMIN_PASSWORD, SimCluster
from quorate.services import Client
from quorate.sim import World, make_env


class Peer:
    """A connection that takes a line of words, and returns the code of an error instead of raising it."""

    def __init__(self, connection):
        self.connection, self.pushes = connection, []
        connection.on_push = self.pushes.append

    async def __call__(self, line, *more):
        try:
            return await self.connection.request([*(word.encode() for word in shlex.split(line)), *more])
        except QuorateError as cause:
            self.error = str(cause)
            return cause.code


class Site(SimCluster):
    """`default` is closed. All users but `admin` have the password hunter2."""

    def config(self, node):
        config, ip = super().config(node), self.host_of(node).ip
        listen = msgspec.structs.replace(config.listen, **{name: f"{ip}:{port}" for name, port in self.ports.items()})
        return msgspec.structs.replace(config, access=self.access, listen=listen, http_password="for-http")

    async def raw(self, place=0):
        connection = Connection()
        await self.env.streams.connect(self.address_of(place), lambda: connection)
        return Peer(connection)

    async def login(self, user, place=0):
        peer = await self.raw(place)
        reply = await peer(f"HELLO 3 AUTH {user} {ADMIN_PASSWORD if user == 'admin' else 'hunter2'}")
        return peer if isinstance(reply, dict) else None

    async def user(self, rules, name="eve", place=0):
        assert await self.admin(f"ACL SETUSER {name} reset on >hunter2 {rules}") == b"OK", self.admin.error
        return await self.login(name, place)

    def client(self, name="eve"):
        addresses = [self.address_of(place) for place in range(len(self.hosts))]
        return Client(RemoteExecutor(self.env, addresses, user=name, password="hunter2"))


@pytest.fixture
def secured(monkeypatch):
    """Return a decorator that runs `main(site)` at once."""
    monkeypatch.setattr(passwords, "_COST", 2)

    def decorator(node_count=1, keyspaces=None, ports=None, **access):
        def run(main):
            async def begin():
                await asyncio.sleep(3)
                site.env = make_env(world.lab)
                site.admin = await site.login("admin")
                await main(site)

            with World(1) as world:
                declared = msgspec.convert(keyspaces or {}, dict[str, Keyspace])
                site = Site(world, node_count=node_count, keyspaces=declared)
                site.access, site.ports = Access(**{"users": {"default": "off"}, **access}), ports or {}
                site.start()
                world.run(begin(), timeout=seconds(300))

        return run

    return decorator
