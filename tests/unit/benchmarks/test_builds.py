"""The comparison of two checkouts, on real clusters."""

import re
from pathlib import Path

import pytest

from benchmarks.builds import compare_builds
from quorate.base.runtime import run
from quorate.lab.bench import BenchOptions

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_each_load_gets_a_line_with_its_ratios():
    tree = Path(__file__).parents[3]
    lines = run(compare_builds([tree, tree], BenchOptions(client_counts=(4,), round_count=1, measure_s=0.2)))
    assert [line.partition(f", {tree}")[0] for line in lines] == ["writes, 4 clients", "reads, 4 clients"]
    for line in lines:
        assert [float(ratio) > 0 for ratio in re.findall(r"× ([\d.]+)", line)] == [True] * 3
