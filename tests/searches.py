"""Divide a search between `make test-all` and `make soak`."""

from collections.abc import Iterable
from typing import TypeVar

import pytest

T = TypeVar("T")

# Whether this run includes the tests that are marked `soak`. It is set before the tests are collected.
is_soaking = False


def search(cases: Iterable[object], *, quick_count: int) -> list[object]:
    """Return parameters of a test, of which only `make soak` runs those after the first `quick_count`."""
    return [
        case if place < quick_count else pytest.param(case, marks=pytest.mark.soak) for place, case in enumerate(cases)
    ]


def sized(*, quick: T, soak: T) -> T:
    """Return the size of a search within one test, such as its number of examples."""
    return soak if is_soaking else quick
