"""The file `commits` of format 1 stays readable."""

from pathlib import Path

from quorate.node.server.splits.outline import Outline, Span
from quorate.node.server.splits.outline_file import read_outlines
from quorate.node.storage import MemoryDisk, replace_all


def test_it_is_read_only_for_its_own_directory():
    replace_all(disk := MemoryDisk(), "commits", Path(__file__).with_name("commits-1.bin").read_bytes())
    assert read_outlines(disk, 7) == {(1, 0): Outline([Span(1, 1, 9), Span(3, 10, 12)], {2: 99}, 1_700_000_000)}
    assert read_outlines(disk, 8) == {}
