"""After any flipped bit in the files of a state, each operation gives the right answer or Corrupt."""

import asyncio
import faulthandler
import os
import random
import shutil
import signal
import traceback
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from quorate.kernel.errors import Corrupt, ForeignData
from quorate.node.storage import REMEDY, Erasure, LMDBBase, chunks_of, inspect_lmdb, read_stream, restore_chunks
from quorate.node.storage.lmdbpages import BRANCH, COMMIT_BYTES, NODE, OVERFLOW, PAGE, PageFile, offsets_of
from quorate.node.storage.lmdbwalks import read_tree
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Long keys give three levels with few rows.
KEYS = [b"%03d" % number + b"." * (500 if number % 50 == 0 else 300) for number in range(240)]
FLIP_COUNT = 30
HARMLESS, NOTICED, WRONG = 10, 11, 12


def opened(path, *, is_apart=True, is_final=False):
    return closing(LMDBBase(path, ThreadPoolExecutor(1), may_raise_format=lambda: is_apart, is_final=lambda: is_final))


def change(base, model, rng, count, *, erased=(b"", b"")):
    """Write a checkpoint; the model, which has the metadata under None, changes even if that fails."""
    sizes = [None] * 6 + [1, 8, 40, 200, 900] * 3 + [5_000]
    pairs = {key: (size := rng.choice(sizes)) and rng.randbytes(size) for key in rng.sample(KEYS, count)}
    model |= {key: None for key in KEYS if erased[0] <= key < erased[1]} | pairs | {None: rng.randbytes(8)}
    asyncio.run(base.checkpoint(pairs, model[None], [Erasure(*erased)]))


def places(path):
    """Return spans of bytes, by what they hold. Uniform flips would seldom hit the small and important ones."""
    with closing(PageFile(path)) as file:
        size = file.page_bytes
        found = {
            "anywhere": [(0, (path / "data.mdb").stat().st_size)],
            "commit": [(0, COMMIT_BYTES), (size, COMMIT_BYTES)],
            "number of a commit, or its root": [(start + at, 1) for start in (0, size) for at in (80, 128, 144)],
        }

        def note(number):
            page, start = file.unverified(number), number * size
            kind = PAGE.unpack_from(page)[1]
            found.setdefault((name, kind, "header"), []).append((start, PAGE.size))
            for place, at in enumerate(() if kind == OVERFLOW else offsets_of(page)):
                row_bytes, flags, key_bytes = NODE.unpack_from(page, at)
                row = (at, 1) if kind == BRANCH else (at + 8 + key_bytes, 8 if flags == 1 else row_bytes)
                for what, span in enumerate([(PAGE.size + 2 * place, 2), (at, 8), (at + 8, 8), row]):
                    found.setdefault((name, kind, what), []).append((start + span[0], span[1]))
            return page

        for name, tree in file.trees(max(file.commits(), key=lambda commit: commit.number)).items():
            read_tree(name, tree.shape, note)
        assert tree.file.trees(file.commits()[0])[b"a"].shape.depth == 3
        return [("data.mdb", spans) for spans in found.values()]


def flip(file, offset, bit):
    with file.open("r+b", buffering=0) as target:
        os.pwrite(target.fileno(), bytes([os.pread(target.fileno(), 1, offset)[0] ^ 1 << bit]), offset)


class Trial:
    """One flipped bit, and everything that a node does with the file afterwards."""

    def __init__(self, path, model, rng):
        self.path, self.rng, self.model = path, rng, dict(model)
        self.models = {model[None]: model}
        self.is_noticed = False

    @contextmanager
    def may_notice(self):
        try:
            yield
        except Corrupt as cause:
            self.is_noticed = True
            if str(self.path / "data.mdb") not in str(cause) or REMEDY not in str(cause):
                raise AssertionError("the error lacks the file or the remedy") from cause

    def read(self, base):
        model = self.models[base.meta]
        pairs = [(key, model[key]) for key in KEYS if model.get(key)]
        assert base.count() == len(pairs)
        for key in KEYS:
            with self.may_notice():
                assert base.get(key) == model.get(key)
        for start, end in [(b"", b"z"), *(sorted(self.rng.sample(KEYS, 2)) for _ in range(2))]:
            for step in (1, -1):
                expected = [pair for pair in pairs if start <= pair[0] < end][::step]
                with self.may_notice():  # also the pairs before an error must be right
                    assert all(a == b for a, b in zip(base.scan(start, end, reverse=step < 0), expected, strict=True))
            keys = [key for key, _ in pairs if start <= key < end]
            with self.may_notice():
                assert all(a == b for a, b in zip(base.scan_keys(start, end), keys, strict=True))
        with self.may_notice(), closing(base.snapshot()) as view:
            assert read_stream("view", view.chunks(1 << 20)) == (base.meta, pairs)

    def write(self, base):
        start, kind = self.rng.randrange(240), self.rng.randrange(8)
        if kind == 0:
            base._shrink()
        elif kind == 1:
            pairs = [(key, self.model[key]) for key in KEYS if self.model.get(key)]
            asyncio.run(restore_chunks(base, chunks_of(base.meta, pairs, 1 << 20)))
        else:
            erased = (b"%03d" % start, b"%03d" % (start + 40 * (kind == 2)))
            try:
                change(base, self.model, self.rng, self.rng.choice([1, 5, 60]), erased=erased)
            finally:
                self.models[self.model[None]] = dict(self.model)
            self.models = {self.model[None]: dict(self.model)}

    def run(self, harm, *, is_running, is_apart):
        if not is_running:
            harm()
        problem = inspect_lmdb(self.path)
        with self.may_notice(), opened(self.path, is_apart=is_apart) as base:
            if is_running:
                self.read(base)
                harm()
                problem = inspect_lmdb(self.path)
            self.read(base)
            assert problem or is_running or not self.is_noticed, "the doctor finds whatever a read finds"
            with self.may_notice():
                for _ in range(3):
                    self.write(base)
            self.read(base)
        with self.may_notice(), opened(self.path) as base:
            self.read(base)
        assert problem is None or str(self.path / "data.mdb") in problem


def forked(trial, harm, **options):
    """Return the outcome of a trial in another process, or the negative signal with which LMDB ended it."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if child:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    outcome = WRONG
    try:
        faulthandler.disable()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(120)
        trial.run(harm, **options)
        outcome = NOTICED if trial.is_noticed else HARMLESS
    except ForeignData:  # without checksums, a flipped number of the format looks like a newer one
        outcome = WRONG if (trial.path / "data.sums").exists() else NOTICED
    except BaseException:
        os.write(2, traceback.format_exc().encode())
    finally:
        os._exit(outcome)


@pytest.mark.parametrize("seed", search(range(40), quick_count=1))
@pytest.mark.parametrize("when", ["stopped", "running", "before the upgrade"])
def test_no_answer_is_wrong(tmp_path, when, seed):
    rng, model, sound, path = random.Random(f"{when} {seed}"), {}, tmp_path / "sound", tmp_path / "damaged"
    is_apart = seed % 4 < 3
    with opened(sound, is_apart=is_apart, is_final=seed % 3 < 2) as base:
        # Free pages keep older versions of all keys, to which a damaged reference may lead.
        for count in [240, 240, 100, *[10] * rng.randrange(1, 5)]:
            change(base, model, rng, count)
    targets = places(sound)
    if when == "before the upgrade":
        (sound / "data.sums").unlink()
    else:
        targets.append(("data.sums", [(0, 176), (4096, (sound / "data.mdb").stat().st_size // 512)]))

    def outcome_of(harm):
        shutil.rmtree(path, ignore_errors=True)
        shutil.copytree(sound, path)
        trial = Trial(path, model, random.Random(rng.random()))
        return forked(trial, harm, is_running=when == "running", is_apart=is_apart)

    assert outcome_of(lambda: None) == HARMLESS
    outcomes = Counter()
    for name, spans in rng.sample(targets * 2, FLIP_COUNT):
        start, size = rng.choice(spans)
        place = (path / name, start + rng.randrange(size), rng.randrange(8))
        outcome = outcome_of(lambda place=place: flip(*place))
        outcomes[outcome] += 1
        if -outcome in {signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT}:
            assert str(path / "data.mdb") in inspect_lmdb(path), place
        else:
            assert outcome in {HARMLESS, NOTICED}, place
    print(f"outcomes: {dict(outcomes)}")
    assert outcomes[NOTICED] > FLIP_COUNT // 2
