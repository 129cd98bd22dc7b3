"""A state file of format 3 keeps opening: values of both kinds, a long key, and orphans that were not swept.

`python -m tests.releases.test_state_file DIRECTORY` writes such a file, and packs it and the checksums of its pages.
"""

import asyncio
import lzma
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from quorate.node.storage import Erasure, LMDBBase, inspect_lmdb, state_format
from tests.releases.trees import HERE

PACKED = HERE / "state-file-3.xz"
PACKED_SUMS = HERE / "page-sums-1.xz"
PAIRS = {b"a": b"", b"b": b"8 bytes.", b"c": b"c" * 96, b"d": b"d" * 97, b"e": b"e" * 9_000, b"L" * 600: b"long key"}
ERASED = {b"x%d" % number: b"x" * 200 for number in range(5)}


@pytest.mark.real
@pytest.mark.parametrize("has_sums", [False, True])
def test_it_is_read_changed_and_swept(tmp_path, monkeypatch, has_sums):
    if has_sums:
        (tmp_path / "data.sums").write_bytes(lzma.decompress(PACKED_SUMS.read_bytes()))
        monkeypatch.delattr("quorate.node.storage.lmdbfile.check_structure")  # they are used, not computed again
    (tmp_path / "data.mdb").write_bytes(lzma.decompress(PACKED.read_bytes()))
    assert (state_format(tmp_path), inspect_lmdb(tmp_path)) == (3, None)
    with closing(LMDBBase(tmp_path, ThreadPoolExecutor(1))) as base:
        assert (base.meta, dict(base.scan(b"", None))) == (b"second", PAIRS)
        changes = {b"d": b"D" * 300, b"x1": b"new" * 100}
        asyncio.run(base.checkpoint(changes, b"third"))
        assert dict(base.scan(b"", None)) == PAIRS | changes
        assert base._file.latest.current.values.shape.row_count == 4


if __name__ == "__main__":
    with closing(LMDBBase(Path(sys.argv[1]), ThreadPoolExecutor(1), may_raise_format=lambda: True)) as base:
        base._sweep = AsyncMock()
        asyncio.run(base.checkpoint(PAIRS | ERASED, b"first"))
        asyncio.run(base.checkpoint({}, b"second", [Erasure(b"x", None)]))
    PACKED.write_bytes(lzma.compress(Path(sys.argv[1], "data.mdb").read_bytes()))
    PACKED_SUMS.write_bytes(lzma.compress(Path(sys.argv[1], "data.sums").read_bytes()))
