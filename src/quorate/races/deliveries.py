"""The tasks of other queues than Quorate's. Each runs in a process of its own, as on a worker that is free."""

from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(eq=False)
class Delivery:
    """A task that was enqueued."""

    name: str
    # Runs it, and raises if it has failed for good.
    run: Callable[[], object]
    delay_s: float = 0
    # Whether its queue delivers it again if its worker is killed.
    survives_crash: bool = True
    # A retry runs however late it is due.
    is_retry: bool = False
    # Whether it begins only when no other actor can move. Otherwise a task could use up all its retries while a
    # request stands between two statements.
    is_patient: bool = False
    arguments: object = field(default=None, repr=False)
