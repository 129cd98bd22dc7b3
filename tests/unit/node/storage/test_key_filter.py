"""The filter of a state file saves the lookups of new keys, and never hides a stored one."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from quorate.kernel.errors import Corrupt
from quorate.node.storage import Erasure, FilterBudget, LMDBBase, chunks_of, lmdbfilter, restore_chunks
from quorate.node.storage.lmdbpages import PageFile, PageTree

pytestmark = [pytest.mark.real, pytest.mark.slow]


def opened(path, **options):
    return closing(LMDBBase(path, ThreadPoolExecutor(1), **options))


def load(base, rng, count):
    """Store new keys as a node does, which looks each one up first."""
    keys = [rng.randbytes(8) for _ in range(count)]
    assert not any(map(base.get, keys))
    asyncio.run(base.checkpoint(dict.fromkeys(keys, b"v"), b""))
    return keys


def counted(monkeypatch, kind, name):
    calls, real = [], getattr(kind, name)
    monkeypatch.setattr(kind, name, lambda *args: calls.append(args) or real(*args))
    return calls


def test_few_new_keys_are_searched_while_the_file_grows_and_after_a_restart(tmp_path, monkeypatch):
    rng, searches = random.Random(1), counted(monkeypatch, PageTree, "get")
    for _run in range(2):
        with opened(tmp_path) as base:
            for _ in range(4):
                load(base, rng, 2_000)
            searches.clear()
            for _ in range(10):
                load(base, rng, 2_000)
            assert len(searches) < 20_000 / 10


def test_changes_of_stored_keys_cause_no_scan(tmp_path, monkeypatch):
    with opened(tmp_path) as base:
        keys = load(base, random.Random(1), 5_000)
    scans = counted(monkeypatch, PageTree, "keys_by_leaf")
    with opened(tmp_path) as base:
        assert all(map(base.get, keys))
        asyncio.run(base.checkpoint(dict.fromkeys(keys, b"w"), b""))
        assert (scans, base.filter_bytes) == ([], 0)


def failing(pairs):
    yield from pairs
    raise ZeroDivisionError


def hidden_keys(path, seed):
    """Change a file in all ways, in steps that leave scans unfinished. Return the keys that it has denied."""
    rng, model, hidden, filtered_count = random.Random(seed), {}, [], 0

    def new_pairs(count):
        return {rng.randbytes(4) + b"." * rng.choice([0, 100, 600]): b"v" for _ in range(count)}

    for _run in range(3):
        with opened(path) as base:
            for step in range(25):
                changes = new_pairs(rng.choice([1, 5, 20, 100]))
                changes |= dict.fromkeys(rng.sample(sorted(model), min(3, len(model))))
                hidden += [key for key in [*model, *new_pairs(40)] if base.get(key) != model.get(key)]
                filtered_count += base._filter.lacks(b"\1absent")
                if step == 17:
                    model = new_pairs(300)
                    asyncio.run(restore_chunks(base, chunks_of(b"", iter(sorted(model.items())), 1 << 20)))
                elif step % 7 == 3:
                    with pytest.raises(ZeroDivisionError):
                        asyncio.run(base.checkpoint(failing(new_pairs(1_100).items()), b""))
                else:
                    first = rng.randrange(255)
                    asyncio.run(base.checkpoint(changes, b"", [Erasure(bytes([first]), bytes([first + 1]))]))
                    kept = {key: value for key, value in model.items() if key[0] != first}
                    model = {key: value for key, value in (kept | changes).items() if value}
    assert filtered_count > 20
    return hidden


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 30))])
def test_no_stored_key_is_hidden(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(lmdbfilter, "_VAIN_COUNT_MIN", 10)

    assert hidden_keys(tmp_path, seed) == []


def test_a_filter_that_outlives_a_restore_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr(lmdbfilter, "_VAIN_COUNT_MIN", 10)
    monkeypatch.setattr(lmdbfilter.KeyFilter, "clear", lambda _filter: None)

    assert hidden_keys(tmp_path, 1)


def test_a_scan_that_meets_damage_hides_no_key(tmp_path):
    with opened(tmp_path) as base:
        keys = load(base, random.Random(1), 5_000)
    with opened(tmp_path) as base, closing(PageFile(tmp_path)) as pages, (tmp_path / "data.mdb").open("r+b", 0) as file:
        assert not any(base.get(b"\xff" * 9 + b"%d" % number) for number in range(2_000))
        [number] = [number for number in range(2, 200) if min(keys) in pages.unverified(number)]
        file.seek(number * pages.page_bytes + pages.unverified(number).index(min(keys)))
        file.write(b"?")

        with pytest.raises(Corrupt):
            asyncio.run(base.checkpoint({b"\xff" * 9: b"v"}, b""))
        with pytest.raises(Corrupt):
            base.get(min(keys))


def test_the_filters_of_a_node_share_their_memory(tmp_path):
    options, rng = {"filters": FilterBudget(40_000)}, random.Random(1)
    with opened(tmp_path / "a", **options) as first, opened(tmp_path / "b", **options) as second:
        for _ in range(10):
            for base in (first, second):
                load(base, rng, 2_000)
                assert first.filter_bytes + second.filter_bytes <= 40_000
        assert first.filter_bytes
        assert second.filter_bytes
