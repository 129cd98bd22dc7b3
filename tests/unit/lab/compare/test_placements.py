"""`quorate lab placement compare`: every placement in a table and two charts."""

import inspect
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel.errors import UsageError
from quorate.lab.compare import compare_placements, placement_svg, placements


@pytest.mark.slow
def test_placements_are_compared_in_a_table_and_a_chart(tmp_path: Path) -> None:
    """Each placement has one line, and its lookups were timed."""
    svg = tmp_path / "placements.svg"
    result = CliRunner().invoke(
        app, ["lab", "placement", "compare", "--nodes", "6", "--keys", "5000", "--svg", str(svg)]
    )
    assert len(result.stdout.splitlines()) == 1 + len(placements(6)) == 11
    words = {element.text for element in ET.parse(svg).iter("{http://www.w3.org/2000/svg}text")}
    assert {name for name, _ in placements(6)} <= words


def test_one_placement_can_be_drawn_and_none_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A name is escaped."""
    monkeypatch.setattr(inspect.getmodule(compare_placements), "placements", lambda count: placements(count)[:1])
    row = compare_placements(node_count=3, key_count=1000)[0]
    assert "ring &lt;1&gt;" in placement_svg([row._replace(kind="ring <1>")])
    with pytest.raises(UsageError, match="there are no results to draw"):
        placement_svg([])


def test_numpy_is_named_if_it_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    """The package works without it; only this comparison needs it."""
    monkeypatch.setitem(sys.modules, "numpy", None)
    with pytest.raises(UsageError, match=r"needs NumPy: install Quorate with the extra 'numpy'"):
        compare_placements(node_count=3, key_count=1000)
