"""Divide the cases of a test between a plain run, `--long` and `--soak`.

A test never asks for the soak. It marks a case `long`, and `further_cases` decides. So the soak can add seeds, sizes
and repetitions, but it cannot be the only run that tries a feature.
"""

from collections.abc import Iterable
from typing import TypeVar

import pytest

T = TypeVar("T")

# Whether this run has `--soak`. It is set before the tests are collected.
is_soaking = False

# The parameters that choose a seed, a size or a number of repetitions.
EXTENTS = {"seed", "seeds", "seed_count", "first", "size", "count", "length", "row_count", "run_count", "trial_count"}
# Long tests that only do more of what other tests do, and those other tests.
LARGER_FORMS = {
    "tests/acceptance/django_backends/test_django_suite.py": "tests/contract/test_django.py",
    "tests/acceptance/redis_port/test_redis_py.py": "tests/acceptance/redis_port/test_redis_py.py",
    "tests/acceptance/redis_port/test_valkey.py": "tests/acceptance/redis_port/test_valkey.py",
    "tests/acceptance/sql/test_sql_suites.py": "tests/unit/sql/test_alchemy.py",
    "tests/checkers/test_linear_oracle.py": "tests/checkers/test_linear_oracle.py",
    "tests/contract/test_large_restores.py": "tests/contract/test_large_data.py",
    "tests/fuzz/test_parsers.py": "tests/fuzz/test_parsers.py",
}


def search(cases: Iterable[object], *, quick_count: int) -> list[object]:
    """Return parameters of a test, of which those after the first `quick_count` are `long`."""
    return [
        case if place < quick_count else pytest.param(case, marks=pytest.mark.long) for place, case in enumerate(cases)
    ]


def sized(*, quick: T, soak: T) -> T:
    """Return the size of a search within one test, such as its number of examples."""
    return soak if is_soaking else quick


def is_long(item: pytest.Item) -> bool:
    return item.get_closest_marker("long") is not None


def further_cases(items: list[pytest.Item]) -> list[pytest.Item]:
    """Return the long cases that differ from a case of `--long` only by their seed, size or repetitions."""
    tried = {_variant_of(item) for item in items if not is_long(item)}
    further = []
    for item in filter(is_long, items):
        variant = _variant_of(item)
        if variant in tried or item.nodeid.startswith(tuple(LARGER_FORMS)):
            further.append(item)
        tried.add(variant)
    return further


def _variant_of(item: pytest.Item) -> str:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if EXTENTS.isdisjoint(parameters):
        return item.nodeid
    others = {name: value for name, value in parameters.items() if name not in EXTENTS}
    return f"{item.nodeid.partition('[')[0]} {others}"
