"""The cursors of SCAN, from format 3 on.

A scan goes through the keys in order, so its position is a string, but a cursor must be a small integer. The cursor
therefore names a position in a `Plan`, and plans are part of the replicated state. A position does not depend on any
key, so a cursor stays valid when keys are deleted, on every node, and after a restart.

An applied SCAN stores its plan itself. A query cannot, so it asks the host to write the plan through the log. To make
that rare, a plan has the starts of several pages, and its id is a checksum of its content: a scan that repeats another
one finds its plans stored.

Plans are in a fixed number of rows of the system database, newest first in each row. Nothing has to remove them, and
their size is bounded. A plan that is no longer among the newest of its row is stored again when a cursor names it.

A checksum of the key as the cursor would need a read of all keys, or an index that doubles the rows. Only leaderless
keyspaces use one, because their keys are in memory. Ranges use the plans of the first group.

A scan writes one entry for 32 pages, or one for each page in ranges and with a COUNT above 512. It waits up to half a
second for that; if the write fails, only its node knows the plan. Replicas drop deleted keys at their own checkpoints,
so an applied SCAN cannot end its page among them. It passes them once, and deletions bring the next checkpoint forward.
"""

from collections import OrderedDict
from collections.abc import Callable
from os.path import commonprefix
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

KEEP_PLAN: Final = b"QUORATE.PLAN"
"""With an id and an encoded plan, in the system database: stores the plan. Clients do not see this command."""
PAGE_COUNT_MAX: Final = 32
"""Pages of a plan. A cursor is the id of a plan times this number, plus the number of a page."""

_ROW_COUNT, _ROW_PLAN_COUNT, _FRESH_PLAN_COUNT = 4_096, 8, 2
_RECENT_COUNT_MAX: Final = 1_024


class Plan(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where the next pages of a scan start."""

    # Page n has the keys from `prefix + suffixes[n]` on. Ascending.
    prefix: bytes
    suffixes: list[bytes]
    # Keys per page; and how many keys the scan may pass from page 0 on, before it counts as chasing new keys.
    page_key_count: int = 0
    left_count: int = 0

    @classmethod
    def of(cls, starts: list[bytes], page_key_count: int = 0, left_count: int = 0) -> "Plan":
        """Return the plan of pages with these starts."""
        prefix = _common_prefix(starts[0], starts[-1])
        return cls(prefix, [start[len(prefix) :] for start in starts], page_key_count, left_count)

    def start(self, page: int) -> bytes:
        """Return the lower bound of a page; empty if there is no such page."""
        return self.prefix + self.suffixes[page] if page < len(self.suffixes) else b""


_ROWS: Final = msgspec.msgpack.Decoder(dict[int, Plan])
_PLANS: Final = msgspec.msgpack.Decoder(Plan)


def _common_prefix(one: bytes, other: bytes) -> bytes:
    return commonprefix((one, other)) or b""  # noqa: RUF071  (these are not paths)


def separator(low: bytes, high: bytes) -> bytes:
    """Return the shortest string with low < string <= high."""
    return high[: len(_common_prefix(low, high)) + 1]


def row_key(plan_id: int) -> bytes:
    """Return the key in the system database that holds a plan."""
    return b"scan:%d" % (plan_id % _ROW_COUNT)


class Plans:
    """The plans that one node can name.

    Args:
        read: Returns the value of a `row_key` in the applied state; empty if there is none.
        group_count: Cursors stay below 2**53, which Lua and JavaScript can hold, if they are multiplied by it.
    """

    def __init__(self, read: Callable[[bytes], bytes], group_count: int = 1) -> None:
        self._read = read
        # Lua prints numbers with 14 digits. Only very many groups need more, to keep equal checksums rare.
        self._id_count = max(10**14 // group_count, 1 << 42) // PAGE_COUNT_MAX - 1
        # The plans of this node's queries, so that they continue while the log cannot be written.
        self._recent: OrderedDict[int, Plan] = OrderedDict()

    def row(self, plan_id: int) -> dict[int, Plan]:
        """Return the stored plans in the row of an id, newest first."""
        data = self._read(row_key(plan_id))
        return _ROWS.decode(data) if data else {}

    def find(self, plan_id: int, *, is_local: bool) -> Plan | None:
        """Return a plan. Unless `is_local` is set, the result is the same on every replica."""
        return self.row(plan_id).get(plan_id) or (self._recent.get(plan_id) if is_local else None)

    def name(self, plan: Plan, *, is_local: bool) -> tuple[int, list[bytes] | None]:
        """Return the id of a plan, never 0, and the arguments of the command that must store it, if one must."""
        data = msgspec.msgpack.encode(plan)
        plan_id = xxh3_64_intdigest(data) % self._id_count + 1
        while (row := self.row(plan_id)).get(plan_id, plan) != plan:  # another plan has the same checksum
            plan_id = plan_id % self._id_count + 1
        if plan_id in list(row)[:_FRESH_PLAN_COUNT]:
            return plan_id, None
        if is_local:
            self._recent[plan_id] = plan
            self._recent.move_to_end(plan_id)
            if len(self._recent) > _RECENT_COUNT_MAX:
                self._recent.popitem(last=False)
        return plan_id, [KEEP_PLAN, b"%d" % plan_id, data]

    def changed_row(self, args: list[bytes]) -> tuple[bytes, bytes]:
        """Return the key and the new value of the row that `KEEP_PLAN` writes."""
        plan_id, plan = int(args[1]), _PLANS.decode(args[2])
        older = [pair for pair in self.row(plan_id).items() if pair[0] != plan_id]
        return row_key(plan_id), msgspec.msgpack.encode(dict([(plan_id, plan), *older[: _ROW_PLAN_COUNT - 1]]))
