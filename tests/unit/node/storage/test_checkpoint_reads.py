"""What a checkpoint reads to verify the pages that it changes."""

import asyncio
import random
from collections import Counter

import pytest

from quorate.node.storage.lmdbpages import LEAF, PAGE, PageFile, keys_of
from tests.unit.node.storage.test_flipped_bits import opened

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_leaf_is_not_verified_again_for_each_slice_of_scattered_keys(tmp_path, monkeypatch):
    def counted(file, number, read=PageFile.read):
        page = read(file, number)
        if PAGE.unpack_from(page)[1] == LEAF and b"key-" in keys_of(page)[0]:
            counts[number] += 1
        return page

    counts = Counter()
    keys = [b"key-%05d" % number for number in random.Random(1).sample(range(10_000), 10_000)]
    with opened(tmp_path) as base:
        asyncio.run(base.checkpoint(dict.fromkeys(keys, b"old"), b"1"))
        monkeypatch.setattr(PageFile, "read", counted)
        asyncio.run(base.checkpoint(dict.fromkeys(keys, b"new"), b"2"))
    assert set(counts.values()) == {2}, "once before the change, and once when the commit is sealed"
