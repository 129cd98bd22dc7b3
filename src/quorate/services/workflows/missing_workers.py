"""Finds runs that cannot continue because their workflow, or that of a child, has no worker."""

import asyncio
import contextlib
from typing import Final

from quorate.client import Database
from quorate.kernel.errors import Denied, QuorateError
from quorate.services.queues.lookup import Counts
from quorate.services.workflows.history import RunInfo
from quorate.services.workflows.records import LIMITED_PREFIX, STEPS_PREFIX, Records, lane_of, log

# Workers that start together do not register at the same moment.
_WARN_AFTER_S: Final = 10
_ADVICE: Final = (
    "start one that has it in app.workflows or db.workflow_worker, unless `quorate worker --min-processes 0` will do so"
)


def queue_name_of(info: RunInfo, workflow: str) -> str:
    """Return the name of a workflow, with the lane whose workers a run of it needs."""
    return workflow + lane_of(info.version)


async def _counts_of(db: Database, queue_name: str) -> Counts:
    workflow, brace, lane = queue_name.partition("{")
    return await Records(db, workflow).lane(brace + lane).counts()


def _title_of(queue_name: str) -> str:
    workflow, _, version = queue_name.removesuffix("}").partition("{v")
    return f"{workflow!r} in version {version}" if version else repr(workflow)


async def reason_of(records: Records, workflow: str, info: RunInfo) -> str:
    """Return which workers a running run lacks; empty if it lacks none."""
    own = queue_name_of(info, workflow)
    for name in dict.fromkeys([own, *await records.children(info.address.id)]):
        with contextlib.suppress(Denied):  # the user may not read that queue
            if (await _counts_of(records.db, name)).workers:
                continue
            if (step := name.removeprefix(LIMITED_PREFIX)) != name:
                return f"no worker runs the steps with the limits {step!r}; {_ADVICE}"
            if (workers := name.removeprefix(STEPS_PREFIX)) != name:
                return f"no worker runs the steps for {workers!r}; start `quorate worker --steps {workers}`"
            return f"no worker runs the {'workflow' if name == own else 'child workflow'} {_title_of(name)}; {_ADVICE}"
    return ""


class ChildWarnings:
    """Logs a warning if a child has no worker some time after its start. One check covers all starts in that time."""

    def __init__(self, db: Database, parent: str) -> None:
        self._db = db
        self._parent = parent
        self._checked: set[str] = set()

    def on_start(self, child: str) -> None:
        """Note that a run of a child workflow was created; see `queue_name_of`."""
        if child not in self._checked:
            self._checked.add(child)
            self._db.spawn(self._check(child), f"check that {child} has a worker")

    async def _check(self, child: str) -> None:
        await asyncio.sleep(_WARN_AFTER_S)
        self._checked.discard(child)
        with contextlib.suppress(QuorateError):
            counts = await _counts_of(self._db, child)
            if counts.ready and not counts.workers:
                text = "%r waits, because no worker runs its child workflow %s; %s"
                log.warning(text, self._parent, _title_of(child), _ADVICE)
