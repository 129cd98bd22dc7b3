"""Writes the files of a base backup, and continues after an interruption.

A journal has a line for each block: its parts with their checksums, and the place after it. Nothing is synced for that.
The next attempt reads the files again, and fetches from the first block on whose parts are not on the disk. So a
power cut loses only what the disk had not yet got.
"""

import json
import os
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import IO

import msgspec

from quorate.base.system.operating_system import begin_writeback
from quorate.node.backups.allowance import Allowance
from quorate.node.backups.objects import naming_file
from quorate.node.backups.postgresql.blocks import read_blocks
from quorate.node.backups.postgresql.formats import BaseBackup
from quorate.node.backups.postgresql.tar_stream import Checksums, Kind, Part, Place, parts_of
from quorate.node.backups.repository import Repository
from quorate.postgresql.programs import Account


class _Line(msgspec.Struct, array_like=True):
    block_bytes: int
    # The kind, the name, the offset, the size, and the checksum of the file up to there.
    parts: list[tuple[Kind, str, int, int, int]]
    place: Place


def _blocks(repository: Repository, base: BaseBackup, allowance: Allowance, first: int = 0) -> Iterator[bytes]:
    allowance.begin_step()
    with closing(read_blocks(repository, base.blocks[first:])) as blocks:
        for block in blocks:
            allowance.take(len(block))
            yield block


def verify_base(repository: Repository, base: BaseBackup, allowance: Allowance) -> None:
    """Read a base backup without writing it. Raise Corrupt."""
    place, checksums, done_bytes = Place(), Checksums(), 0
    for block in _blocks(repository, base, allowance):
        for part in parts_of(block, place):
            checksums.add(part, checksums.checksum_with(part))
        done_bytes += len(block)
        repository.progress.tell("verifying PostgreSQL", done_bytes, base.size_bytes, "bytes")
    checksums.require_complete(place, has_manifest=bool(base.moment.name))


class Unpacking:
    """One attempt to write a base backup.

    Args:
        repository: It has the blocks.
        base: The backup.
        folder: For the files. It stays closed to the user of the server, who could otherwise redirect them.
        journal: A file; if it exists, it is of an earlier attempt with the same backup.
    """

    def __init__(self, repository: Repository, base: BaseBackup, folder: Path, journal: Path) -> None:
        self._repository, self._base, self._folder, self._journal = repository, base, folder, journal
        self._account = Account.needed()
        self._place, self._checksums = Place(), Checksums()
        self._block_count = self._done_bytes = 0

    def run(self, allowance: Allowance) -> None:
        """Write what is missing, and check all files. Raise Corrupt or OSError."""
        self._folder.mkdir(0o700, exist_ok=True)
        with self._journal.open("a+b") as journal:
            self._take_stock(journal)
            for block in _blocks(self._repository, self._base, allowance, self._block_count):
                parts = []
                for part in parts_of(block, self._place):
                    with naming_file(self._folder / part.name):
                        self._write(part)
                    self._checksums.add(part, checksum := self._checksums.checksum_with(part))
                    parts.append((part.kind, part.name, part.offset, len(part.data), checksum))
                # Only `json` can write a name that is not UTF-8.
                line = json.dumps((len(block), parts, msgspec.structs.astuple(self._place)))
                journal.write(f"{line}\n".encode())
                journal.flush()
                self._count(len(block), "reading PostgreSQL")
        self._checksums.require_complete(self._place, has_manifest=bool(self._base.moment.name))

    def _count(self, block_bytes: int, step: str) -> None:
        self._block_count += 1
        self._done_bytes += block_bytes
        self._repository.progress.tell(step, self._done_bytes, self._base.size_bytes, "bytes")

    def _take_stock(self, journal: IO[bytes]) -> None:
        """Advance past the blocks that are on the disk, and cut the journal there."""
        valid_bytes = journal.seek(0)
        with suppress(ValueError, msgspec.ValidationError, FileNotFoundError):
            for text in journal:
                line = msgspec.convert(json.loads(text), _Line)
                found = [(self._read(*entry[:4]), entry[4]) for entry in line.parts]
                if not text.endswith(b"\n") or not all(
                    part.kind is not Kind.FILE or self._checksums.checksum_with(part) == checksum
                    for part, checksum in found
                ):
                    break
                for part, checksum in found:
                    self._checksums.add(part, checksum)
                self._place, valid_bytes = line.place, valid_bytes + len(text)
                self._count(line.block_bytes, "checking what has arrived")
        journal.seek(valid_bytes)
        journal.truncate()

    def _read(self, kind: Kind, name: str, offset: int, size_bytes: int) -> Part:
        if kind is not Kind.FILE:
            (self._folder / name).stat()
            return Part(kind, name)
        with (self._folder / name).open("rb", buffering=0) as file:
            return Part(kind, name, offset, os.pread(file.fileno(), size_bytes, offset))

    def _write(self, part: Part) -> None:
        path = self._folder / part.name
        if part.kind is Kind.FOLDER:
            path.mkdir(0o700, exist_ok=True)
        elif part.kind is Kind.LINK:
            path.unlink(missing_ok=True)
            path.hardlink_to(self._folder / os.fsdecode(part.data))
        else:
            flags = os.O_WRONLY if part.offset else os.O_WRONLY | os.O_CREAT | os.O_TRUNC
            with open(os.open(path, flags, 0o600), "wb") as file:
                file.seek(part.offset)
                file.write(part.data)
                file.flush()
                begin_writeback(file.fileno(), part.offset, len(part.data))
        if self._account is not None and not part.offset and path != self._folder:
            os.chown(path, self._account.user_id, self._account.group_id)
