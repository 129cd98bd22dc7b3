"""Finds runs that cannot continue because their workflow, or that of a child, has no worker."""

import asyncio
import contextlib
from typing import Final

from quorate.client import Database
from quorate.kernel.errors import Denied, QuorateError
from quorate.services.workflows.records import STEPS_PREFIX, Records, log

# Workers that start together do not register at the same moment.
_WARN_AFTER_S: Final = 10
_ADVICE: Final = (
    "start one that has it in app.workflows or db.workflow_worker, unless `quorate worker --min-processes 0` will do so"
)


async def reason_of(records: Records, workflow: str, run_id: str) -> str:
    """Return which workers a running run lacks; empty if it lacks none."""
    for name in dict.fromkeys([workflow, *await records.children(run_id)]):
        with contextlib.suppress(Denied):  # the user may not read that queue
            if not (await Records(records.db, name).queue.counts()).workers:
                if (workers := name.removeprefix(STEPS_PREFIX)) != name:
                    return f"no worker runs the steps for {workers!r}; start `quorate worker --steps {workers}`"
                return f"no worker runs the {'workflow' if name == workflow else 'child workflow'} {name!r}; {_ADVICE}"
    return ""


class ChildWarnings:
    """Logs a warning if a child has no worker some time after its start. One check covers all starts in that time."""

    def __init__(self, db: Database, parent: str) -> None:
        self._db = db
        self._parent = parent
        self._checked: set[str] = set()

    def on_start(self, child: str) -> None:
        """Note that a run of a child workflow was created."""
        if child not in self._checked:
            self._checked.add(child)
            self._db.spawn(self._check(child), f"check that {child} has a worker")

    async def _check(self, child: str) -> None:
        await asyncio.sleep(_WARN_AFTER_S)
        self._checked.discard(child)
        with contextlib.suppress(QuorateError):
            counts = await Records(self._db, child).queue.counts()
            if counts.ready and not counts.workers:
                log.warning("%r waits, because no worker runs its child workflow %r; %s", self._parent, child, _ADVICE)
