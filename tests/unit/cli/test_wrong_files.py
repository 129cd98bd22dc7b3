"""An import reads a compressed file, and a wrong file is refused with its name."""

import bz2
import gzip
import io
import lzma
import os
import random
import tarfile
import zipfile
from pathlib import Path

import pytest

from quorate.kernel.errors import QuorateError, UsageError
from quorate.node.backups.node_files import read_snapshot
from quorate.node.backups.range_backup import _payloads
from quorate.node.transfer.importer import open_file
from quorate.node.transfer.unpacking import open_unpacked

LINE = b'{"db":0,"key":"greeting","type":"string","value":"hello"}\n'
PACKERS = {"gzip": gzip.compress, "bzip2": bz2.compress, "xz": lzma.compress}


def zipped():
    with zipfile.ZipFile(data := io.BytesIO(), "w") as archive:
        archive.writestr("keys", LINE)
    return data.getvalue()


KINDS = {name: pack(LINE) for name, pack in PACKERS.items()} | {
    "with zip": zipped(),
    "tar archive": tarfile.TarInfo("keys").tobuf(),
    "SQLite": b"SQLite format 3\0" + bytes(99),
    "etcd": bytes(16) + b"\xed\xda\x0c\xed",
}


def imported(path):
    with open_unpacked(path) as file:
        return [piece.name.key for piece in open_file(file, "file", {}).pieces()]


@pytest.mark.parametrize("name", PACKERS)
def test_import_reads_a_compressed_file_or_pipe_unless_it_is_cut_off(name, tmp_path):
    (path := tmp_path / "backup").write_bytes(KINDS[name])
    assert imported(path) == [b"greeting"]
    reader, writer = os.pipe()
    os.write(writer, KINDS[name])
    os.close(writer)
    assert imported(Path(f"/dev/fd/{reader}")) == [b"greeting"]
    os.close(reader)
    path.write_bytes(KINDS[name][:-3])
    with pytest.raises(UsageError, match=f"{name}, but cannot be unpacked"):
        imported(path)


@pytest.mark.parametrize("read", [read_snapshot, lambda path: list(_payloads(path))])
def test_a_wrong_file_is_refused_with_its_name_and_a_remedy(read, tmp_path):
    for data in KINDS.values():
        (path := tmp_path / "file").write_bytes(data)
        with pytest.raises(QuorateError, match=r"file is not .*packed or encrypted"):
            read(path)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "append-only"),
        (gzip.compress(KINDS["tar archive"]), "line 1"),
        (random.Random(1).randbytes(999), "not UTF-8"),
        (LINE + '{"key":"é'.encode()[:-1], "line 2: the file is not UTF-8"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_import_names_the_cause(data, cause, tmp_path):
    (path := tmp_path / "file").write_bytes(data)
    with pytest.raises(UsageError, match=cause):
        imported(path)
