"""The doctor reports the content of a directory without changing it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import lmdb
import pytest

from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import Corrupt, ForeignData
from quorate.node.storage import LMDBBase, MemoryDisk, WriteAheadLog, inspect, inspect_lmdb

FIRST = "log/0000000000000001.wal"


async def filled() -> MemoryDisk:
    disk = MemoryDisk()
    wal = await WriteAheadLog.open(disk, node=NodeId(3), cluster="c", segment_bytes_max=600)
    for number in range(6):
        wal.append(GroupId(1 + number % 2), [b"x" * 200])
        wal.flush()
    return disk


def test_a_sound_log_is_described() -> None:
    disk = asyncio.run(filled())
    report = inspect(disk)
    assert {group: len(records) for group, records in report.groups.items()} == {GroupId(1): 3, GroupId(2): 3}
    assert (report.record_count, report.cut) == (6, None)
    assert [segment.last_ordinal for segment in report.segments] == [2, 4, 6]
    assert inspect(MemoryDisk()).segments == []


def test_a_torn_tail_is_reported_as_sound_and_left_alone() -> None:
    disk = asyncio.run(filled())
    last = disk.names("log/")[-1]
    disk.cut(last, len(disk.bytes_of(last)) - 3)
    disk.remove("extent")  # it would show that the last block was synced
    before = disk.bytes_of(last)
    report = inspect(disk)
    assert report.cut is not None
    assert report.cut.name == last
    assert disk.bytes_of(last) == before


def test_damage_is_named() -> None:
    disk = asyncio.run(filled())
    disk.damage(FIRST, 300, b"\0\0")
    with pytest.raises(Corrupt, match=FIRST):
        inspect(disk)


def test_segments_of_different_nodes_are_refused() -> None:
    """Files that were copied together from two directories."""
    disk, other = asyncio.run(filled()), MemoryDisk()
    asyncio.run(WriteAheadLog.open(other, node=NodeId(4), cluster="c"))
    disk.damage(FIRST, 0, other.bytes_of(FIRST)[:256])
    with pytest.raises(ForeignData, match=r"belongs to node 3 .* not to node 4"):
        inspect(disk)


@pytest.mark.real
def test_an_lmdb_state_is_walked_through(tmp_path: Path) -> None:
    base = LMDBBase(tmp_path / "x", ThreadPoolExecutor(1))
    asyncio.run(base.checkpoint({b"a": b"1", b"b": b"2"}, b"meta"))
    base.close()
    assert inspect_lmdb(tmp_path / "x") is None
    assert inspect_lmdb(tmp_path / "absent") is not None
    with lmdb.open(str(tmp_path / "x"), max_dbs=2) as environment, environment.begin(write=True) as transaction:
        table = environment.open_db(b"a", txn=transaction)
        for key in (b"\1a", b"\1b"):
            transaction.put(key, b"damaged", db=table)
    problem = inspect_lmdb(tmp_path / "x")
    assert problem is not None and problem.startswith("2 of 2 values are damaged. The first: ")
    (tmp_path / "x" / "data.mdb").write_bytes(b"?" * 10_000)
    assert inspect_lmdb(tmp_path / "x") is not None
