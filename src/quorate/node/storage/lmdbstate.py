"""The state that one commit of a state file holds, and the check of all its rows."""

from pathlib import Path
from typing import Final

from quorate.kernel.errors import Corrupt, ForeignData
from quorate.node.storage.base import Usage
from quorate.node.storage.lmdbpages import FREE, MAIN, CommitRecord, PageFile, PageTree, Shape, damaged
from quorate.node.storage.lmdbrows import Trees, read_pair, unseal
from quorate.node.storage.lmdbsums import SUMS_NAME

FORMAT: Final = b"3"
INLINE_FORMAT: Final = b"2"
"""The format of a file until a value is stored apart from its key."""
_TABLE_NAMES: Final = frozenset({b"a", b"b", b"a-values", b"b-values"})


def is_unwritten(path: Path) -> bool:
    """Return whether nothing in a directory shows that it ever had a state."""
    data = path / "data.mdb"
    if (path / SUMS_NAME).exists():
        return False
    if not (data.exists() and data.stat().st_size):
        return True
    return not any(commit.number or commit.main.depth for commit in PageFile(path).commits())


def format_of(trees: dict[bytes, PageTree]) -> int:
    """Return the format of a commit. Raise Corrupt."""
    found = trees[MAIN].get(b"format") or b""
    if not found.isdigit() or int(found) < (2 if b"a-values" in trees else 1):
        raise damaged(trees[MAIN].file.path, f"has the invalid format {found[:20]!r}")
    return int(found)


class StoredState:
    """The tables of one commit. Reading them raises Corrupt."""

    def __init__(self, file: PageFile, commit: CommitRecord) -> None:
        self._path = path = file.path
        self.trees = trees = file.trees(commit)
        if (found := format_of(trees)) not in {int(INLINE_FORMAT), int(FORMAT)}:
            raise ForeignData(
                f"{path}: has format {found}, but this version reads {int(FORMAT)}. Start its node with "
                "the newest version, which converts older formats."
            )
        # The name of the current table.
        self.active = trees[MAIN].get(b"active") or b""
        if self.active not in trees:
            raise damaged(path, f"the active table {self.active!r} does not exist")
        self.current = self.tables(self.active)
        used_bytes = 2 * file.page_bytes + sum(tree.size_bytes for name, tree in trees.items() if name != FREE)
        self.usage = Usage(used_bytes, (commit.last_page + 1) * file.page_bytes - used_bytes)

    def tables(self, name: bytes) -> Trees:
        """Return the tables with a name."""
        keys = self.trees[name]
        return Trees(keys, self.trees.get(name + b"-values") or PageTree(keys.file, Shape()))

    def meta(self) -> bytes | None:
        """Return the metadata of the checkpoint."""
        sealed = self.trees[MAIN].get(b"meta")
        return None if sealed is None else unseal(self._path, b"meta", sealed)

    def check_rows(self) -> None:
        """Verify all current rows. Complexity: O(state)."""
        for name, _row in self.trees[MAIN].rows(b"", b"\xff"):
            if name not in (_TABLE_NAMES if name in self.trees else {b"format", b"active", b"meta"}):
                raise damaged(self._path, f"the name {name[:20]!r} is damaged")
        self.meta()
        first, count = None, 0
        for stored, row in self.current.keys.rows(b"", b"\xff"):
            try:
                read_pair(self._path, self.current, stored, row)
            except Corrupt as cause:
                first, count = first or cause, count + 1
        if count > 1:
            raise Corrupt(f"{count:,} of {self.current.keys.shape.row_count:,} values are damaged. The first: {first}")
        if first is not None:
            raise first
