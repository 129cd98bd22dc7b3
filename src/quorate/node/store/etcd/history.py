"""Keys with their past versions.

    etcd:k KEY                    the current version
    etcd:v LENGTH KEY REVISION    the version that this revision replaced or deleted
    etcd:d KEY                    the revision of its last deletion, so that reads of the past find the key
    etcd:r REVISION               the keys that this revision changed, in order

Each value is stored once, and reads of the present never see the last three kinds. A revision changes a key at most
once. The records of all revisions from `State.oldest` on exist.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import groupby
from typing import Final, NamedTuple, Protocol
from weakref import WeakKeyDictionary

import msgspec
from msgspec.msgpack import Decoder, encode

from quorate.base.common.keys import ETCD_KEY_PREFIX, ETCD_STATE, prefix_end
from quorate.node.store.etcd import messages as m
from quorate.node.store.etcd.errors import Code, EtcdError
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space

KEY_BYTES_MAX: Final = 460
HISTORY_BYTES_MAX: Final = 64 << 20
"""Above this size, the oldest revisions are compacted. A change counts as the old version and `_CHANGE_BYTES`."""
_CHANGE_BYTES: Final = 512
_COLLECT_KEY_COUNT: Final = 500
_CURRENT, _DELETED, _CHANGED = ETCD_KEY_PREFIX, b"etcd:d", b"etcd:r"
ABOVE_ALL_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)


class Span(NamedTuple):
    """The keys with start <= key < end."""

    start: bytes
    end: bytes

    @property
    def is_single(self) -> bool:
        """Whether it contains only `start`."""
        return self.end == self.start + b"\0"


def span_of(request: m.Range | m.Put | m.Delete | m.Compare | m.WatchCreate | m.Permission | m.Role) -> Span:
    """Return the keys of a message: one if it has no `range_end`, and all from `key` on if that is a zero byte."""
    end = getattr(request, "range_end", b"")
    return Span(request.key, ABOVE_ALL_KEYS if end == b"\0" else end or request.key + b"\0")


class State(msgspec.Struct, array_like=True):
    """The counters of the history."""

    revision: int = 1
    # Requests for earlier revisions are refused.
    compacted: int = -1
    # The records of earlier revisions have been removed. It follows `compacted` in small steps.
    oldest: int = 1
    history_bytes: int = 0


_STATES, _VERSIONS, _KEYS = Decoder(State), Decoder(m.KeyValue), Decoder(list[bytes])


class Observer(Protocol):
    """Follows the creation and deletion of keys."""

    # It has seen all changes up to here.
    revision: int

    def note(self, key: bytes, change: int) -> None:
        """Handle a key that was created (1) or deleted (-1)."""


OBSERVERS: Final[WeakKeyDictionary[Space, Observer]] = WeakKeyDictionary()
"""An observer refers to no space, so it ends with its state, for example when a snapshot replaces that."""


def _past(key: bytes, revision: int) -> bytes:
    return b"etcd:v" + len(key).to_bytes(2) + key + revision.to_bytes(8)


class History:
    """The keys as one command sees them. All changes up to `end_revision` get the same revision."""

    def __init__(self, space: Space) -> None:
        self.space = space
        self._stored = space.value(ETCD_STATE, bytes)
        self.state = _STATES.decode(self._stored) if self._stored else State()
        self._changed: list[bytes] = []
        # The keys that it has created (1) or deleted (-1).
        self._counted: list[tuple[bytes, int]] = []
        # The size of the versions that it has decoded, which is the same on every replica.
        self.read_bytes = 0
        # See `counts.py`.
        self.work_count = 0

    def header(self) -> m.Header:
        """Return a header with the current revision."""
        return m.Header(0, 0, self.state.revision)

    def require(self, revision: int) -> None:
        """Raise EtcdError unless a revision can be read."""
        if revision > self.state.revision:
            raise EtcdError(Code.OUT_OF_RANGE, "mvcc: required revision is a future revision")
        if revision < self.state.compacted:
            raise EtcdError(Code.OUT_OF_RANGE, "mvcc: required revision has been compacted")

    def names(self, prefix: bytes, span: Span | None = None) -> Iterator[bytes]:
        """Yield the names of the records with a prefix, without it, in order."""
        bounds = (prefix + span.start, prefix + span.end) if span else (prefix, prefix_end(prefix))
        return (name[len(prefix) :] for name in keys_in_order(self.space, *bounds))

    def keys(self, span: Span, revision: int = 0) -> Iterator[bytes]:
        """Yield the existing keys in order; with a revision, all that may have existed then."""
        if span.is_single:
            if len(span.start) <= KEY_BYTES_MAX and (revision or self.space.find(_CURRENT + span.start)):
                yield span.start
        elif revision:
            yield from (key for key, _ in groupby(merge(self.names(_CURRENT, span), self.names(_DELETED, span))))
        else:
            yield from self.names(_CURRENT, span)

    def _version(self, name: bytes) -> m.KeyValue | None:
        data = self.space.value(name, bytes)
        self.read_bytes += len(data)
        return _VERSIONS.decode(data) if data else None

    def get(self, key: bytes, revision: int = 0) -> m.KeyValue | None:
        """Return the version of a key at a revision; 0: now. Complexity: O(log n) for a past version, else O(1)."""
        found = self._version(_CURRENT + key)
        if not revision or (found and found.mod_revision <= revision):
            return found
        name = next(keys_in_order(self.space, _past(key, revision + 1), _past(key, 1 << 63)), None)
        found = self._version(name) if name else None
        return found if found and found.mod_revision <= revision else None

    def exists(self, key: bytes) -> bool:
        """Return whether a key exists now."""
        return self.space.find(_CURRENT + key) is not None

    def existed_before(self, key: bytes, revision: int) -> bool:
        """Return whether a key existed before a revision that changed it."""
        return self.space.find(_past(key, revision)) is not None

    def changed_keys(self, revision: int) -> list[bytes]:
        """Return the keys that a revision changed."""
        data = self.space.value(_CHANGED + revision.to_bytes(8), bytes)
        return _KEYS.decode(data) if data else []

    def event(self, key: bytes, revision: int, *, has_previous: bool) -> m.Event:
        """Return what a revision did to one of its keys."""
        new, old = self.get(key, revision), self._version(_past(key, revision)) if has_previous else None
        return m.Event("PUT", new, old) if new else m.Event("DELETE", m.KeyValue(key, mod_revision=revision), old)

    def put(self, key: bytes, value: bytes, lease: int, old: m.KeyValue | None) -> None:
        """Replace `old`, the current version of a key."""
        revision = self._retire(key)
        if old is None:
            self._counted.append((key, 1))
        created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
        self.space.put(_CURRENT + key, encode(m.KeyValue(key, created, revision, version, value, lease)))

    def delete(self, key: bytes) -> None:
        """Delete an existing key."""
        self.space.put(_DELETED + key, self._retire(key).to_bytes(8))
        self.space.delete(_CURRENT + key)
        self._counted.append((key, -1))

    def _retire(self, key: bytes) -> int:
        """Keep the current version of a key that is about to change; return the revision of the change."""
        if not self._changed:
            self.state.revision += 1
        self._changed.append(key)
        if old := self.space.value(_CURRENT + key, bytes):
            self._add(_past(key, self.state.revision), old)
        self.state.history_bytes += len(old) + _CHANGE_BYTES
        return self.state.revision

    def _add(self, name: bytes, value: bytes) -> None:
        """Store a record of the new revision. Revisions only rise, so no checkpoint has its name."""
        self.space.note_absent(name)
        self.space.put(name, value)

    def end_revision(self) -> None:
        """Finish the revision of the changes so far, if there are any."""
        if self._changed:
            self._add(_CHANGED + self.state.revision.to_bytes(8), encode(self._changed))
            if self.state.history_bytes > HISTORY_BYTES_MAX:
                self.collect(self.state.revision, kept_bytes=HISTORY_BYTES_MAX)
            observer = OBSERVERS.get(self.space)
            if observer and observer.revision == self.state.revision - 1 and self.space.store.undo is None:
                observer.revision += 1
                for key, change in self._counted:
                    observer.note(key, change)
            self._changed, self._counted = [], []

    def save(self) -> None:
        """Finish a command that succeeded."""
        self.end_revision()
        if (data := encode(self.state)) != self._stored:
            self.space.put(ETCD_STATE, data)

    def collect(self, before: int, *, kept_bytes: int = -1) -> None:
        """Remove some of the oldest revisions before a given one, while the history is larger than `kept_bytes`."""
        state, space, left_count = self.state, self.space, _COLLECT_KEY_COUNT + len(self._changed)
        while state.oldest < before and state.history_bytes > kept_bytes and left_count > 0:
            keys, stamp = self.changed_keys(state.oldest), state.oldest.to_bytes(8)
            for key in keys:
                name = _past(key, state.oldest)
                state.history_bytes -= len(space.value(name, bytes)) + _CHANGE_BYTES
                space.delete(name)
                if space.value(_DELETED + key, bytes) == stamp:
                    space.delete(_DELETED + key)
            left_count -= len(keys)
            if space.delete(_CHANGED + stamp):
                state.oldest += 1
            else:  # a restore skips revisions
                state.oldest = min(before, next(map(int.from_bytes, self.names(_CHANGED)), before))
            state.compacted = max(state.compacted, state.oldest)
