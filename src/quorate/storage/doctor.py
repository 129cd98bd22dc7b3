"""Read-only inspection of the files in a node's directory."""

from pathlib import Path

from quorate.env import Disk
from quorate.kernel.errors import Corrupt, StorageError
from quorate.storage.first_release import FIRST_STATE_FORMAT, first_state, read_only, state_format
from quorate.storage.lmdbfile import FORMAT
from quorate.storage.lmdbrows import open_tables, read_pair, unseal
from quorate.storage.scan import Log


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
    """Verify every value of a state file; return what is damaged or why it cannot be read, or None.

    This only reads and takes no lock, so it works while the node is running. If LMDB's own pages are damaged, LMDB may
    crash the process, so call this in a separate process.
    """
    count = 0
    problems: list[str] = []
    try:
        found = state_format(path)
        if found > int(FORMAT):
            return f"{path}: has format {found}, but this version reads up to {int(FORMAT)}; upgrade it"
        if found == FIRST_STATE_FORMAT:  # it has no checksums, so only its structure is checked
            with first_state(path) as (_meta, pairs):
                for _pair in pairs:
                    pass
            return None
        with read_only(path) as (environment, transaction):
            active = transaction.get(b"active")
            if active is None:
                raise Corrupt(f"{path}: there is no state in this directory")
            meta = transaction.get(b"meta")
            if meta is not None:
                unseal(path, b"meta", meta)
            tables = open_tables(environment, transaction, active, has_values=found == int(FORMAT))
            for key, row in transaction.cursor(db=tables.keys):
                count += 1
                try:
                    read_pair(path, transaction, tables, key, row)
                except Corrupt as cause:
                    problems.append(str(cause))
            missing_count = transaction.stat(tables.keys)["entries"] - count
            if missing_count:
                problems.append(f"{path / 'data.mdb'}: {missing_count} keys are missing")
    except (StorageError, OSError) as cause:
        problems.append(str(cause))
    if len(problems) > 1:
        return f"{len(problems):,} of {count:,} values are damaged. The first: {problems[0]}"
    return problems[0] if problems else None
