"""Keeps on disk what a commit needs to repeat a batch. All batches of a large write would not fit into memory."""

import marshal
from collections.abc import Sequence
from hashlib import blake2b
from itertools import chain
from typing import Any

from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.spooled import ScratchFile
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.dbapi.statements import Steps
from quorate.sqlbase.core import messages


class StoredRun:
    """A run that has succeeded. Its items are in a file, and only a digest of its outcome remains.

    Raises:
        ValueError: A parameter has a type that cannot be stored.
    """

    def __init__(
        self, space: Workspace, run: StatementRun, items: Sequence[Any], steps: Steps | None, file: ScratchFile
    ) -> None:
        self.took_s = run.took_s
        self._space = space
        self._plan = run.plan
        self._ids = run.ids
        self._steps = steps
        self._file = file
        self._items = file.write(marshal.dumps(list(items)))
        self._digest = _digest(run)

    def is_repeated(self) -> bool:
        """See `StatementRun`."""
        items = marshal.loads(self._file.read(self._items))
        run = StatementRun(self._space, self._plan, items, self._steps)
        run.ids = self._ids
        return run.maybe_repeat() and run.error is None and _digest(run) == self._digest


def _digest(run: StatementRun) -> bytes:
    digest = blake2b()
    for one in chain(run.changes, run.rows):
        digest.update(messages.encode(one))
    return digest.digest()
