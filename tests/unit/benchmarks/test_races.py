"""The benchmark of race finders."""

import asyncio

import pytest

from benchmarks.races import compare_races

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def test_each_racy_program_is_refuted_and_each_fixed_one_holds():
    lines = []
    asyncio.run(compare_races(None, lines.append))
    cells = dict(line.strip("| ").split(" | ") for line in lines[1:])
    assert cells["bugs found"] == "5 of 5"
    assert cells["false alarms"] == "0 of 5"
    assert len([cell for cell in cells.values() if ", held (" in cell]) == 5
