"""Reads the state files of the first release. They have the layout of `lmdbbase`, without checksums."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

import lmdb

from quorate.kernel.errors import Corrupt, DiskError, ForeignData
from quorate.node.storage.base import REMEDY
from quorate.node.storage.lmdbfile import DAMAGE
from quorate.node.storage.lmdbpages import MAIN, PageFile
from quorate.node.storage.lmdbstate import format_of, is_unwritten
from quorate.node.storage.lmdbsums import PageSums
from quorate.node.storage.lmdbwalks import StructureCheck, check_structure

FIRST_STATE_FORMAT: Final = 1
_SHORT_KEY_BYTES_MAX: Final = 481


@contextmanager
def read_only(path: Path) -> Iterator[tuple[lmdb.Environment, "lmdb.Transaction[bytes]"]]:
    """Open a state file of any format, without a lock and without changing it.

    Raises:
        Corrupt: it is damaged.
        ForeignData, DiskError: it cannot be read here, but may be sound.
    """
    file = path / "data.mdb"
    try:
        with (
            lmdb.open(str(path), readonly=True, lock=False, create=False, max_dbs=4, map_size=1 << 20) as environment,
            environment.begin() as transaction,
        ):
            yield environment, transaction
    except DAMAGE as cause:
        raise Corrupt(f"{file}: {cause}. {REMEDY}") from cause
    except lmdb.VersionMismatchError as cause:
        raise ForeignData(f"{file}: was written by another version of LMDB: {cause}") from cause
    except lmdb.Error as cause:
        raise DiskError(f"{file}: cannot be read: {cause}") from cause


def state_format(path: Path) -> int:
    """Return the format of the state file in a directory; 0 if it has none yet. Raise like `read_only`."""
    try:
        if is_unwritten(path):
            return 0
        with closing(PageFile(path)) as file, file.distrusted():
            sums = PageSums(file)
            commit = sums.last.commit if sums.load() else max(file.commits(), key=lambda one: one.number)
            if file.sums is None:
                StructureCheck(file, commit).check_tree(MAIN, commit.main)
            return format_of(file.trees(commit))
    except OSError as cause:
        raise DiskError(f"{path / 'data.mdb'}: cannot be read: {cause}") from cause


@contextmanager
def first_state(path: Path) -> Iterator[tuple[bytes | None, Iterator[tuple[bytes, bytes]]]]:
    """Yield the metadata and the pairs of a state file of the first release. Raise like `read_only`."""
    with closing(PageFile(path)) as file:
        check_structure(file)
    with read_only(path) as (environment, transaction):
        table = environment.open_db(transaction.get(b"active", b"a"), txn=transaction, create=False)

        def pairs() -> Iterator[tuple[bytes, bytes]]:
            missing_count = transaction.stat(table)["entries"]
            for stored, data in transaction.cursor(db=table):
                missing_count -= 1
                if len(stored) <= _SHORT_KEY_BYTES_MAX:
                    yield stored[1:], data
                else:
                    end = 4 + int.from_bytes(data[:4], "big")
                    yield data[4:end], data[end:]
            if missing_count:
                raise Corrupt(f"{path / 'data.mdb'}: {missing_count} keys are missing. {REMEDY}")

        yield transaction.get(b"meta"), pairs()
