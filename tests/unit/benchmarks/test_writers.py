"""The benchmark of writers."""

import asyncio
import contextlib

import pytest

import quorate.sql
from benchmarks.writers import Bank, Case, Target, compare_writers

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_the_check_finds_a_lost_update(tmp_path):
    url = f"quorate:///bank?directory={tmp_path}"
    with contextlib.closing(quorate.sql.shared_client(url)), contextlib.closing(Bank(Target(url, 10))) as bank:
        bank.fill()
        bank.accounts(0)
        bank.pgbench(0)
        bank.check(2)
        bank.run("UPDATE accounts SET balance = balance - 1 WHERE id = 1")
        with pytest.raises(AssertionError, match="differences"):
            bank.check(2)


@pytest.mark.long
@pytest.mark.parametrize(("node_count", "is_exclusive"), [(3, False), (1, True)])
def test_both_workloads_run_on_both_systems(node_count, is_exclusive):
    lines, cases = [], [Case("accounts", 2, 1), Case("pgbench", 4, 0)]
    sizes = {"node_count": node_count, "row_count": 1000, "round_count": 2, "span_s": 0.3}
    asyncio.run(compare_writers(cases, lines.append, is_exclusive=is_exclusive, **sizes))
    assert [line.split(" | ")[:2] for line in lines[1:]] == [["| accounts", "2"], ["| pgbench", "4"]]
