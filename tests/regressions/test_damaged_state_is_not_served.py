"""Bytes that change in a state file are found by every read and by the doctor; they were returned as values before."""

import asyncio
import io
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from rich.console import Console

from quorate.base.runtime import lock_directory
from quorate.kernel import NodeId
from quorate.kernel.errors import Corrupt
from quorate.node.process.maintenance import examine
from quorate.node.storage import LMDBBase

pytestmark = [pytest.mark.real]

PAGE_BYTES = 4096
LEAF = 0x02


def state_of_a_stopped_node(directory: Path) -> Path:
    lock_directory(directory, node=NodeId(1), cluster="c").close()
    path = directory / "state" / "group-1"
    base = LMDBBase(path, ThreadPoolExecutor(1))
    asyncio.run(base.checkpoint({b"key-%04d" % number: b"value-%04d" % number for number in range(1_000)}, b"meta"))
    base.close()
    return path / "data.mdb"


def change(file: Path, old: bytes, new: bytes) -> None:
    data = file.read_bytes()
    assert old in data
    file.write_bytes(data.replace(old, new))


@pytest.mark.parametrize(("old", "new"), [(b"value-0500", b"value-0600"), (b"key-0500", b"key-05!0")])
@pytest.mark.parametrize(
    "read",
    [
        lambda base: base.get(b"key-0500") or base.get(b"key-05!0"),
        lambda base: list(base.scan(b"key-0499", b"key-0502")),
        lambda base: list(base.scan(b"", None, reverse=True)),
        lambda base: list(base.snapshot().chunks(1_000)),
    ],
    ids=["get", "scan", "reverse scan", "snapshot"],
)
def test_reading_a_changed_value_or_key_raises_and_names_the_file(
    tmp_path: Path, read: Callable[[LMDBBase], object], old: bytes, new: bytes
) -> None:
    file = state_of_a_stopped_node(tmp_path)
    change(file, old, new)
    base = LMDBBase(file.parent, ThreadPoolExecutor(1))
    assert base.get(b"key-0099") == b"value-0099"
    with pytest.raises(Corrupt, match=r"data\.mdb: page \d+ is damaged .*Start the node"):
        read(base)
    base.close()


def examined(directory: Path) -> tuple[bool, str]:
    text = io.StringIO()
    return examine(directory, Console(file=text, width=1_000)), text.getvalue()


@pytest.mark.slow
def test_the_doctor_finds_changed_values(tmp_path: Path) -> None:
    file = state_of_a_stopped_node(tmp_path)
    change(file, b"value-05", b"value-15")
    is_sound, text = examined(tmp_path)
    assert not is_sound
    assert "100 of 1,000 values are damaged" in text


@pytest.mark.slow
def test_the_doctor_survives_pages_that_make_lmdb_abort(tmp_path: Path) -> None:
    file = state_of_a_stopped_node(tmp_path)
    data = bytearray(file.read_bytes())
    leaves = [start for start in range(2 * PAGE_BYTES, len(data), PAGE_BYTES) if data[start + 10] == LEAF]
    data[leaves[2] : leaves[2] + PAGE_BYTES] = bytes(PAGE_BYTES)
    file.write_bytes(data)
    is_sound, text = examined(tmp_path)
    assert not is_sound
    assert f"{file}: page {leaves[2] // PAGE_BYTES}" in text
