"""State file format 3: long values are apart from their keys, and none is lost or leaks."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from quorate.kernel import marks
from quorate.kernel.errors import Corrupt, DiskFull
from quorate.node.storage import Erasure, LMDBBase, inspect_lmdb, lmdbbase, lmdbrows, restore_chunks, state_format
from quorate.node.storage.first_release import read_only

pytestmark = pytest.mark.real


def opened(path, *, may_raise=True):
    return closing(LMDBBase(path, ThreadPoolExecutor(1), may_raise_format=lambda: may_raise))


def value_counts(base):
    return sorted(base._file.latest.tables(name).values.shape.row_count for name in (b"a", b"b"))


def require_equal(base, model):
    assert list(base.scan(b"", None)) == sorted(model.items())
    assert list(base.scan(b"", None, reverse=True)) == sorted(model.items(), reverse=True)
    assert list(base.scan_keys(b"", None)) == sorted(model)
    assert {key: base.get(key) for key in model} == model
    assert base.count() == len(model)


def long_count(model):
    return sum(len(key) > 480 or len(value) > lmdbrows.INLINE_BYTES_MAX for key, value in model.items())


def full_disk(_writer):
    raise DiskFull("no space")


@pytest.mark.parametrize("seed", range(4))
def test_random_checkpoints_erasures_and_restores_agree_with_a_dict(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(lmdbbase, "SLICE_COUNT", 7)
    monkeypatch.setattr(lmdbrows, "SWEEP_COUNT", 5)
    monkeypatch.setattr(lmdbrows, "_LOW_BIT_COUNT", 3)
    rng, model = random.Random(seed), {}
    keys = [bytes([rng.randrange(4)]) + b"L" * rng.choice([0, 0, 0, 500]) + rng.randbytes(2) for _ in range(150)]

    async def step(base):
        erasures = []
        if rng.random() < 0.4:
            first = rng.randrange(4)
            erasures.append(Erasure(bytes([first]), bytes([first + rng.randint(1, 3)])))
            for key in [key for key in model if erasures[0].start <= key < erasures[0].end]:
                del model[key]
        sizes = [None, None, 0, 8, 96, 97, 300, 9_000]
        pairs = [(key, (size := rng.choice(sizes)) and rng.randbytes(size)) for key in rng.choices(keys, k=80)]
        pairs = [(key, b"" if value == 0 else value) for key, value in pairs]
        model.update(pairs)
        for key in [key for key, value in model.items() if value is None]:
            del model[key]
        with monkeypatch.context() as patch:
            if is_full := rng.random() < 0.4:
                patch.setattr(lmdbrows.Writer, "sweep", full_disk)
            await base.checkpoint(pairs, b"meta", erasures)
        if rng.random() < 0.15:
            with closing(base.snapshot()) as snapshot:
                chunks = list(snapshot.chunks(5_000))
            await restore_chunks(base, chunks)
        require_equal(base, model)
        assert is_full or value_counts(base) == [0, long_count(model)]

    for _ in range(8):
        with opened(tmp_path) as base:
            for _ in range(4):
                asyncio.run(step(base))
        assert inspect_lmdb(tmp_path) is None


def test_a_file_keeps_format_2_until_it_may_change_and_converts_what_is_written(tmp_path):
    model = {b"a": b"1" * 200, b"b": b"2" * 200, b"c": b"3" * 200}
    with opened(tmp_path, may_raise=False) as base:
        asyncio.run(base.checkpoint(model, b"meta"))
        base._file.recycle()
    assert state_format(tmp_path) == 2
    with read_only(tmp_path) as (environment, transaction):
        assert transaction.get(b"\1a", db=environment.open_db(b"a", txn=transaction))[:-4] == model[b"a"]

    for key, may_raise, count in ((b"a", True, 1), (b"b", False, 2)):
        model[key] = b"new" * 100
        with opened(tmp_path, may_raise=may_raise) as base:
            asyncio.run(base.checkpoint({key: model[key]}, b"meta"))
            base._file.recycle()
            require_equal(base, model)
            assert value_counts(base) == [0, count]
        assert state_format(tmp_path) == 3


def test_a_view_keeps_the_values_that_are_replaced_and_swept(tmp_path):
    model = {b"%03d" % number: b"%d" % number * 100 for number in range(300)}
    with opened(tmp_path) as base:
        asyncio.run(base.checkpoint(model, b"meta"))
        scan = base.scan(b"", None)
        first = next(scan)
        with marks.expect("lmdb: orphans were swept"):
            asyncio.run(base.checkpoint({b"001": b"x" * 200}, b"meta", [Erasure(b"1", None)]))
        asyncio.run(base.checkpoint({b"new": b"y" * 200}, b"meta"))
        assert dict([first, *scan]) == model


def test_an_erasure_passes_the_value_to_its_dependent(tmp_path):
    with opened(tmp_path) as base:
        asyncio.run(base.checkpoint({b"a": b"x" + b"." * 200, b"x": b"1" * 200, b"y": b"2" * 200}, b"meta"))
        asyncio.run(base.checkpoint({}, b"meta", [Erasure(b"a", b"b", dependent=lambda _key, value: value[:1])]))
        require_equal(base, {b"y": b"2" * 200})
        assert value_counts(base) == [0, 1]


@pytest.mark.parametrize("damage", ["address", "swapped", "missing", "value"])
def test_damage_is_never_served(tmp_path, damage):
    def harm(transaction):
        keys, values = base._file.tables[b"a"]
        row, other = (transaction.get(key, db=keys) for key in (b"\1a", b"\1b"))
        if damage == "address":
            transaction.put(b"\1a", other[:8] + row[8:], db=keys)
        elif damage == "missing":
            transaction.delete(row[:8], db=values)
        else:
            transaction.put(row[:8], transaction.get(other[:8], db=values) if damage == "swapped" else b"?", db=values)

    with opened(tmp_path) as base:
        asyncio.run(base.checkpoint({b"a": b"1" * 200, b"b": b"2" * 200}, b"meta"))
        base._file.write(harm)
        base._file.renew()
        with pytest.raises(Corrupt, match="is damaged"):
            base.get(b"a")
        with pytest.raises(Corrupt, match="is damaged"):
            list(base.scan(b"", None))
    assert "is damaged" in inspect_lmdb(tmp_path)
    with opened(tmp_path) as base:
        asyncio.run(base.checkpoint({b"a": b"3" * 200}, b"meta"))
        require_equal(base, {b"a": b"3" * 200, b"b": b"2" * 200})
