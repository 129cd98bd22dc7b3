"""Beside a real PostgreSQL, the finder works with only the files and dependencies of quorate-client."""

import zipfile

import pytest
from hatchling.builders.wheel import WheelBuilder

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.races.conftest import url  # noqa: F401
from tests.releases.trees import ROOT

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

WITHOUT_OTHER_PACKAGES = """
import os, sys
absent = "uvloop hiredis h11 lmdb anycrc lzf lupa snowballstemmer typer rich " + os.environ.get("ABSENT", "")
sys.modules.update(dict.fromkeys(absent.split()))
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("client")
    (wheel,) = WheelBuilder(str(ROOT / "distributions/client")).build(directory=str(folder), versions=["standard"])
    with zipfile.ZipFile(wheel) as files:
        files.extractall(folder / "site")
    (folder / "site/sitecustomize.py").write_text(WITHOUT_OTHER_PACKAGES)
    assert not [name for name in ("node", "sql/databases", "sql/tables") if (folder / "site/quorate" / name).exists()]
    return str(folder / "site")


def test_a_suite_of_django_with_tasks_is_searched_on_a_throwaway_server(project, site):
    project.rows = "sqlite://"

    report = project.find_in("Tasks", "--races-postgresql", "--races-html=races.html", status=1, PYTHONPATH=site)

    assert "<h1>Races and crashes</h1>" in (project.path / "races.html").read_text()
    assert "races: 2 of 2 writing requests covered, 2 new findings" in report, report


def test_a_suite_of_sqlalchemy_is_searched(project, site):
    report = project.run("alchemy_suite.py::test_flask", "--find-races", status=1, DRIVER="psycopg", PYTHONPATH=site)

    assert "race POST /bank/<int:number> -> account" in report, report


def test_the_missing_extra_is_named(project, site):
    assert "needs the extra `races`" in project.find("Basic", status=4, PYTHONPATH=site, ABSENT="apsw")
