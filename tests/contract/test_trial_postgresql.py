"""A trial of the PostgreSQL that the nodes run."""

import io

import pytest
from rich.console import Console

from quorate.base.env import parse_address
from quorate.kernel import seconds
from quorate.lab import TrialOptions, run_trial
from quorate.lab.systems.quorate_postgresql import QuoratePostgresqlSystem
from quorate.node.process.config_file import load_config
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


# A login at the read port takes six barriers, which are slow on a busy machine.
_TIMEOUT_S = 5


class _WithoutTheWait(QuoratePostgresqlSystem):
    """A planted bug: the reports go straight to the server of their node."""

    async def setup(self, directory, nodes, links):
        await super().setup(directory, nodes, links)
        for node in nodes:
            self._read_ports[node] = parse_address(load_config(directory / f"node-{node}.toml").postgresql.server, "")


def _reports(tmp_path, faults, **changes):
    options = {"node_count": 3, "duration": seconds(35), "fault_duration": seconds(7)} | changes
    return TrialOptions(
        system="quorate-postgresql",
        workload="reports",
        worker_count=2 * options["node_count"],
        rate_per_second=40,
        faults=faults,
        timeout=seconds(_TIMEOUT_S),
        output=tmp_path,
        **options,
    )


@pytest.mark.long
@pytest.mark.parametrize("node_count", [3, 5])
def test_no_report_is_stale_or_shows_a_lost_element_while_the_primary_is_cut_off(tmp_path, node_count):
    options = _reports(tmp_path, ("isolate-leader",), node_count=node_count)
    result = run_trial(options, system=QuoratePostgresqlSystem(timeout_s=_TIMEOUT_S))
    assert result.verdict != "invalid", result.reason
    expect_in_time(result.verdict == "valid", result.reason)
    expect_in_time(len({seen.node for _at_ns, seen in result.leaders} - {None}) > 1, "a failover")


@pytest.mark.long
def test_a_planted_stale_report_is_found(tmp_path):
    options = _reports(tmp_path, ("isolate-leader",), duration=seconds(20), fault_duration=seconds(15))
    result = run_trial(options, system=_WithoutTheWait(timeout_s=_TIMEOUT_S), console=Console(file=io.StringIO()))
    assert result.verdict == "invalid"
    assert "a stale report lacks" in result.reason
