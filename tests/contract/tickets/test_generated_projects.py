"""Generated projects keep the promise of tickets, and the generator finds what release 0.4.0 got wrong."""

import os
import sys

import pytest

from tests.contract.tickets.generator import verdicts
from tests.contract.tickets.generator.projects import (
    Step,
    generate,
    generate_backlog,
    generate_celery,
    generate_replacing,
)
from tests.releases.trees import FIFTH, source_tree
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Tenants, a database without tickets, a block that rolls back, a reader, a schedule, a preview and two failovers.
RICH_SEED = 138


@pytest.mark.parametrize("seed", search([RICH_SEED, 60, 347, *range(12)], quick_count=1))
@pytest.mark.promise("If and only if", "Rows once")
def test_each_committed_task_runs_and_no_other(tmp_path, seed):
    """NEWER_DJANGO_PYTHON may name a Python with another Django, psycopg and the requirements of Quorate."""
    project = generate(seed)
    python = os.environ.get("NEWER_DJANGO_PYTHON") if project.framework == "django" else None

    assert verdicts.run(project, tmp_path, python=python or sys.executable) == {}, project.describe()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_the_same_holds_for_a_backlog_of_short_tasks(tmp_path, seed):
    project = generate_backlog(seed)

    assert verdicts.run(project, tmp_path) == {}, project.describe()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_the_same_holds_for_the_tasks_of_celery(tmp_path, seed):
    pytest.importorskip("celery")
    project = generate_celery(seed)

    assert verdicts.run(project, tmp_path) == {}, project.describe()


@pytest.mark.parametrize("seed", search([2, 0, 1, *range(3, 9)], quick_count=1))
def test_the_same_holds_if_each_task_gets_a_new_process(tmp_path, seed):
    """The first seed has Celery on SQLAlchemy, without PgBouncer."""
    pytest.importorskip("celery")
    project = generate_replacing(seed)

    assert verdicts.run(project, tmp_path) == {}, project.describe()


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "kinds"),
    [
        (60, {verdicts.LOST, verdicts.ROLLED_BACK, verdicts.REPEATED, verdicts.CROSSED}),
        (347, {verdicts.LOST, verdicts.LOST_SILENTLY, verdicts.FAILED, verdicts.EXTRA_ATTEMPTS}),
    ],
)
def test_the_faults_of_the_last_release_are_found(tmp_path, seed, kinds):
    """The first seed loses the tasks of shards, and the second those of tenants."""
    project = generate(seed)
    if verdicts.FAILED in kinds:  # whether the drawn outage meets a running task depends on the machine
        project.steps.append(Step([], 0, "restart PostgreSQL during a task"))
    found = verdicts.run(project, tmp_path, tree=source_tree(FIFTH), patience_s=40)

    assert found.keys() >= kinds
