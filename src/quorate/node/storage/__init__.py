"""Durable storage of a node: one write-ahead log for all its groups, bases for applied state, snapshots.

A stalled device blocks the loop once: that node answers nothing until the sync returns, and the others elect a leader
as after a crash. A thread would not prevent this, because `write` and reads of the state file wait for the same device.
While syncs are slow, blocks are synced, and segments begun and removed, in the background. Beside PostgreSQL, whose
checkpoints delay syncs but not writes, the loop waits only briefly for a block's sync (`RealDisk.sync_wait_s_max`).

Values above 96 bytes are appended to a second LMDB table, so that scattered new keys share the pages that they rewrite.
Reading such a value from disk takes a second lookup.

A log block of up to 256 KiB is synced inline while syncs average at most 4 ms, and otherwise in a thread.
"""

from quorate.node.storage.base import (
    REMEDY,
    Base,
    Changes,
    Erasure,
    KeyedSnapshot,
    Restorer,
    Snapshot,
    Usage,
    checkpoint_any,
    is_device_error,
    restore_chunks,
)
from quorate.node.storage.chunks import ChunkReader, chunks_of, next_stream, read_stream, split_chunks, split_streams
from quorate.node.storage.diskbase import DiskBase
from quorate.node.storage.doctor import inspect, inspect_lmdb, log_owners
from quorate.node.storage.first_release import FIRST_STATE_FORMAT, first_state, state_format
from quorate.node.storage.inventory import note_state, require_states, state_paths
from quorate.node.storage.lmdbbase import LMDBBase
from quorate.node.storage.lmdbfile import STATE_FILE_ADDRESS_BYTES, STATE_FILE_DESCRIPTOR_COUNT, can_map
from quorate.node.storage.lmdbfilter import FilterBudget
from quorate.node.storage.memorybase import MemoryBase
from quorate.node.storage.readahead import memory_bytes
from quorate.node.storage.scan import Cut, Log, Segment, read_all, verify_segment
from quorate.node.storage.small_files import replace_all, replace_in_background
from quorate.node.storage.table import Table
from quorate.node.storage.volatile import MemoryDisk
from quorate.node.storage.wal import WriteAheadLog
