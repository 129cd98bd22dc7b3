"""Programs on Django's storage keep each right result of a release.

The programs in `programs` are generated from a seed, and judge their results with a set of names.
"""

import json
from functools import cache
from tempfile import TemporaryDirectory

import pytest

from tests.releases.trees import FIFTH, FOURTH, HERE, ROOT, SIXTH, THIRD, run_python, source_tree
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROGRAM_COUNT = 30


@cache
def outcomes_of(tree, seed):
    with TemporaryDirectory() as directory:
        output = run_python(tree, HERE / "programs" / "run.py", str(seed), str(PROGRAM_COUNT), directory)
    return [json.loads(line) for line in output.splitlines()]


def losses_of(tree, seed):
    """Return the outcomes that are wrong with a tree, and right with one of the releases."""
    runs = [outcomes_of(one, seed) for one in (tree, *map(source_tree, (THIRD, FOURTH, FIFTH, SIXTH)))]
    return [
        own
        for own, *released in zip(*runs, strict=True)
        if not own["is_right"] and any(one["is_right"] for one in released)
    ]


@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_what_was_right_in_a_release_is_right(seed):
    assert losses_of(ROOT, seed) == []


def test_the_programs_find_what_a_release_gets_wrong():
    kinds = {f"storage {call}" for call in ("save", "listdir", "delete", "open", "exists")}
    assert {one["kind"] for one in losses_of(source_tree(FOURTH), 0)} >= kinds
