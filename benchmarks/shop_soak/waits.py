"""Decides whether a request or a task has waited too long, by the bounds of the availability trial. No I/O."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from benchmarks.shop_soak.verdict import Accounts, Incident
from quorate.kernel import SECOND
from quorate.lab.load import Call
from tests.contract.availability.bounds import TASK_INTERVAL_S, Bounds
from tests.contract.availability.events import EVENTS, UNNOTICED
from tests.contract.availability.trial import NOTICED_S

_TASK_KINDS: Final = ("receipt", "shipment", "invoice")
# A backup may begin at any moment. As for two events of the trial, its harm adds to that of a fault.
_BACKUP_S: Final = EVENTS["backup"].bounds.write_s - UNNOTICED.write_s
# A fault may cost a task the lease of its worker (Celery's is the longest), and the longest pause between two tries.
_REPETITION_S: Final = 15 + 5
# When the cluster is whole again, the workers may still have a backlog.
_AFTERMATH_S: Final = 10


class Wait(NamedTuple):
    """A span in the time of the recorder of the requests."""

    began_s: float
    ended_s: float

    @property
    def length_s(self) -> float:
        """How long it lasted."""
        return self.ended_s - self.began_s


class Figure(NamedTuple):
    """A wait that the site has seen, and the most that it may be."""

    name: str
    seen_s: float
    bound_s: float


def request_waits(calls: Iterable[Call]) -> list[Wait]:
    """Return the time until each answer or error. A request without either is a failed request."""
    return [Wait(call.invoke_ns / SECOND, call.complete_ns / SECOND) for call in calls if call.outcome != "open"]


def task_waits(calls: Iterable[Call], accounts: Accounts, *, start_time_s: float) -> list[Wait]:
    """Return the time from the end of each stored order until each of its tasks has written its row.

    `start_time_s` is the start of the recorder, in seconds since 1970. A task that has never written waits forever.
    """
    stored = {row.number for row in accounts.books.orders}
    written_s = {(kind, number): time_s - start_time_s for kind, number, time_s in accounts.task_times}
    waits = []
    for call in calls:
        if isinstance(call.value, tuple) and call.value[0] in stored:
            ordered_s = call.complete_ns / SECOND
            waits += [Wait(ordered_s, written_s.get((kind, call.value[0]), math.inf)) for kind in _TASK_KINDS]
    return waits


def figures(
    requests: Sequence[Wait], tasks: Sequence[Wait], incidents: Sequence[Incident], bounds: Mapping[str, Bounds]
) -> Iterator[Figure]:
    """Yield the waits outside the faults, and the longest during each kind of fault.

    A page has the bound of an order, because it may wait for a thread that an order occupies.
    """
    during_s = {name: allowed.write_s + _BACKUP_S for name, allowed in bounds.items()}
    outside_s = UNNOTICED.write_s + _BACKUP_S
    yield from _figures("request", requests, incidents, during_s, usual_s=NOTICED_S, outside_s=outside_s)
    during_s = {name: bound_s + TASK_INTERVAL_S + _REPETITION_S for name, bound_s in during_s.items()}
    outside_s += TASK_INTERVAL_S
    yield from _figures("task", tasks, incidents, during_s, usual_s=UNNOTICED.write_s, outside_s=outside_s)


def _figures(
    subject: str,
    waits: Sequence[Wait],
    incidents: Sequence[Incident],
    during_s: Mapping[str, float],
    *,
    usual_s: float,
    outside_s: float,
) -> Iterator[Figure]:
    """A wait that meets several faults counts for the one with the highest bound."""
    outside: list[float] = []
    during: dict[str, list[float]] = {incident.name: [] for incident in incidents}
    for wait in waits:
        if met := [incident.name for incident in incidents if _meets(wait, incident)]:
            during[max(met, key=during_s.__getitem__)].append(wait.length_s)
        else:
            outside.append(wait.length_s)
    # A run that has measured nothing outside its faults has not met these bounds.
    outside = sorted(outside) or [math.inf]
    yield Figure(f"nine of ten {subject}s outside the faults", outside[math.ceil(0.9 * len(outside)) - 1], usual_s)
    yield Figure(f"longest {subject} outside the faults", outside[-1], outside_s)
    for name, lengths_s in during.items():
        yield Figure(f"longest {subject} in {name}", max(lengths_s, default=0), during_s[name])


def _meets(wait: Wait, incident: Incident) -> bool:
    first_s = incident.began_s - incident.preparation_s
    return wait.began_s <= incident.ended_s + _AFTERMATH_S and wait.ended_s >= first_s
