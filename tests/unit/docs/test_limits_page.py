"""docs/reference/limits.md shows the values of the code."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

TOOL = Path(__file__).parents[3] / "tools" / "limits_page.py"


@pytest.fixture(scope="module")
def tool():
    return runpy.run_path(str(TOOL))


@pytest.mark.slow
@pytest.mark.real
def test_the_page_is_current(tool, tmp_path):
    """The tool configures Django, so it gets a process of its own."""
    subprocess.run([sys.executable, TOOL, tmp_path / "page"], check=True, timeout=120)
    assert (tmp_path / "page").read_text() == tool["PAGE"].read_text(), "run python tools/limits_page.py"


def test_the_text_has_no_number_of_its_own(tool):
    assert re.findall(r".*\b\d.*", tool["REFERENCE"].sub("", tool["TEMPLATE"].read_text())) == []


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("VALUE_BYTES_MAX", 1536 << 10, "1.5 MiB"),
        ("Limits.key_bytes_max", 22_000_000, "22,000,000 B"),
        ("LEASE_MS_MAX", 86_400_000, "1 d"),
        ("_WAIT_S_MIN", 0.25, "0.25 s"),
        ("Config.output_timeout", 100 * 10**9, "100 s"),
        ("KEYS_COUNT_MAX", 1_024, "1,024"),
    ],
)
def test_a_value_is_shown_exactly_in_the_unit_of_its_name(tool, name, value, text):
    assert tool["shown"](name, value) == text
