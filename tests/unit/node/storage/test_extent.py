"""A log that holds less than it has acknowledged does not open."""

import asyncio

import pytest

from quorate.kernel.errors import Corrupt
from quorate.node.storage import MemoryDisk, WriteAheadLog, inspect
from quorate.node.storage.extent import Extent, read_extent

RECORD_COUNT = 7


async def opened(disk, *, may_record_start=True):
    return await WriteAheadLog.open(
        disk, node=1, cluster="c", segment_bytes_max=450, free_bytes_min=0, may_record_start=lambda: may_record_start
    )


def killed(**options):
    """Return the disk of a process that was killed right after its last acknowledgement."""

    async def main():
        wal = await opened(disk, **options)
        for _ in range(RECORD_COUNT):
            wal.append(1, [b"acknowledged"])
            wal.flush()
        assert (wal.stable_ordinal, wal.segment_count) == (RECORD_COUNT, 3)

    disk = MemoryDisk()
    asyncio.run(main())
    return disk


@pytest.mark.parametrize("harm", ["cut", "zeros", "bit"])
def test_damage_at_any_offset_of_the_newest_file_is_noticed(harm):
    disk = killed()
    name = disk.names("log/")[-1]
    data = disk.bytes_of(name)
    for offset in range(len(data)):
        rest = {"cut": b"", "zeros": bytes(len(data) - offset), "bit": bytes([data[offset] ^ 4]) + data[offset + 1 :]}
        file = disk.open(name)
        file.truncate(0)
        file.write(0, data[:offset] + rest[harm])
        with pytest.raises(Corrupt, match=name):
            inspect(disk)


@pytest.mark.parametrize("places", [[0], [1], [2], [1, 2], [0, 1, 2]])
def test_a_missing_file_is_named_at_every_start(places):
    disk = killed()
    names = disk.names("log/")
    for place in places:
        disk.remove(names[place])
    for _ in range(2):
        with pytest.raises(Corrupt, match=f"{names[places[-1]]}.* missing"):
            asyncio.run(opened(disk))


def test_a_log_with_a_damaged_or_missing_extent_opens_and_is_protected_again():
    disk = killed()
    for harm in (
        lambda: disk.damage("extent", 25, b"\xff"),
        lambda: disk.cut("extent", 9),
        lambda: disk.remove("extent"),
    ):
        harm()
        assert len(asyncio.run(opened(disk)).recovered(1)) == RECORD_COUNT
        assert read_extent(disk) == Extent(1, 3, RECORD_COUNT)


def test_an_earlier_release_may_delete_old_files_until_the_upgrade_is_final():
    disk = killed(may_record_start=False)
    disk.remove(disk.names("log/")[0])
    assert asyncio.run(opened(disk)).last_ordinal == RECORD_COUNT


def test_the_first_format_is_read():
    disk = MemoryDisk()
    disk.open("extent", create=True).write(
        0, bytes.fromhex("51524558544e5431010000000000000003000000000000000700000000000000497a7eef")
    )
    assert read_extent(disk) == Extent(1, 3, 7)
