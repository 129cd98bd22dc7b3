"""Compresses, encrypts and transfers a few objects at a time."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")


def in_threads(work: Callable[[T], R], items: Iterable[T], count: int) -> Iterator[R]:
    """Like `map`. At most `count` items are in progress or wait as results, which bounds the memory."""
    with ThreadPoolExecutor(count) as threads:
        begun: deque[Future[R]] = deque()
        for item in items:
            if len(begun) == count:
                yield begun.popleft().result()
            begun.append(threads.submit(work, item))
        while begun:
            yield begun.popleft().result()
