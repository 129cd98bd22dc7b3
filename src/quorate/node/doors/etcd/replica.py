"""The replicated state, as the etcd port of one node reaches it."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.msgpack import Decoder

from quorate.base.env import Address, Env, Span, Tracer
from quorate.kernel import NodeId
from quorate.kernel.errors import IndefiniteError, QuorateError, from_code
from quorate.node.replication import Group
from quorate.node.store import Answer, Backend, Command, KeyValueStore, ReplyError, etcd

Code = etcd.Code

NO_LEADER: Final = (Code.UNAVAILABLE, "no leader")
NO_SPACE: Final = (Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
OVERLOADED: Final = (Code.RESOURCE_EXHAUSTED, "too many requests")
_CHEAP_ELEMENT_COUNT: Final = 100
_ERRORS: Final = {
    "UNREACHABLE": NO_LEADER,
    "NOTLEADER": (Code.UNAVAILABLE, "leader changed"),
    "OVERLOADED": OVERLOADED,
    "DISKFULL": NO_SPACE,
    "TOOLARGE": (Code.RESOURCE_EXHAUSTED, "the request touches too many keys or bytes; use a limit or smaller ranges"),
}
_RESPONSES: Final = {name: Decoder(method.response) for name, method in etcd.METHODS.items()}


@dataclass(frozen=True, kw_only=True)
class Replica:
    """The first Raft group on one node."""

    env: Env
    node: Backend
    group: Group
    store: KeyValueStore
    # The system database.
    db: int
    cluster_id: int
    peer_addresses: Callable[[], dict[NodeId, Address]]
    tracer: Tracer | None
    # Stops the node because its state cannot be read.
    fail: Callable[[QuorateError], None]
    # False while the node gets lost data back. Its keys and accounts are then those of the past.
    has_caught_up: Callable[[], bool] = lambda: True
    _local_reads: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def wall_ms(self) -> int:
        """The time of this node."""
        return self.env.clock.wall_ns() // 1_000_000

    def history(self) -> etcd.History:
        """Return the applied state, for reads until the next `await`."""
        return etcd.History(self.store.spaces[self.db])

    def header(self, revision: int) -> etcd.messages.Header:
        """Return the header of a response."""
        return etcd.messages.Header(self.cluster_id, self.env.node, revision, self.group.epoch)

    async def barrier(self) -> None:
        """Wait until this node has applied all writes that were acknowledged before."""
        await self.ask("Barrier", etcd.messages.Empty(), is_read=True)

    async def _read_local(self, command: Command) -> Any:
        """Return a reply that may be stale; None while a snapshot is installed."""
        async with self._local_reads:
            cheap_count = self.store.element_count + _CHEAP_ELEMENT_COUNT
            reply = None if self.group.is_paused else self.store.query(command, self.wall_ms)
            if self.store.element_count > cheap_count:
                await asyncio.sleep(0)  # one expensive read per turn of the event loop
            return reply

    async def ask(
        self,
        name: str,
        request: Any,
        client: etcd.Credentials | None = None,
        *,
        is_read: bool = False,
        span: Span | None = None,
    ) -> Any:
        """Return the response of the state machine, or raise EtcdError. Without a client, everything is allowed."""
        command = etcd.command_of(self.db, name, request, client, is_read=is_read)
        while True:
            reply = await self._read_local(command) if name == "Range" and request.serializable else None
            if reply is None:
                answer = Answer()
                with span.submitting() if span else nullcontext():
                    (self.group.read if is_read else self.group.write)(command, answer)
                try:
                    reply = await answer.result()
                except QuorateError:
                    reply = answer.reply
            if not (isinstance(reply, ReplyError) and reply.code == etcd.AGAIN):
                return self.response(name, reply)

    def response(self, name: str, reply: Any) -> Any:
        """Return the response in a reply of the group, or raise EtcdError."""
        if isinstance(reply, ReplyError):
            if isinstance(from_code(reply.code, reply.text), IndefiniteError):
                raise etcd.EtcdError(Code.UNAVAILABLE, "request timed out")
            code = Code.__members__.get(reply.code, Code.FAILED_PRECONDITION)
            raise etcd.EtcdError(*_ERRORS.get(reply.code, (code, reply.text)))
        response = _RESPONSES[name].decode(reply)
        header = response.header
        header.cluster_id, header.member_id, header.raft_term = self.cluster_id, self.env.node, self.group.epoch
        return response
