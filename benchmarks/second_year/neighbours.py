"""Small requests that other web processes repeat while an operation runs."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import NamedTuple

import django.db

from benchmarks.second_year.models import CUSTOMER_COUNT, PRODUCT_COUNT, Customer, Product, Visit
from benchmarks.second_year.operations import OPERATIONS
from benchmarks.second_year.web import Web

# Each kind has its pause in seconds.
REQUESTS: dict[str, tuple[float, Callable[[int], object]]] = {
    "read": (0.1, lambda n: Product.objects.get(id=n % PRODUCT_COUNT + 1)),
    "other table": (0.1, lambda _: Visit.objects.create(path="/")),
    "other row": (0.1, lambda n: Customer.objects.filter(id=CUSTOMER_COUNT - 200).update(points=n)),
    "checkout": (0.5, OPERATIONS["checkout"].function),
}


class Waits(NamedTuple):
    """What one neighbour has seen."""

    longest_s: float
    errors: list[str]


def _request(kind: str, n: int) -> str | None:
    try:
        REQUESTS[kind][1](n)
    except django.db.Error as error:
        return f"{kind}: {type(error).__name__}: {error}"[:160]
    return None


def _repeat(web: Web, kind: str, stop: threading.Event) -> Waits:
    times: list[float] = []
    errors = []
    while not stop.wait(REQUESTS[kind][0]):
        start = time.perf_counter()
        if error := web.call(_request, kind, len(times)):
            errors.append(error)
        times.append(time.perf_counter() - start)
    return Waits(max(times, default=0), errors)


@contextlib.contextmanager
def repeating(neighbours: dict[str, Web]) -> Iterator[Sequence[Future[Waits]]]:
    """Repeat one kind of request in each process. The results are ready after the block."""
    for kind, web in neighbours.items():
        if error := web.call(_request, kind, 0):
            raise SystemExit(error)
    stop = threading.Event()
    with ThreadPoolExecutor(len(neighbours)) as pool:
        try:
            yield [pool.submit(_repeat, web, kind, stop) for kind, web in neighbours.items()]
        finally:
            stop.set()
