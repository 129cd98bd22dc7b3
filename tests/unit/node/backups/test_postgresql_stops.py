"""A recovery to a time ends with the last commit before it, wherever that record lies."""

import struct

import pytest

from quorate.node.backups.postgresql.stops import last_commit_before
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, sound_pages_bytes

PAGE_BYTES = 8_192
YEAR_2000_US = 946_684_800_000_000


class Written:
    """WAL from the second segment on, like a `Wal`."""

    def __init__(self):
        self.content, self.fetched = bytearray(), []
        self.add(b"")

    @property
    def lsn(self):
        return SEGMENT_BYTES + len(self.content)

    @property
    def starts(self):
        return range(SEGMENT_BYTES, self.lsn, SEGMENT_BYTES)

    def segments(self, starts):
        for start in starts:
            self.fetched.append(start)
            yield start, bytes(self.content[start - SEGMENT_BYTES : start])

    def add(self, body, manager=10, kind=0):
        """Append a record, and return its position."""
        rest, first_lsn = memoryview(struct.pack("=II8xBB6x", 24 + len(body), 7, kind, manager) + body), 0
        while rest:
            if not self.lsn % PAGE_BYTES:
                self.content += struct.pack("=HHIQI4x", 0xD110, 1, 1, self.lsn, len(rest) if first_lsn else 0)
                self.content += bytes(16 if self.lsn % SEGMENT_BYTES == 24 else 0)
            first_lsn, room = first_lsn or self.lsn, -self.lsn % PAGE_BYTES
            self.content += rest[:room]
            rest = rest[room:]
        self.content += bytes(-self.lsn % 8)
        return first_lsn

    def commit(self, time_us, kind=0x80, headers=b"\xff\x08"):
        return self.add(headers + struct.pack("=q", time_us), 1, kind)

    def fill_to(self, left_bytes):
        """Leave this much of the segment."""
        while -self.lsn % SEGMENT_BYTES > 2 * PAGE_BYTES:
            self.add(bytes(min(1 << 20, (-self.lsn % SEGMENT_BYTES) // 2)))
        while -self.lsn % SEGMENT_BYTES > PAGE_BYTES - 100:
            self.add(bytes(1_000))
        self.add(bytes(-self.lsn % SEGMENT_BYTES - left_bytes - 24))

    def stop(self, time_us, after_lsn=0):
        return last_commit_before(self, YEAR_2000_US + time_us, after_lsn=after_lsn)


@pytest.mark.parametrize(
    ("kind", "headers"), [(0x80, b"\xff\x08"), (0x30, b"\xfe\0\1\0\0"), (0x00, b"\xfd\1\0\xfc\1\0\0\0\xfe\0\1\0\0")]
)
def test_each_form_of_a_commit_counts_but_no_abort(kind, headers):
    wal = Written()
    wal.commit(10)
    last = wal.commit(20, kind, headers)
    wal.commit(25, kind=0x20)
    wal.commit(30)
    assert (wal.stop(30), wal.stop(10), wal.stop(30, after_lsn=last + 1)) == (last, None, None)


@pytest.mark.parametrize("left_bytes", [8, 24, 32, 40])
def test_a_commit_across_two_segments_is_found(left_bytes):
    wal = Written()
    wal.commit(10)
    wal.fill_to(left_bytes)
    last = wal.commit(20)
    wal.commit(30)
    assert wal.stop(30) == last
    assert sound_pages_bytes(bytes(wal.content[:SEGMENT_BYTES]), SEGMENT_BYTES) == SEGMENT_BYTES


def test_no_commit_of_a_later_time_is_included_and_older_wal_is_not_fetched():
    wal = Written()
    wal.fill_to(0)
    wal.commit(5)
    wal.fill_to(0)
    last = wal.commit(10)
    wal.commit(30)
    wal.fill_to(0)
    wal.commit(29)  # its session was slower
    wal.commit(40)
    assert (wal.stop(30), SEGMENT_BYTES in wal.fetched) == (last, False)


def test_a_page_at_another_address_is_found_but_the_zeros_after_a_switch_are_sound():
    wal = Written()
    wal.add(bytes(3 * PAGE_BYTES))
    content = bytes(wal.content).ljust(SEGMENT_BYTES, b"\0")
    assert sound_pages_bytes(content, SEGMENT_BYTES) == SEGMENT_BYTES
    assert sound_pages_bytes(content[:PAGE_BYTES] + content[2 * PAGE_BYTES :], SEGMENT_BYTES) == PAGE_BYTES
    assert sound_pages_bytes(bytes(SEGMENT_BYTES), SEGMENT_BYTES) == 0
