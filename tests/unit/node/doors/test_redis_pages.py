"""The pages in `docs/redis` match the command tables."""

import re
from pathlib import Path

import quorate.node.doors.resp  # noqa: F401  (fills the table)
from quorate.node.doors.resp.table import DOOR_COMMANDS
from quorate.node.store import COMMANDS

PAGES = Path(__file__).parents[4] / "docs" / "redis"


def known():
    heads = ("Supported:", "Refused with a reason:")
    lines = [line for page in PAGES.glob("*.md") for line in page.read_text().splitlines() if line.startswith(heads)]
    return [name.encode() for line in lines for name in re.findall(r"`([A-Z.\-_]+)`", line)]


def test_every_command_is_on_exactly_one_page_and_no_others_are():
    assert sorted(known()) == sorted({*COMMANDS, *DOOR_COMMANDS})


def test_every_command_of_the_server_has_a_summary():
    assert [spec.name for spec in DOOR_COMMANDS.values() if not spec.summary.endswith((".", "...]."))] == []
