"""State files are read ahead only while they fit into memory."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from quorate.node.storage import LMDBBase, readahead

pytestmark = pytest.mark.real
PAIRS = {b"%06d" % number: b"x" * 1_000 for number in range(3_000)}


def opened(path):
    return closing(LMDBBase(path, ThreadPoolExecutor(1)))


def reads_ahead(base):
    return base._file.environment.flags()["readahead"]


def write(base, pairs):
    asyncio.run(base.checkpoint(pairs, b"meta"))


@pytest.fixture
def little_memory(monkeypatch):
    """Give room for one file with `PAIRS`, but not for two."""
    monkeypatch.setattr(readahead, "_file_bytes", {})
    monkeypatch.setattr(readahead, "memory_bytes", lambda: 12 << 20)


@pytest.mark.usefixtures("little_memory")
def test_it_ends_when_the_files_together_outgrow_the_memory_but_not_during_a_scan(tmp_path):
    with opened(tmp_path / "a") as first, opened(tmp_path / "b") as second:
        write(first, PAIRS)
        write(first, {})
        assert reads_ahead(first)
        scan = first.scan(b"", None)
        head = next(scan)
        write(second, PAIRS)
        write(second, {})
        write(first, {b"new": b"1"})
        assert (reads_ahead(first), reads_ahead(second)) == (True, False)
        assert dict([head, *scan]) == PAIRS
        write(first, {})
        assert not reads_ahead(first)
        assert dict(first.scan(b"", None)) == PAIRS | {b"new": b"1"}
    with opened(tmp_path / "b") as second, opened(tmp_path / "a") as first:
        assert (reads_ahead(second), reads_ahead(first)) == (True, False)


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/", {"memory.max": "1000\n"}, 1000),
        ("0::/a/b", {"a/b/memory.max": "max\n", "a/memory.max": "2000\n"}, 2000),
        ("5:cpu:/\n4:memory:/not/mounted\n0::/", {"memory/memory.limit_in_bytes": "3000\n"}, 3000),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712\n"}, None),
        ("nonsense", {}, None),
    ],
)
def test_the_lowest_limit_of_a_control_group_counts(tmp_path, groups, files, expected):
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{one}": files[one] for one in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert readahead.memory_bytes(tmp_path) == (expected or readahead.memory_bytes(tmp_path / "without groups"))
