"""The limits of a store, and the cost of operations."""

from dataclasses import dataclass
from typing import Final

# Cost of an element in `KeyValueStore.spend`. A cost of 1 is one copy into a reply (about 0.2 µs).
LOOKED_UP: Final = 2
"""Insertion into a hash table, or lookup in one."""
ORDERED: Final = 8
"""Sorting, or random selection."""
SKIPPED_PER_ELEMENT: Final = 16
"""This many skipped or freed elements cost 1."""
BYTES_PER_ELEMENT: Final = 1_024
"""Copying or counting this many bytes of a string costs 1."""
LOADED_BYTES_PER_ELEMENT: Final = 32
"""Reading this many bytes of a value from disk costs 1."""
CREATED_BYTES_PER_ELEMENT: Final = 128
"""Adding this many bytes to the next checkpoint costs 1."""
ARGUMENT: Final = 4
"""Each argument of a command with more than `WIDE_ARG_COUNT` arguments."""
WIDE_ARG_COUNT: Final = 1_000
# Below it the reply to GET is not worth counting.
LARGE_BYTES: Final = 16_384

CAPACITY_CODES: Final = ("TOOLARGE", "OVERLOADED", "QUEUEFULL")
"""Errors for a lack of capacity or a high cost. Redis has none inside a transaction or script, so its clients do not
expect a part to be left out. From format 3 on, these errors undo the whole."""

ARGUMENT_BYTES_MAX: Final = 21 * 1024 * 1024
"""Bytes of one argument of a request. A longer one ends the connection, so clients check it first."""
LONG_VALUES_FORMAT: Final = 3
"""Before this format, values and arguments have the two limits below."""
OLD_VALUE_BYTES_MAX: Final = 1536 * 1024
OLD_ARGUMENT_BYTES_MAX: Final = 2 * 1024 * 1024
SCRIPT_BYTES_MAX: Final = 128 * 1024
SCRIPT_COUNT_MAX: Final = 500
"""Scripts in the cache; the oldest one is evicted first."""
LONG_COMMANDS_FORMAT: Final = 4
PARKING_FORMAT: Final = 5
LONG_ELEMENT_COUNT_MAX: Final = 30_000_000
"""The cost of a command that a node runs in slices: somewhat more than Redis does in a second."""
LONG_STEP_ELEMENT_COUNT_MAX: Final = 10_000_000
"""The cost of one step of it, such as a sort or a reply. All elements of a step are in memory together."""
SHORTAGE_FORMAT: Final = 4
SHORTAGE_KEY: Final = b"short-of-space"
"""While this system key exists, the first write of a script may not add data; see `node/server/short_writes.py`."""


def remedy_for(args: list[bytes], cluster_format: int) -> str:
    """Return what to do about a command that is too expensive. Before format 3, a script could store this text."""
    name = args[0] if args and cluster_format >= 3 else b""
    if name in (b"DUMP", b"RESTORE"):
        return "copy large values with `quorate export` and `quorate import`"
    if name in (b"XRANGE", b"XREVRANGE", b"XREAD", b"XREADGROUP"):
        return "read fewer entries at once, with COUNT"
    if name and len(args) > WIDE_ARG_COUNT:
        return "split it into commands with fewer arguments"
    return "use SCAN, SSCAN, HSCAN, ZSCAN or ranges, or split the command"


@dataclass(frozen=True, slots=True, kw_only=True)
class PageLimits:
    """When a collection is stored in pages, and how. They decide the stored rows, so all replicas need the same."""

    # A write that leaves more elements or bytes than this in a whole collection converts it for good.
    whole_count_max: int = 512
    whole_bytes_max: int = 16 * 1024
    # Elements or children of a page, at least 4 / its bytes: two pages of LMDB. A larger element has a page of its own.
    cell_count_max: int = 128
    bytes_max: int = 8_000
    # Bytes that a command may read from a collection in one pass.
    read_bytes_max: int = 160 * 1024 * 1024
    # Pages of removed collections that are erased at the start of a log entry.
    sweep_count: int = 256

    def is_large(self, count: int, size_bytes: int) -> bool:
        """Return whether a collection with this many elements and bytes belongs in pages."""
        return count > self.whole_count_max or (size_bytes > self.whole_bytes_max and count > 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits of one store. A command that exceeds one is refused with TOOLARGE and changes nothing."""

    # Databases are numbered from 0 to this number - 1.
    database_count: int = 16
    # Database for replicated cluster metadata. FLUSHALL, COPY and MOVE do not affect it. None: no such database.
    system_database: int | None = None
    # The store holds the keys for which `place_of(key, group_count)` is `group_place`; scripts cannot use others.
    group_count: int = 1
    group_place: int = 0
    # Bytes of a key. The on-disk tree limits its keys (LMDB: 511 bytes including prefixes).
    key_bytes_max: int = 480
    # Bytes of a string, or of one element, field or member of a collection: 16 MiB, with room for an envelope.
    value_bytes_max: int = 20 * 1024 * 1024
    # None: collections are always stored whole, as they are before format 3.
    pages: PageLimits | None = PageLimits()
    # The next four bound what a checkpoint writes in one step. With pages, their defaults do not apply.
    # Elements of one collection.
    element_count_max: int = 250_000
    # Bytes of all strings in one list, hash, set or sorted set, from format 2 on.
    collection_bytes_max: int = 128 * 1024 * 1024
    # Bytes of the entries of one stream / its pending entries, consumers and groups.
    stream_bytes_max: int = 32 * 1024 * 1024
    stream_record_count_max: int = 100_000
    # Total cost of one command or transaction (see above), so that it blocks the node for at most about 50 ms. Must be
    # the same on all replicas, because it decides which commands are refused.
    command_element_count_max: int = 250_000
    # The same for all expensive commands of one log entry; the rest are refused with OVERLOADED.
    entry_element_count_max: int = 1_000_000
    # Above those two, a Redis command runs in slices, up to this cost; see `state/slices.py`. 0: it is refused.
    long_element_count_max: int = 0
    # It also runs in slices if it needs more keys and pages than this; see `state/load_budget.py`.
    load_count_max: int = 4_000
    # Bytes that one command or transaction stores by copying or padding, so without having them in its arguments.
    created_bytes_max: int = 64 * 1024 * 1024
    # From format 7 on: the bytes of the dead letters of a queue, or the overdue events of a stream, that wait for a
    # person. Above it, new jobs or events are refused.
    undone_bytes_max: int = 1024 * 1024 * 1024
    # Client sessions remembered; the least recently used one is evicted first.
    session_count_max: int = 10_000
    # Expired keys removed at the start of a batch. The rest are already invisible and are removed by later commands.
    expire_count_max: int = 200
    # Approximate heap of the unmodified values (already in the checkpoint) that are cached in decoded form.
    cache_bytes_max: int = 64 * 1024 * 1024
