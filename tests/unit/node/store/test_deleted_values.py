"""A listing passes deleted keys without reading their values from the state file."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest import mock

import pytest

from quorate.node.storage import LMDBBase, lmdbrows

pytestmark = pytest.mark.real


def test_a_listing_reads_few_values_of_deleted_keys(driven, tmp_path):
    keys = [f"job:{number:04}" for number in range(3_000)]
    with ThreadPoolExecutor(1) as pool, closing(LMDBBase(tmp_path, pool, may_raise_format=lambda: True)) as base:
        driven.base = base
        driven.restart()
        driven.do("MSET " + " ".join(f"{key} {'v' * 200}" for key in keys))
        asyncio.run(driven.store.checkpoint())
        assert base.count() >= len(keys)
        driven.do("DEL " + " ".join(keys[:1_500] + keys[1_501:]))
        with mock.patch.object(lmdbrows, "read_pair", wraps=lmdbrows.read_pair) as read_pair:
            assert driven.ask("KEYS job:*") == [b"job:1500"]
        assert 0 < read_pair.call_count < 100
