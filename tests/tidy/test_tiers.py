"""`make test` and `.ci/run` do not lose a test because it has moved, and `make test` installs just what it needs."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import searches, tiers
from tests.unit.lab.test_demo import required_by

ROOT = Path(__file__).parents[2]
ALL_LISTS = (tiers.TEST, tiers.CI, tiers.STEPS, tiers.ROTATION, tiers.WITHOUT_CLUSTERS)


@pytest.mark.parametrize("place", sorted({place for lists in ALL_LISTS for places in lists for place in places}))
def test_each_place_of_a_tier_exists(place):
    path, _, test = place.partition("::")
    if test:
        before, definition, _ = (ROOT / path).read_text("utf-8").partition(f"def {test.partition('[')[0]}")
        assert definition
        assert "@pytest.mark.long" not in before.rpartition("\n\n\n")[2], "only `--long` would run it"
    else:
        assert (ROOT / path).exists() or list(ROOT.glob(f"{path}*"))


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("worker_count", [0, 2])
@pytest.mark.parametrize(("place", "is_empty"), [("test_it[1", False), ("test_it[2", True), ("test_long", True)])
def test_a_place_that_matches_no_test_fails_its_tier(tmp_path, worker_count, place, is_empty):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = long")
    (tmp_path / "conftest.py").write_text(
        f"from tests import tiers\ntiers.TEST = tiers._TIERS['test'] = tiers.Tier(('test_a.py::test_it', 'test_a.py::{place}'))"
    )
    (tmp_path / "test_a.py").write_text(
        "from pytest import mark\n@mark.parametrize('n', [1])\ndef test_it(n): pass\n@mark.long\ndef test_long(): pass"
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.tiers", "-p", "xdist", f"-n{worker_count}", "--tier=test"]
    variables = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)

    assert (done.returncode != 0, f"{place} of the tier test matches no test" in done.stdout) == (is_empty, is_empty)


def test_a_tier_imports_only_the_files_that_can_have_its_tests():
    tier = tiers.Tier(whole=("tests/a/b.py::test_c", "tests/d/sql_1.py"), fast=("tests/d/",), left_out=("tests/d/sql",))
    paths = "tests/ tests/a/ tests/a/b.py tests/a/c.py tests/b/ tests/d/ tests/d/e.py tests/d/sql_1.py tests/d/sql_2.py"

    ignored = [path for path in paths.split() if not tier.may_have(path)]

    assert ignored == ["tests/a/c.py", "tests/b/", "tests/d/sql_2.py"]


def test_the_soak_gets_only_further_seeds_and_sizes():
    def case(name, mark, **params):
        return SimpleNamespace(
            nodeid=f"{name}[{params}]", callspec=SimpleNamespace(params=params), get_closest_marker={mark: True}.get
        )

    features = [
        case("a", "long", pool="solo", seed=1),
        case("a", "slow", pool="prefork", seed=1),
        case("b", "long", size=10),
        case("c", "long", kind=1),
        case("c", "long", kind=2),
    ]
    further = [
        case("a", "long", pool="prefork", seed=0),
        case("a", "long", pool="solo", seed=2),
        case("b", "long", size=99),
    ]

    assert searches.further_cases(further[:1] + features + further[1:]) == further


@pytest.mark.parametrize(("larger", "smaller"), searches.LARGER_FORMS.items())
def test_a_larger_form_has_a_smaller_one_and_is_no_test_of_the_three_steps(larger, smaller):
    assert (ROOT / larger).exists()
    assert (ROOT / smaller).exists()
    assert not tiers.STEPS.may_have(larger)


def test_make_test_installs_the_group_test_and_what_the_demo_needs():
    def listed(name):
        return set(re.search(rf"{name} :=(.*)", (ROOT / "Makefile").read_text().replace("\\\n", ""))[1].split())

    group = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["test"]

    needed = required_by(group) - listed("DEMO_PACKAGES")
    assert listed("TEST_PACKAGES") == needed
