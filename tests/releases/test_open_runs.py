"""Runs that the previous release has begun end on this one as they would have ended there."""

import json
import shutil

import pytest

from tests.releases.trees import HERE, PREVIOUS, ROOT, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_open_runs_finish_with_the_same_effects(tmp_path):
    """One is half undone after an error that would now pause it, and the code of one has dropped its patch."""
    old, program = source_tree(PREVIOUS), HERE / "open_runs.py"
    run_python(old, program, tmp_path / "old", "begin", timeout=120)
    shutil.copytree(tmp_path / "old", tmp_path / "new")
    ends, effects = json.loads(run_python(ROOT, program, tmp_path / "new", "finish", timeout=120))
    assert [ends, effects] == json.loads(run_python(old, program, tmp_path / "old", "finish", timeout=120))
    assert {name: end for name, end in ends.items() if end != "succeeded"} == {
        "half_undone": "failed",
        "cancelled": "cancelled",
    }
    assert len(effects) == len(set(effects)) == 20
