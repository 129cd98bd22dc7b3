"""Django's own tests, from its sdist, on an embedded store."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.suites import check_results, from_index

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.soak]

SDIST = ("django==5.2.20", "37a2895b4039ad388ffc8fb62603aba497b0c2fe884eb40ead3e8ad7a3ccad57")
HERE = Path(__file__).parent
# The labels of Django's tests, and how many of them pass.
PARTS = {
    "queries": (
        """queries basic lookup expressions expressions_case expressions_window aggregation aggregation_regress
        annotations db_functions model_fields bulk_create update delete get_or_create raw_query prefetch_related
        select_related timezones""",
        2_527,
    ),
    "transactions": ("transactions transaction_hooks backends select_for_update multiple_database servers", 408),
    "migrations": ("migrations migrate_signals migration_test_data_persistence", 788),
    "schema": ("schema constraints indexes introspection inspectdb", 329),
    "cache": (
        """cache_cases cache.tests.CreateCacheTableForDBCacheTests
        sessions_tests.tests.CacheSessionTests sessions_tests.tests.CacheDBSessionTests""",
        192,
    ),
}
RUNS = [(engine, part) for engine in ("quorate.django", "quorate.django.db") for part in PARTS]
# Django skips the tests of row locks for the other engine.
PARTS["locks"] = ("select_for_update get_or_create", 82)
PARTS["relations"] = (
    """many_to_many many_to_one one_to_one m2m_through model_inheritance generic_relations composite_pk custom_pk
    delete_regress force_insert_update field_defaults fixtures fixtures_regress async
    serializers.test_data serializers.test_natural test_runner.tests.AutoIncrementResetTest""",
    763,
)
RUNS += [("quorate.django", "locks"), ("quorate.django", "relations")]


@pytest.mark.parametrize(("engine", "part"), RUNS)
def test_only_known_tests_of_django_fail(engine, part, tmp_path):
    source, (labels, passed_count) = from_index(*SDIST, sdist=True, is_isolated=True), PARTS[part]
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(HERE), str(source)]),
        "SUITE_DIRECTORY": str(tmp_path),
        "SUITE_ENGINE": engine,
        "TMPDIR": str(tmp_path),
    }
    command = [sys.executable, "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput", *labels.split()]

    subprocess.run(command, cwd=source / "tests", env=environment, timeout=3_000, check=False)

    results = json.loads((tmp_path / "results.json").read_text())
    check_results(results, HERE / "django.txt", HERE / f"{engine}.txt", passed_count_min=passed_count)
