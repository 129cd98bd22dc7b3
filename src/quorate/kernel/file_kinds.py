"""Recognises files by their first bytes, so that the error about a wrong file says what it is."""

from typing import Final

_COMPRESSIONS: Final = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x04\x22\x4d\x18": "lz4",
    b"7z\xbc\xaf": "7-Zip",
    b"Rar!\x1a": "RAR",
}
# Offset, bytes there, description.
_OTHERS: Final = (
    (0, b"quorate encrypted ", "encrypted; decrypt it with `quorate backup decrypt`"),
    (0, b"PK\3\4", "compressed with zip; unpack it first, or if it is an Office document, save it as text"),
    (257, b"ustar", "a tar archive; unpack it first"),
    (0, b"SQLite format 3\0", "an SQLite database, which `quorate sql --import` reads"),
    (0, b"REDIS0", "an RDB file, which `quorate import` reads"),
    (0, b"VALKEY0", "an RDB file, which `quorate import` reads"),
    (16, b"\xed\xda\x0c\xed", "a snapshot of etcd; restore it there, and import from etcd://host:port"),
    (0, b"QRCH", "a snapshot of Quorate, which `quorate cluster snapshot restore` reads"),
    (0, b"quorate backup ", "the export of a keyspace, which `quorate backup import` reads"),
    (0, b"PGDMP", "an archive of pg_dump"),
    (0, b"PAR1", "a Parquet file"),
    (0, b"%PDF-", "a PDF document"),
    (0, b"\xd0\xcf\x11\xe0", "an Office document; save it as text"),
)


def describe_binary(start: bytes) -> str | None:
    """Complete "the file is …", given its first 512 bytes. Ask only about a refused file: text may begin alike."""
    for magic, name in _COMPRESSIONS.items():
        if start.startswith(magic):
            return f"compressed with {name}; unpack it first"
    return next((words for offset, magic, words in _OTHERS if start.startswith(magic, offset)), None)
