"""The Lock and Election services. They are clients of the other methods, with the rights of their caller.

Everyone who wants a name puts the key NAME/LEASE, and the oldest key wins. A waiter watches only the key before its
own, so a release wakes one waiter. Clients that do this by themselves, such as `etcdctl lock`, use the same keys.

Source: etcd 3.5, "API reference: concurrency". Deviations: docs/keys/etcd-port.md.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from itertools import takewhile
from typing import Any, Final

from quorate.node.doors.etcd.call import Call
from quorate.node.doors.etcd.watches import Watches
from quorate.node.store import etcd, prefix_end

m = etcd.messages
Code = etcd.Code

_LEASE_S: Final = 60
"""For a request without a lease. Nothing renews it."""
_RETRY_S: Final = 0.2


def _failure(text: str) -> etcd.EtcdError:
    return etcd.EtcdError(Code.UNKNOWN, text, prefix="")


def _oldest(prefix: bytes) -> m.Range:
    return m.Range(prefix, prefix_end(prefix) or b"\0", limit=1, sort_order="ASCEND", sort_target="CREATE")


def _is_created_at(key: bytes, revision: int) -> m.Compare:
    return m.Compare("EQUAL", "CREATE", key, create_revision=revision)


class _Watcher(Call):
    """A watch on behalf of another call. It collects the first events, and then ends."""

    def __init__(self, outer: Call, request: m.WatchCreate) -> None:
        super().__init__(outer.connection, "Watch", outer.headers)
        self.events: list[m.Event] = []
        self._outer = outer
        self._requests = [m.Watch(request)]

    @property
    def is_writable(self) -> bool:
        return True

    async def receive(self) -> list[Any]:
        requests, self._requests = self._requests, []
        return requests

    async def changed(self) -> None:
        if not self._outer.is_closed:
            await self._outer.changed()
        self.is_closed |= self._outer.is_closed

    def send(self, response: Any) -> None:
        if not self.is_closed and (response.events or response.canceled):
            self.events, self.is_closed = response.events, True
            self._outer.wake()

    def _ready_bytes(self) -> int:
        return 0

    def _decode(self, shape: type, data: bytes) -> list[Any]:
        raise NotImplementedError

    def finish(self, error: etcd.EtcdError | None) -> None:
        self._outer.finish(error)


class Contender:
    """One call of these services.

    Args:
        call: The call.
        ask: Executes a request of another method for it.
        watches: The watches of the node.
    """

    def __init__(self, call: Call, ask: Callable[[str, Any], Awaitable[Any]], watches: Watches) -> None:
        self._call = call
        self._ask = ask
        self._watches = watches

    async def answer(self, request: Any) -> Any:
        """Return the response to a request. Observe sends its responses itself, until the call is closed."""
        try:
            return await self._answer(request)
        except etcd.EtcdError as error:
            if error.code in (Code.NOT_FOUND, Code.INVALID_ARGUMENT):  # etcd loses these codes here
                raise _failure(error.message) from error
            raise

    async def _answer(self, request: Any) -> Any:
        match self._call.name:
            case "Lock":
                leader, header = await self._acquire(request.name, request.lease, None)
                return m.LockResponse(header, leader.key)
            case "Campaign":
                leader, header = await self._acquire(request.name, request.lease, request.value)
                return m.CampaignResponse(header, leader)
            case "Unlock":
                return m.Done((await self._ask("DeleteRange", m.Delete(request.key))).header)
            case "Leader":
                found = await self._ask("Range", _oldest(request.name + b"/"))
                if not found.kvs:
                    raise _failure("election: no leader")
                return m.LeaderResponse(found.header, found.kvs[0])
            case "Observe":
                await self._observe(request.name + b"/")
                return None
            case _:
                return await self._as_leader(request)

    async def _as_leader(self, request: m.Proclaim) -> m.Done:
        """Proclaim or resign."""
        leader, is_resigning = request.leader, self._call.name == "Resign"
        if leader is None:
            raise _failure('"leader" field must be provided')
        put, delete = m.Put(leader.key, request.value, leader.lease), m.Delete(leader.key)
        step = m.Operation(request_delete_range=delete) if is_resigning else m.Operation(request_put=put)
        # A key that does not exist has revision 0, and must not be created.
        response = await self._ask("Txn", m.Txn([_is_created_at(leader.key, leader.rev or -1)], [step]))
        if not response.succeeded and not is_resigning:
            raise _failure("election: not leader")
        return m.Done(response.header)

    async def _acquire(self, name: bytes, lease: int, value: bytes | None) -> tuple[m.LeaderKey, m.Header]:
        """Put the key of a lease, unless it exists, and wait until it is the oldest."""
        lease = lease or (await self._ask("LeaseGrant", m.Grant(_LEASE_S))).ID
        key = b"%s/%x" % (name, lease)
        put = m.Operation(request_put=m.Put(key, value or b"", lease))
        response = await self._ask("Txn", m.Txn([_is_created_at(key, 0)], [put], [m.Operation(m.Range(key))]))
        leader = m.LeaderKey(name, key, response.header.revision, lease)
        first_header = response.header
        if not response.succeeded:
            (old,) = response.responses[0].response_range.kvs
            leader.rev = old.create_revision
            if value is not None and value != old.value:
                await self._as_leader(m.Proclaim(leader, value))
        before = _oldest(name + b"/")
        before.sort_order, before.max_create_revision = "DESCEND", leader.rev - 1
        while True:
            response = await self._insist(m.Txn([_is_created_at(key, leader.rev)], [m.Operation(before)]))
            if not response.succeeded:
                raise _failure("mutex: session is expired" if value is None else "election: not leader")
            if not (found := response.responses[0].response_range.kvs):
                return leader, response.header if value is None else first_header
            if not self._call.is_closed:
                await self._events(m.WatchCreate(found[0].key, b"", response.header.revision + 1, filters=["NOPUT"]))
                continue
            # The client has given up. It may also have asked again on another node, so its key is removed only while
            # that cannot have succeeded.
            waits = [_is_created_at(key, leader.rev), _is_created_at(found[0].key, found[0].create_revision)]
            if (await self._ask("Txn", m.Txn(waits, [m.Operation(request_delete_range=m.Delete(key))]))).succeeded:
                raise _failure("context canceled")

    async def _insist(self, read: m.Txn) -> Any:
        """Read, again while there is no leader: a waiter that got an error would keep its place in the queue."""
        while not self._call.is_closed:
            try:
                return await self._ask("Txn", read)
            except etcd.EtcdError as error:
                if error.code is not Code.UNAVAILABLE:
                    raise
            await asyncio.sleep(_RETRY_S)
        return await self._ask("Txn", read)

    async def _events(self, request: m.WatchCreate) -> list[m.Event]:
        """Wait for the events of some whole revisions. The list is empty if the watch or the call has ended."""
        watcher = _Watcher(self._call, request)
        with contextlib.suppress(etcd.EtcdError):  # the next read reports the cause, if it lasts
            await self._watches.serve(watcher)
        if not watcher.events and not self._call.is_closed:
            await asyncio.sleep(_RETRY_S)
        return watcher.events

    async def _observe(self, prefix: bytes) -> None:
        """Send every leader and each of its values."""
        call, oldest, sent = self._call, _oldest(prefix), None
        call.on_writable = call.wake
        while not call.is_closed:
            response = await self._insist(m.Txn(success=[m.Operation(oldest)]))
            header, found = response.header, response.responses[0].response_range.kvs
            watch = m.WatchCreate(prefix, oldest.range_end, header.revision + 1)
            if not found:
                await self._events(watch)
                continue
            watch.key, watch.range_end = found[0].key, b""
            events = [m.Event("PUT", found[0])]
            while events:
                versions = [event.kv for event in takewhile(lambda event: event.type == "PUT", events) if event.kv]
                for version in versions:
                    header.revision = max(header.revision, version.mod_revision)
                    if version != sent:
                        call.send(m.LeaderResponse(header, sent := version))
                while not call.is_writable and not call.is_closed:
                    await call.changed()
                watch.start_revision = header.revision + 1
                events = await self._events(watch) if len(versions) == len(events) else []
