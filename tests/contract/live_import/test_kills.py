"""Each command is killed before each of its changes. It is then repeated, or the move is abandoned."""

import itertools
import shlex
import sys
from pathlib import Path

import pytest

from tests.contract.live_import.sites import SHOP, Load
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

# It has many pages and few rows.
LARGE_TABLE = """CREATE TABLE large (n int PRIMARY KEY, text text) WITH (fillfactor = 10);
INSERT INTO large SELECT n, repeat('x', 700) FROM generate_series(1, 1100) AS n"""


@pytest.fixture(scope="module")
def node_count():
    """The commands see only a port, and one node makes their hundreds of runs faster."""
    return 1


def is_killed(site, command, number):
    """Return False if the command has fewer changes, and has ended well."""
    killed = command.replace("quorate", f"{sys.executable} {Path(__file__).with_name('killed.py')} {number}", 1)
    printed = site.rig.cli(f"{killed} || test $? = 137", timeout_s=180)
    print(number, printed.strip().splitlines()[-2:])
    return "killed before" in printed


@pytest.mark.parametrize("then", ["repeat", "abandon"])
def test_an_import(site, then):
    site.name += f"_{then}"
    site.create(f"{SHOP}; {LARGE_TABLE}")
    with Load(site.url()) as load:
        for number in itertools.count(1):
            was_killed = is_killed(site, site.import_command(), number)
            if then == "repeat":
                assert "follows the source" in site.import_live()
            site.move("abandon")
            assert site.traces() == []
            if not was_killed:
                break
    assert number > 25
    assert load.errors == []


def test_a_switch_in_each_direction(site):
    site.create()
    site.import_live()
    with Load(site.url(), site.new_url) as load:
        for number in itertools.count(1):
            killed_count = 0
            for command, side in (("switch", "cluster"), ("back", "source")):
                killed_count += is_killed(site, f"quorate postgresql move {command} {site.name}", number)
                assert len(site.open_sides()[0]) <= 1
                if command == "switch" or number % 2:
                    wait_until(lambda: len(site.open_sides()[0]) == 1, "the primary's watch to open a side")
                site.move(command)
                assert site.open_sides()[0] == [side]
                load.wait_for_more()
            if not killed_count:
                break
    assert number > 4
    site.move("finish")
    load.check(site)


@pytest.mark.parametrize("command", ["finish", "abandon", "force-back"])
def test_an_ending(site, command):
    prefix = f"{site.name}_{command.replace('-', '_')}"
    for number in itertools.count(1):
        site.name = f"{prefix}_{number}"
        site.create()
        site.import_live(f"--owner {site.name}")
        line, writer = f"quorate postgresql move {command} {site.name}", "source"
        if command != "abandon":
            site.move("switch")
        if command == "finish":
            writer = "cluster"
        if command == "force-back":
            site.cut_way_back()
            line = f"quorate postgresql move force-back {shlex.quote(site.url())} --cluster-is-stopped"
        was_killed = is_killed(site, line, number)
        if command == "finish":
            assert site.open_sides()[0] == [writer]
        site.rig.cli(line)
        if command == "force-back":
            site.move("finish")
        if command != "abandon":
            assert site.open_sides()[0] == [writer]
        assert site.traces() == []
        if not was_killed:
            break
    assert number > 5
