"""Workers of a search, each in a process."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import cycle
from typing import Final, Self

from quorate.check import explore as x
from quorate.lab.explore.catalogue import make_explorable
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.jobs.worker_process import WorkerProcess

# Shares in flight per worker: one in progress, and others queued so that the worker is never idle.
_SHARES_PER_WORKER: Final = 3

_made: dict[ExploreOptions, Explorable] = {}


class Workers:
    """Processes that expand states of one system; use it as a context manager.

    Complexity: a share is pickled once in each direction; states are packed.
    """

    def __init__(self, options: ExploreOptions, worker_count: int) -> None:
        self.options = options
        self.share_count = worker_count * _SHARES_PER_WORKER
        self._workers = [WorkerProcess() for _ in range(worker_count)]
        self._turns = cycle(self._workers)

    def expand(self, states: Sequence[bytes]) -> Callable[[], list[list[x.Successor]]]:
        """Start to expand states; see `quorate.check.explore.Pool`."""
        worker = next(self._turns)
        return partial(worker.result, worker.call(_expand, self.options, tuple(states)))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.end()


def _expand(options: ExploreOptions, states: tuple[bytes, ...]) -> list[list[x.Successor]]:
    made = _made.get(options)
    if made is None:
        made = _made[options] = make_explorable(options)
    return x.expand_share(made.system, made.properties, states)
