"""`quorate backup verify` passes only for a repository from which the site would come back."""

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.node.backups import Repository, open_objects
from quorate.node.backups.repository import to_date
from tests.unit.node.backups.test_postgresql_reach import Site

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def site(tmp_path):
    return Site(Repository(open_objects(str(tmp_path)))).fill("Ns")


def verify(directory):
    result = CliRunner().invoke(app, ["backup", "verify", str(directory)])
    return result.exit_code, result.output.strip()


def test_verify_names_the_time_that_a_repository_reaches(site, tmp_path):
    """One to which nothing has been written for months is sound too."""
    status, text = verify(tmp_path)
    assert (status, text.rpartition("; ")[2]) == (0, f"a restore reaches {to_date(site.last.time_us)}")


def test_verify_fails_for_a_missing_block(site, tmp_path):
    site.repository.objects.delete(f"blocks/{next(iter(site.newest.blocks))}")
    status, text = verify(tmp_path)
    assert (status, "missing" in text) == (1, True)


def test_verify_fails_if_the_newest_backup_lacks_postgresql(site, tmp_path):
    site.repository.add(replace(site.newest, number=site.number + 1, postgresql=None))
    status, text = verify(tmp_path)
    assert (status, "lacks PostgreSQL" in text) == (1, True)
