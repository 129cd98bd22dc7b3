"""Django's own tests, from its sdist, on an embedded store."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.suites import check_results, from_index

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SDIST = ("django==5.2.20", "37a2895b4039ad388ffc8fb62603aba497b0c2fe884eb40ead3e8ad7a3ccad57")
HERE = Path(__file__).parent
POSTGRES = "aggregates array bulk_update constraints functions hstore indexes operations search trigram unaccent"
# The labels of Django's tests, and how many of them pass.
PARTS = {
    "queries": (
        """queries basic lookup expressions expressions_case expressions_window aggregation aggregation_regress
        annotations db_functions model_fields bulk_create update delete get_or_create raw_query prefetch_related
        select_related timezones""",
        2_565,
    ),
    # The other tests of `backends` are about the drivers of Django's own engines.
    "locks": (
        """transactions transaction_hooks backends.tests backends.base backends.test_utils select_for_update
        multiple_database servers""",
        373,
    ),
    "migrations": ("migrations migrate_signals migration_test_data_persistence", 789),
    "schema": ("schema constraints indexes introspection inspectdb", 356),
    "cache": (
        """cache_cases cache.tests.CreateCacheTableForDBCacheTests
        sessions_tests.tests.CacheSessionTests sessions_tests.tests.CacheDBSessionTests""",
        191,
    ),
    "relations": (
        """many_to_many many_to_one one_to_one m2m_through model_inheritance generic_relations composite_pk custom_pk
        delete_regress force_insert_update field_defaults fixtures fixtures_regress async
        serializers.test_data serializers.test_natural test_runner.tests.AutoIncrementResetTest""",
        799,
    ),
    "ordering": (
        """distinct_on_fields ordering dates datetimes extra_regress filtered_relation null_fk_ordering datatypes
        custom_lookups foreign_object model_regress reserved_names string_lookup validation xor_lookups""",
        338,
    ),
    "postgres": (" ".join(f"postgres_tests.test_{name}" for name in POSTGRES.split()), 403),
}


@pytest.mark.parametrize("part", PARTS)
def test_only_known_tests_of_django_fail(part, tmp_path):
    source, (labels, count) = from_index(*SDIST, sdist=True, is_isolated=True), PARTS[part]
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(HERE), str(source)]),
        "SUITE_DIRECTORY": str(tmp_path),
        "TMPDIR": str(tmp_path),
    }
    command = [sys.executable, "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput", *labels.split()]

    subprocess.run(command, cwd=source / "tests", env=environment, timeout=3_000, check=False)

    results = json.loads((tmp_path / "results.json").read_text())
    check_results(results, HERE / "quorate.django.postgresql.txt", passed_count_min=count)
