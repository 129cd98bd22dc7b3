"""A compressed file is read or named, and no binary file is called text in another encoding."""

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

from quorate.base.runtime import read_text
from quorate.kernel import decode_text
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


@pytest.mark.parametrize("read", [read_text, read_snapshot, lambda path: list(_payloads(path))])
def test_every_reader_says_what_a_wrong_file_is(read, tmp_path):
    for name, data in KINDS.items():
        (path := tmp_path / "file").write_bytes(data)
        with pytest.raises(QuorateError, match=name):
            read(path)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "append-only"),
        (gzip.compress(KINDS["tar archive"]), "tar archive"),
        (random.Random(1).randbytes(999), "binary data"),
        (LINE + '{"key":"é'.encode()[:-1], "cut off"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_import_names_the_cause(data, cause, tmp_path):
    (path := tmp_path / "file").write_bytes(data)
    with pytest.raises(UsageError, match=cause):
        imported(path)


def test_a_password_may_begin_like_a_binary_file():
    assert decode_text(b"BZh9secret", "file") == "BZh9secret"
