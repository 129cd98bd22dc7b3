"""Takes the blocks of a base backup apart, and compares its files with PostgreSQL's manifest on the way.

`tarfile` and `tar` cannot continue in the middle of a file, which a restore needs after an interruption. `split_tar`
never cuts a header, so the state between two blocks is small.
"""

import re
import struct
import tarfile
from collections.abc import Iterator
from enum import IntEnum
from pathlib import PurePosixPath
from typing import Final, NamedTuple

import google_crc32c
import msgspec

from quorate.kernel.errors import Corrupt

MANIFEST: Final = "backup_manifest"
_END: Final = bytes(tarfile.BLOCKSIZE)
_PREFIXES: Final = (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK, tarfile.XHDTYPE, tarfile.XGLTYPE)


class Kind(IntEnum):
    """Of a member."""

    FILE = 0
    FOLDER = 1
    # A further name of an earlier file. Its data is the name of that file.
    LINK = 2


class Part(NamedTuple):
    """A member, or the part of a file that one block has."""

    kind: Kind
    name: str
    offset: int = 0
    data: bytes = b""


class Place(msgspec.Struct, array_like=True):
    """Where a reader is between two blocks."""

    # The present file, its size, and how much of it and of its padding has been read.
    name: str = ""
    size_bytes: int = 0
    offset: int = 0
    # Long names for the next member.
    next_name: str = ""
    next_link: str = ""


def parts_of(block: bytes, place: Place) -> Iterator[Part]:
    """Yield the parts of the next block, and advance the place. Raise Corrupt."""
    position = 0
    while position < len(block):
        if left_bytes := min(_padded(place.size_bytes) - place.offset, len(block) - position):
            data = block[position : position + min(left_bytes, place.size_bytes - place.offset)]
            yield Part(Kind.FILE, place.name, place.offset, data)
            place.offset += left_bytes
            position += left_bytes
            continue
        header = block[position : (position := position + tarfile.BLOCKSIZE)]
        if _END.startswith(header):
            continue
        try:
            member = tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
        except tarfile.HeaderError as cause:
            raise Corrupt(f"the base backup is not a tar file after {place.name}: {cause}") from cause
        if member.type in _PREFIXES:
            _note_long_names(member, block[position : position + member.size], place)
            position += _padded(member.size)
        else:
            yield from _begin(member, place)


def _padded(size_bytes: int) -> int:
    return size_bytes + -size_bytes % tarfile.BLOCKSIZE


def _note_long_names(member: tarfile.TarInfo, content: bytes, place: Place) -> None:
    text = content.decode(errors="surrogateescape").rstrip("\0")
    if member.type == tarfile.GNUTYPE_LONGNAME:
        place.next_name = text
    elif member.type == tarfile.GNUTYPE_LONGLINK:
        place.next_link = text
    elif member.type == tarfile.XHDTYPE:
        found = dict(re.findall(r"(?m)^\d+ (path|linkpath)=(.*)$", text))
        place.next_name, place.next_link = found.get("path", ""), found.get("linkpath", "")


def _begin(member: tarfile.TarInfo, place: Place) -> Iterator[Part]:
    name, link = _inside(place.next_name or member.name), place.next_link or member.linkname
    place.name, place.next_name, place.next_link = name, "", ""
    place.size_bytes = place.offset = 0
    if member.isdir():
        yield Part(Kind.FOLDER, name)
    elif member.islnk():
        yield Part(Kind.LINK, name, data=_inside(link).encode(errors="surrogateescape"))
    elif member.issym() or member.issparse():
        raise Corrupt(f"the base backup has the symbolic link or sparse file {name}, which no node creates")
    elif member.isfile():
        place.size_bytes = member.size
        if not member.size:
            yield Part(Kind.FILE, name)


def _inside(name: str) -> str:
    if (path := PurePosixPath(name)).is_absolute() or ".." in path.parts:
        raise Corrupt(f"the base backup has a file outside of its data directory: {name}")
    return str(path)


class _Listed(msgspec.Struct, rename={"path": "Path", "size": "Size", "checksum": "Checksum"}, gc=False):
    size: int
    # A name that is not UTF-8 has another key, and is not compared.
    path: str = ""
    checksum: str = ""


class _Manifest(msgspec.Struct, rename="pascal"):
    files: list[_Listed]


class Checksums:
    """The size and the CRC-32C of each file so far. Source: "Backup Manifest Format" in PostgreSQL's manual."""

    def __init__(self) -> None:
        self._files: dict[str, tuple[int, int]] = {}
        self._manifest = bytearray()

    def checksum_with(self, part: Part) -> int:
        """Return the checksum of a file up to the end of its next part."""
        return int(google_crc32c.extend(self._files[part.name][1] if part.offset else 0, part.data))

    def add(self, part: Part, checksum: int) -> None:
        """Take the next part, with the result of `checksum_with`."""
        self._files[part.name] = part.offset + len(part.data), checksum
        if part.name == MANIFEST:
            self._manifest[part.offset :] = part.data

    def require_complete(self, place: Place, *, has_manifest: bool) -> None:
        """Raise Corrupt unless the files are those that PostgreSQL has sent. That of a stopped node has no manifest."""
        if place.offset < place.size_bytes:
            raise Corrupt(f"the base backup ends in the middle of {place.name}")
        if not has_manifest:
            return
        try:
            files = msgspec.json.decode(self._manifest, type=_Manifest).files
        except msgspec.DecodeError as cause:
            raise Corrupt(f"the manifest of the base backup is missing or damaged: {cause}") from cause
        for listed in files:
            size_bytes, checksum = self._files.get(listed.path, (-1, 0))
            if listed.path and (size_bytes, struct.pack("=I", checksum).hex()) != (listed.size, listed.checksum):
                finding = "lacks" if size_bytes < 0 else "has another content in"
                raise Corrupt(f"the base backup {finding} {listed.path}, according to its manifest")
