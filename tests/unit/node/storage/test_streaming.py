"""Restores hold a bounded part of the data in memory."""

import asyncio
import tracemalloc
from contextlib import closing

import pytest

from quorate.base.runtime import worker
from quorate.node.backups.node_files import read_snapshot
from quorate.node.storage import LMDBBase, chunks_of, lmdbbase, restore_chunks

pytestmark = pytest.mark.real


def chunks():
    return chunks_of(b"meta", ((b"%04d" % number, bytes(20_000)) for number in range(300)), 50_000)


def test_a_snapshot_file_is_verified_and_restored_piece_by_piece_even_during_a_checkpoint(tmp_path, monkeypatch):
    async def restore(base):
        raft = read_snapshot(tmp_path / "file").groups[0].section.chunks()
        changes = dict.fromkeys((b"%d" % number for number in range(400)), b"old")
        await asyncio.gather(base.checkpoint(changes, b"old"), restore_chunks(base, raft))

    monkeypatch.setattr(lmdbbase, "RESTORE_COMMIT_BYTES", 200_000)
    monkeypatch.setattr(lmdbbase, "SLICE_COUNT", 1)
    (tmp_path / "file").write_bytes(b"".join(chunks()))
    with closing(LMDBBase(tmp_path / "state", worker("test"))) as base:
        tracemalloc.start()
        try:
            asyncio.run(restore(base))
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert list(base.snapshot().chunks(50_000)) == list(chunks())
    assert peak_bytes < 2_000_000
