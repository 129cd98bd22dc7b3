"""Judges what a soak has recorded, without I/O. Each function yields the reasons for the verdict INVALID."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from quorate.check import Operation
from quorate.kernel import SECOND
from quorate.lab.demo.books import Books, check_books
from quorate.lab.load import Call
from tests.contract.availability.bounds import Bounds


class Accounts(msgspec.Struct):
    """The books of the demo's shop, with the work of Celery."""

    books: Books
    # The number of the order on each invoice.
    invoices: list[int]
    celery_done_count: int
    dead_letter_count: int
    # The kind of each task, the number of its order, and when it wrote its row, in seconds since 1970.
    task_times: list[tuple[str, int, float]]


class Incident(NamedTuple):
    """A fault that has had its effect. The times are those of the recorder of the requests."""

    name: str
    began_s: float
    # When the cluster was whole again.
    ended_s: float
    election_count: int
    # The time before `began_s` in which the fault was prepared. That may move the leader or fill the links.
    preparation_s: float = 0


def is_during(call: Call, began_s: float, ended_s: float) -> bool:
    """Return whether a request was in progress at some time of a span."""
    return call.invoke_ns <= ended_s * SECOND and (call.outcome == "open" or call.complete_ns >= began_s * SECOND)


def missing_faults(incidents: Iterable[Incident], kinds: Iterable[str]) -> Iterator[str]:
    """Each kind of fault must have happened."""
    if missing := sorted(set(kinds) - {incident.name for incident in incidents}):
        yield f"these faults never happened: {', '.join(missing)}"


def failed_requests(
    calls: Iterable[Call], incidents: Iterable[Incident], bounds: Mapping[str, Bounds]
) -> Iterator[str]:
    """A request may fail only in the window of a fault, and only as many as its bounds allow.

    The window begins with the fault. It lasts as long as its bounds let a write wait, but not beyond the recovery.
    """
    left = [call for call in calls if call.outcome != "ok"]
    for incident in incidents:
        allowed = bounds[incident.name]
        window = incident.began_s, min(incident.ended_s, incident.began_s + allowed.write_s)
        count = sum(is_during(call, *window) for call in left)
        left = [call for call in left if not is_during(call, *window)]
        if count > allowed.failed_request_count:
            yield (
                f"{count} requests failed in {incident.name} at {incident.began_s:.0f} s, "
                f"and its bound is {allowed.failed_request_count}"
            )
    if left:
        first_s = left[0].invoke_ns / SECOND
        yield f"{len(left)} requests failed outside the window of a fault, the first at {first_s:.0f} s"


def wrong_accounts(operations: Sequence[Operation], accounts: Accounts) -> Iterator[str]:
    """The books must be right, and Celery must have written one invoice for each order, and no other."""
    if (finding := check_books(operations, accounts.books)).verdict != "valid":
        yield f"the verdict on the books is {finding.verdict}: {finding.explanation}"
    if not accounts.celery_done_count:
        yield "no task of Celery has run"
    if accounts.dead_letter_count:
        yield f"Celery has {accounts.dead_letter_count} dead letters"
    orders, invoices = {row.number for row in accounts.books.orders}, Counter(accounts.invoices)
    for numbers, what in (
        (orders - invoices.keys(), "orders have no invoice"),
        (invoices.keys() - orders, "invoices have no order"),
        ({number for number, count in invoices.items() if count > 1}, "orders have several invoices"),
    ):
        if numbers:
            yield f"{len(numbers)} {what}, such as number {min(numbers)}"


def has_expired_backups(listing: str) -> bool:
    """Return whether the output of `quorate backup list` begins after the first backup."""
    return min(map(int, re.findall(r"^backup (\d+)", listing, re.MULTILINE)), default=1) > 1


def wrong_backups(listing: str) -> Iterator[str]:
    """The output of `quorate backup list` must show that the retention and the restore tests work, and no gap."""
    if not has_expired_backups(listing):
        yield "no backup has expired"
    if not re.search(r"^last successful restore test: \d", listing, re.MULTILINE):
        yield "no restore test has passed"
    for line in re.findall(r"^ *((?:gap|warning): .*)", listing, re.MULTILINE):
        yield f"the backups have a {line}"


def wrong_restore(lost: Accounts, restored: Accounts) -> Iterator[str]:
    """The restored shop must have the rows and the finished tasks of the lost one."""
    for name in Accounts.__struct_fields__:
        if getattr(lost, name) != getattr(restored, name):
            yield f"the restored shop differs in `{name}`"
