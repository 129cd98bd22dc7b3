"""Watches. A watcher is only a position in the replicated history, so no events are queued for it.

It is idle if it has got all its events up to `Watches._revision`, and otherwise behind. One that is behind reads the
history as fast as its client receives. So it skips nothing after a snapshot or a change of leader, and it ends with
a compaction error if the history no longer reaches back far enough.
"""

from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final

from quorate.base.common.backend import KeyWatcher
from quorate.kernel.errors import StorageError
from quorate.node.doors.etcd.call import REQUEST_BYTES_MAX, Call
from quorate.node.doors.etcd.logins import Logins
from quorate.node.doors.etcd.replica import OVERLOADED, Replica
from quorate.node.store import ETCD_STATE, Change, etcd

m = etcd.messages

WATCHER_COUNT_MAX: Final = 50_000
_STREAM_WATCHER_COUNT_MAX: Final = 10_000
_KEY_BYTES_MAX: Final = 1_024
_TURN_BYTES: Final = 256 << 10
"""The work of one turn of the event loop. Looking at a key counts as `_KEY_BYTES`."""
_KEY_BYTES: Final = 256


@dataclass(eq=False)
class _Stream:
    call: Call
    watchers: dict[int, "_Watcher"] = field(default_factory=dict)
    # In the order in which they are served.
    behind: dict["_Watcher", None] = field(default_factory=dict)
    next_id: int = 0
    wants_progress: bool = False


@dataclass(eq=False)
class _Watcher:
    stream: _Stream
    id: int
    request: m.WatchCreate
    span: etcd.Span
    # It gets no events of earlier revisions. Not advanced while it is idle.
    next_revision: int

    @property
    def index_key(self) -> bytes | None:
        return self.span.start if self.span.is_single else None


class Watches:
    """All watches of one node."""

    def __init__(self, replica: Replica, logins: Logins) -> None:
        self._replica = replica
        self._logins = logins
        self._revision = 0
        self.watcher_count = 0
        # Watchers by their key; those of ranges are under None.
        self._index: dict[bytes | None, dict[_Watcher, None]] = {}
        # Streams that may have something to send, in the order in which they are served.
        self._due: dict[_Stream, None] = {}
        self._is_scheduled = False
        self._left_bytes = 0

    async def serve(self, call: Call) -> None:
        """Answer the requests of a stream, and send its events until it is closed."""
        stream = _Stream(call)
        call.on_writable = lambda: self._schedule(stream)
        try:
            while requests := await call.receive():
                for request in requests:
                    if request.create_request:
                        await self._create(stream, request.create_request)
                    elif request.cancel_request and request.cancel_request.watch_id in stream.watchers:
                        self._cancel(stream.watchers[request.cancel_request.watch_id])
                    elif request.progress_request:
                        stream.wants_progress = True
                        self._schedule(stream)
            while not call.is_closed:
                await call.changed()
        finally:
            for watcher in list(stream.watchers.values()):
                self._remove(watcher)

    def _send(self, stream: _Stream, watch_id: int, revision: int = 0, **fields: Any) -> None:
        header = self._replica.header(revision or self._replica.history().state.revision)
        stream.call.send(m.WatchResponse(header, watch_id, **fields))

    async def _create(self, stream: _Stream, request: m.WatchCreate) -> None:
        request.key, request.filters = request.key or b"\0", list(dict.fromkeys(request.filters))
        span, refusal = etcd.span_of(request), ""
        try:
            await self._logins.authorize(stream.call, lambda rights: rights.require("READ", span))
            if self.watcher_count >= WATCHER_COUNT_MAX or len(stream.watchers) >= _STREAM_WATCHER_COUNT_MAX:
                raise etcd.EtcdError(*OVERLOADED)
        except etcd.EtcdError as error:
            if error.code is etcd.Code.UNAVAILABLE:
                raise  # the client tries another node
            refusal = _reason(error)
        if span.start >= span.end:
            refusal = "mvcc: watcher range is empty"
        elif max(map(len, span)) > _KEY_BYTES_MAX:
            refusal = f"the keys of a watch may have at most {_KEY_BYTES_MAX} bytes"
        elif request.watch_id and request.watch_id in stream.watchers:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        if refusal:
            self._send(stream, -1, created=True, canceled=True, cancel_reason=refusal)
            return
        watch_id, state = request.watch_id, self._replica.history().state
        if not watch_id:
            while stream.next_id in stream.watchers:
                stream.next_id += 1
            watch_id, stream.next_id = stream.next_id, stream.next_id + 1
        if not self.watcher_count:
            self._revision = state.revision
            self._replica.node.watch(KeyWatcher(self._on_change, self._covers))
        watcher = _Watcher(stream, watch_id, request, span, request.start_revision or state.revision + 1)
        stream.watchers[watch_id], stream.behind[watcher] = watcher, None
        self._index.setdefault(watcher.index_key, {})[watcher] = None
        self.watcher_count += 1
        self._send(stream, watch_id, created=True)
        if watcher.next_revision < state.compacted:
            self._cancel(watcher, compact_revision=state.compacted)
        self._schedule(stream)

    def _cancel(self, watcher: _Watcher, **fields: Any) -> None:
        self._remove(watcher)
        self._send(watcher.stream, watcher.id, canceled=True, **fields)

    def _remove(self, watcher: _Watcher) -> None:
        self.watcher_count -= 1
        if not self.watcher_count:
            self._replica.node.unwatch(KeyWatcher(self._on_change, self._covers))
        watcher.stream.behind.pop(watcher, None)
        del watcher.stream.watchers[watcher.id], self._index[watcher.index_key][watcher]
        if not self._index[watcher.index_key]:
            del self._index[watcher.index_key]

    def _covers(self, _db: int, key: bytes) -> bool:
        return key == ETCD_STATE

    def _on_change(self, change: Change) -> None:
        if change.key == ETCD_STATE:
            self.look()

    def look(self) -> None:
        """Send new events soon."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._replica.env.clock.call_soon(self._step)

    def _schedule(self, stream: _Stream) -> None:
        self._due[stream] = None
        self.look()

    def notify_progress(self) -> None:
        """Send the revision to the idle watchers that have asked for it."""
        for watcher in chain.from_iterable(self._index.values()):
            if watcher.request.progress_notify and self._is_current(watcher) and watcher.stream.call.is_writable:
                self._send(watcher.stream, watcher.id, self._revision)

    def _is_current(self, watcher: _Watcher) -> bool:
        # A client that comes from a faster node must not be sent back to this node's revision.
        return watcher not in watcher.stream.behind and watcher.next_revision <= self._revision + 1

    def _step(self) -> None:
        self._is_scheduled = False
        if self._replica.group.is_paused or self._replica.group.is_stopped:
            return  # while a snapshot is installed, the state is a mix of the old and the new one
        try:
            history = self._replica.history()
            self._advance(history)
            self._left_bytes = _TURN_BYTES
            while self._due and self._left_bytes > 0:
                stream = next(iter(self._due))
                del self._due[stream]
                if stream.call.is_writable:
                    self._serve_one(history, stream)
        except StorageError as cause:
            self._replica.fail(cause)
            return
        self._replica.store.cache.trim()
        if self._due or self._revision < history.state.revision:
            self.look()

    def _advance(self, history: etcd.History) -> None:
        """Mark the watchers that new revisions concern as behind. Complexity: O(changes + watchers of ranges)."""
        first, keys = self._revision + 1, list[bytes]()
        if first < history.state.oldest or not self.watcher_count:
            self._revision = history.state.revision
            concerned = list(chain.from_iterable(self._index.values()))
        else:
            while self._revision < history.state.revision and len(keys) < _TURN_BYTES // _KEY_BYTES:
                self._revision += 1
                keys += history.changed_keys(self._revision)
            keys = sorted(set(keys))
            concerned = [watcher for key in keys for watcher in self._index.get(key, ())]
            ranges = self._index.get(None, ()) if keys else ()
            concerned += (one for one in ranges if bisect_left(keys, one.span.start) < bisect_left(keys, one.span.end))
        for watcher in concerned:
            if watcher not in watcher.stream.behind:
                watcher.next_revision = max(watcher.next_revision, first)
                watcher.stream.behind[watcher] = self._due[watcher.stream] = None

    def _serve_one(self, history: etcd.History, stream: _Stream) -> None:
        self._left_bytes -= _KEY_BYTES
        if stream.behind:
            watcher = next(iter(stream.behind))
            del stream.behind[watcher]
            try:
                self._logins.current_rights(stream.call, now_ms=0).require("READ", watcher.span)
                self._catch_up(history, watcher)
            except etcd.EtcdError as error:
                self._cancel(watcher, cancel_reason=_reason(error))
        if stream.behind:
            self._due[stream] = None
        elif stream.wants_progress:
            stream.wants_progress = False
            if all(map(self._is_current, stream.watchers.values())):
                self._send(stream, -1, self._revision)

    def _catch_up(self, history: etcd.History, watcher: _Watcher) -> None:
        """Send the events of some whole revisions."""
        if watcher.next_revision < history.state.oldest:
            self._cancel(watcher, compact_revision=max(history.state.compacted, history.state.oldest))
            return
        request, (start, end), events, size_bytes = watcher.request, watcher.span, list[m.Event](), 0
        while watcher.next_revision <= self._revision:
            for key in history.changed_keys(watcher.next_revision):
                self._left_bytes -= _KEY_BYTES
                if start <= key < end:
                    event = history.event(key, watcher.next_revision, has_previous=request.prev_kv)
                    event_bytes = len(key) + sum(len(one.value) for one in (event.kv, event.prev_kv) if one)
                    self._left_bytes -= event_bytes
                    if "NO" + event.type in request.filters:
                        continue
                    if request.fragment and events and size_bytes + event_bytes > REQUEST_BYTES_MAX:
                        self._send(watcher.stream, watcher.id, self._revision, events=events, fragment=True)
                        events, size_bytes = [], 0
                    events.append(event)
                    size_bytes += event_bytes
            watcher.next_revision += 1
            if self._left_bytes <= 0:
                watcher.stream.behind[watcher] = None
                break
        if events:
            self._send(watcher.stream, watcher.id, self._revision, events=events)


def _reason(error: etcd.EtcdError) -> str:
    return f"rpc error: code = {error.code.name.title().replace('_', '')} desc = {error.message}"
