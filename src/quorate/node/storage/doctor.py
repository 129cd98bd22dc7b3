"""Read-only inspection of the files in a node's directory."""

from contextlib import closing, suppress
from pathlib import Path

from quorate.base.env import Disk
from quorate.kernel.errors import Corrupt, ForeignData, StorageError
from quorate.node.storage.blocks import HEADER_BYTES, decode_segment_header
from quorate.node.storage.first_release import FIRST_STATE_FORMAT, first_state, state_format
from quorate.node.storage.lmdbpages import PageFile
from quorate.node.storage.lmdbstate import FORMAT, StoredState
from quorate.node.storage.lmdbsums import SUMS_NAME, PageSums
from quorate.node.storage.lmdbwalks import check_structure
from quorate.node.storage.scan import Log


def inspect(disk: Disk) -> Log:
    """Read the whole log of a directory, as a node does when it starts, without changing anything.

    Raises:
        Corrupt, ForeignData, DiskError: a node cannot start with this log.
    """
    log = Log(disk)
    for _ in log.read():
        pass
    return log


def inspect_lmdb(path: Path) -> str | None:
    """Verify every page and value of a state file; return what is damaged or why it cannot be read, or None.

    This only reads and takes no lock. Checkpoints of a running node can make it report damage that does not exist.
    """
    try:
        # This file is mapped later, and then a bad sector would end the process.
        with suppress(FileNotFoundError), (path / SUMS_NAME).open("rb") as sums:
            while sums.read(1 << 20):
                pass
        found = state_format(path)
        if found > int(FORMAT):
            return f"{path}: has format {found}, but this version reads up to {int(FORMAT)}; upgrade it"
        if found == FIRST_STATE_FORMAT:  # it has no checksums, so only its structure is checked
            with first_state(path) as (_meta, pairs):
                for _pair in pairs:
                    pass
            return None
        if not found:
            raise Corrupt(f"{path}: there is no state in this directory")
        with closing(PageFile(path)) as file:
            _check(file)
    except (StorageError, OSError) as cause:
        return str(cause)
    return None


def _check(file: PageFile) -> None:
    sums = PageSums(file)
    if not sums.load():
        StoredState(file, check_structure(file)).check_rows()
        return
    try:
        sums.verify_all()
    except Corrupt:
        # If the damage is in rows, their number and their keys say more than the number of a page.
        file.sums = None
        with suppress(ForeignData):
            StoredState(file, check_structure(file)).check_rows()
        raise
    StoredState(file, sums.last.commit).check_rows()


def log_owners(directory: Path) -> set[tuple[int, str]]:
    """Return the node and the cluster in each undamaged header of the log."""
    owners: set[tuple[int, str]] = set()
    for path in directory.glob("log/*.wal"):
        with suppress(OSError), path.open("rb") as file:
            if header := decode_segment_header(file.read(HEADER_BYTES)):
                owners.add((header.node, header.cluster))
    return owners
