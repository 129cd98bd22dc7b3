"""The keys that a statement collects, and those that matter again at the commit of its transaction."""

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.row_keys import merge
from quorate.sql.concurrent.spooled import KEY_BYTES, SpooledList
from quorate.sqlbase.core import messages

# Rows often have the same parents. Among this many keys, each is asked for once.
_MERGED_COUNT_MAX: Final = 50_000
PART_KEY_COUNT: Final = 5_000
_PARTS: Final = msgspec.msgpack.Decoder(list[messages.Keys])


class KeyParts:
    """Any number of keys, in their order. A key may be in several parts."""

    def __init__(self) -> None:
        self.latest: messages.Keys = {}
        # None while they are few.
        self.earlier: SpooledList[messages.Keys] | None = None

    def __iter__(self) -> Iterator[messages.Keys]:
        yield from self.earlier or ()
        yield self.latest

    def add(self, keys: messages.Keys) -> None:
        """Add the keys of a row, with their groups."""
        if len(self.latest) >= PART_KEY_COUNT:
            self.earlier = self.earlier or SpooledList(_PARTS)
            self.earlier.append(self.latest, KEY_BYTES * len(self.latest))
            self.latest = {}
        merge(self.latest, keys)


class KeyUse(NamedTuple):
    """The keys of one statement: those that a commit reports as used, and those that it has to lock first."""

    used: messages.Keys
    deferred: messages.Keys


_DECODER: Final = msgspec.msgpack.Decoder(list[KeyUse])


def as_groups(keys: messages.Keys) -> messages.Keys:
    """Return what a commit reports in place of too many keys: that it may have written anything in their groups."""
    return dict.fromkeys(map(messages.group_of, keys), messages.WRITE)


class KeyUses(SpooledList[KeyUse]):
    """See the module."""

    def __init__(self) -> None:
        super().__init__(_DECODER)

    def add(self, used: messages.Keys, deferred: messages.Keys) -> None:
        """Add those of a statement, or of a part of one."""
        self.append(KeyUse(used, deferred), KEY_BYTES * (3 + len(used) + len(deferred)))

    def reported(self) -> messages.Keys:
        """Return `Written.keys`."""
        keys: messages.Keys = {}
        groups: messages.Keys = {}
        for use in self:
            merge(keys, use.used)
            merge(keys, use.deferred)
            if groups or len(keys) > messages.KEY_COUNT_MAX:
                groups |= as_groups(keys)
                keys = {}
        return groups or keys

    def deferred_parts(self) -> Iterator[messages.Keys]:
        """Yield the keys that have to be locked before the commit, in parts that are not empty."""
        keys: messages.Keys = {}
        for use in self:
            keys |= use.deferred
            if len(keys) > _MERGED_COUNT_MAX:
                yield from in_parts(keys)
                keys = {}
        if keys:
            yield from in_parts(keys)
