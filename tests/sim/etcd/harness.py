"""A simulated cluster with etcd ports, and a gRPC client whose HTTP/2 is not ours."""

import asyncio
import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from grpclib.client import Channel
from grpclib.config import Configuration
from grpclib.const import Cardinality
from grpclib.encoding.base import CodecBase
from msgspec.structs import replace

from quorate.kernel import NodeId, seconds
from quorate.node.doors.etcd.codec import Decoder, to_protobuf
from quorate.node.server import Config
from quorate.node.store.etcd import METHODS
from quorate.node.store.etcd import messages as m
from quorate.races.cluster import SimCluster
from quorate.sim import World

PORT = 2379
ALL = (b"\0", b"\0")


class Codec(CodecBase):
    __content_subtype__ = "proto"

    def encode(self, message: Any, message_type: Any) -> bytes:
        return to_protobuf(message)

    def decode(self, data: bytes, message_type: Any) -> Any:
        return Decoder().protobuf(message_type, data)


class Client:
    """`client.Put(key, value)` calls a method with the fields of its request."""

    def __init__(self, ip: str) -> None:
        self.channel = Channel(ip, PORT, codec=Codec(), config=Configuration(http2_stream_window_size=65_535))
        self.metadata: dict[str, str] = {}

    def open(self, name: str) -> Any:
        method = METHODS[name]
        path = f"/{method.full_service}/{name}"
        return self.channel.request(
            path, Cardinality.STREAM_STREAM, method.request, method.response, metadata=self.metadata
        )

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        async def call(*args: Any, **fields: Any) -> Any:
            async with self.open(name) as stream:
                await stream.send_message(METHODS[name].request(*args, **fields), end=True)
                return await stream.recv_message()

        return call

    async def log_in(self, name: str, password: str) -> "Client":
        self.metadata["token"] = (await self.Authenticate(name, password)).token
        return self

    @contextlib.asynccontextmanager
    async def watch(self, *args: Any, **fields: Any) -> AsyncIterator[Any]:
        async with self.open("Watch") as stream:
            await stream.send_message(m.Watch(m.WatchCreate(*args, **fields)))
            stream.created = await stream.recv_message()
            yield stream
            await stream.cancel()


class Cluster(SimCluster):
    settings: dict[str, Any]
    clients: list[Client]

    def config(self, node: NodeId) -> Config:
        config = super().config(node)
        return replace(config, listen=replace(config.listen, etcd=f"0.0.0.0:{PORT}"), **self.settings)

    def client(self, node: int | None = 1) -> Client:
        self.clients.append(Client(self.hosts[(node or 1) - 1].ip))
        return self.clients[-1]

    def port(self, node: int = 1) -> Any:
        return self.servers[NodeId(node)]._etcd

    def follower(self) -> NodeId:
        return next(node for node in self.live() if node != self.leader())


def simulated(node_count: int = 1, **settings: Any) -> Callable[..., Any]:
    """Run an asynchronous test whose first argument is a cluster."""

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        async def main(cluster: Cluster, arguments: dict[str, Any]) -> None:
            await asyncio.sleep(3)
            try:
                await test(cluster, **arguments)
            finally:
                for client in cluster.clients:
                    client.channel.close()

        @functools.wraps(test)
        def run(**arguments: Any) -> None:
            with World(arguments.get("seed", 1)) as world:
                cluster = Cluster(world, node_count=node_count)
                cluster.settings, cluster.clients = dict(settings), []
                cluster.start()
                world.run(main(cluster, arguments), timeout=seconds(300))

        run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
        return run

    return decorate
