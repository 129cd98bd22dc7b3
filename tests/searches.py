"""Divide the seeds of a search between `make test` and `make soak`."""

from collections.abc import Iterable

import pytest


def search(cases: Iterable[object], *, quick_count: int) -> list[object]:
    """Return parameters of a test, of which only `make soak` runs those after the first `quick_count`."""
    return [
        case if place < quick_count else pytest.param(case, marks=pytest.mark.soak) for place, case in enumerate(cases)
    ]
