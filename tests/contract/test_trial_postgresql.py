"""A trial of the PostgreSQL that the nodes run."""

import io

import pytest
from rich.console import Console

from quorate.kernel import seconds
from quorate.lab import TrialOptions, run_trial
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_transactions_stay_strictly_serializable_while_the_proxies_cut_off_the_primary(tmp_path):
    """If the connections of PostgreSQL bypassed the proxies, there would be no failover."""
    options = TrialOptions(
        system="quorate-postgresql",
        workload="transactions",
        node_count=3,
        worker_count=6,
        rate_per_second=40,
        faults=("isolate-leader",),
        fault_duration=seconds(7),
        duration=seconds(12),
        output=tmp_path,
    )
    result = run_trial(options, console=Console(file=io.StringIO()))
    assert result.verdict == "valid", result.reason
    assert (tmp_path / "logs" / "node-1-postgresql.log").exists()
    expect_in_time(len({seen.node for _at_ns, seen in result.leaders} - {None}) > 1, "a failover")
