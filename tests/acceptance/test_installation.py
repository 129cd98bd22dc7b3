"""Installs the project as a user does, with the newest dependencies, and runs it outside the checkout.

The git URL gives the last commit, and the wheel the present files. Both Pythons come from conda-forge.
"""

import os
import subprocess
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from quorate.lab.processes import program

pytestmark = [pytest.mark.long, pytest.mark.real]
ROOT = Path(__file__).parents[2]
PYTHONS = {"oldest": "python=3.14", "newest": "python"}
EMBEDDED = """
import sys, quorate.sql, quorate.sync
assert quorate.__file__.startswith(sys.prefix)
with quorate.sync.open("store") as db:
    print(db.increment("starts"), quorate.sql.open(db, "shop").execute("SELECT 1 + 1").fetchall())
"""


def run(directory, *command):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module", params=PYTHONS)
def python(request, tmp_path_factory):
    home = tmp_path_factory.mktemp(request.param) / "python"
    options = ["--quiet", "--yes", "--no-pyc", "--override-channels", "--channel", "conda-forge", "--prefix", home]
    run(home.parent, program("micromamba", package="micromamba"), "create", *options, PYTHONS[request.param])
    return home / "bin" / "python"


@pytest.fixture(params=["wheel", "git"])
def url(request, tmp_path):
    if request.param == "git":
        return ROOT.as_uri().replace("file://", "git+file://localhost")
    (wheel,) = WheelBuilder(str(ROOT)).build(directory=str(tmp_path), versions=["standard"])
    return Path(wheel).as_uri()


def test_a_plain_install_runs_a_store_and_its_extra_runs_the_demo(python, url, tmp_path):
    run(tmp_path, python, "-m", "venv", "venv")
    run(tmp_path, "venv/bin/pip", "install", "--no-compile", f"quorate-db @ {url}")
    assert [run(tmp_path, "venv/bin/python", "-c", EMBEDDED) for _ in range(2)] == ["1 [(2,)]\n", "2 [(2,)]\n"]

    run(tmp_path, "venv/bin/pip", "install", "--no-compile", f"quorate-db[demo] @ {url}")
    assert "VALID" in run(tmp_path, "venv/bin/quorate", "demo")
    assert "acknowledged orders exist" in (tmp_path / "demo" / "report.html").read_text()
