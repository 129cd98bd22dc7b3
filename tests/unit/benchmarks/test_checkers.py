"""`python -m benchmarks check` measures checkers on valid histories, so every verdict must be `valid`."""

import random
import sys

import pytest
from typer.testing import CliRunner

from benchmarks.__main__ import app
from benchmarks.checkers import CASES, register_history, run, transaction_history
from benchmarks.porcupine import run as run_contests
from quorate.check import brute_force, model_named, txn
from quorate.kernel.errors import UsageError


def test_generated_registers_are_linearizable():
    for seed in range(20):
        assert brute_force(model_named("kv"), register_history(7, random.Random(seed), process_count=3, key_count=1))


@pytest.mark.parametrize("kind", ["list-append", "rw-register"])
def test_generated_transactions_are_strictly_serializable(kind):
    for seed in range(10):
        history = transaction_history(6, random.Random(seed), kind, process_count=3)
        assert txn.check_exactly(history, kind, "strict-serializable").verdict == "valid"


@pytest.mark.slow
def test_every_case_runs_with_the_correct_verdict():
    rows = {row.name: row for row in run(scale=0.001)}
    assert len(rows) == len(CASES)
    assert rows["register, a write is lost"].answer == "invalid"
    assert all("invalid" not in row.answer for name, row in rows.items() if name != "register, a write is lost")
    assert rows["list-append"].answer == "0 levels refuted"


def test_an_unknown_case_is_refused():
    with pytest.raises(UsageError, match="list-append"):
        list(run(only="paxos"))


def test_an_unknown_part_is_refused_before_anything_is_measured():
    result = CliRunner().invoke(app, ["parts", "clocks", "engines"])
    assert result.exit_code == 2
    assert "unknown part 'engines'" in result.output


JUDGE = """#!{python}
import sys
from pathlib import Path
from quorate.check import History, check
for path in sys.argv[3:]:
    history = History.from_lines(Path(path).read_text().splitlines())
    verdict = check(history, sys.argv[1], explain=False).verdict
    print({verdict}, 0.001, 0.002)
"""


def _judge(tmp_path, verdict):
    binary = tmp_path / "judge"
    binary.write_text(JUDGE.format(python=sys.executable, verdict=verdict), "utf-8")
    binary.chmod(0o755)
    return binary


@pytest.mark.slow
def test_another_checker_is_compared_with_ours_for_each_history(tmp_path):
    """A checker with the same verdicts always agrees; one that accepts everything differs for invalid histories."""
    fair = next(iter(run_contests(_judge(tmp_path, "verdict"), scale=0.2, only="register, 10", rounds=1)))
    assert (fair.decided_count, fair.disagreement_count) == (fair.history_count, 0)
    assert fair.invalid_count > 0
    assert len(fair.ratios) == 1
    blind = next(iter(run_contests(_judge(tmp_path, "'valid'"), scale=0.2, only="register, 10", rounds=1)))
    assert blind.disagreement_count == blind.invalid_count > 0


def test_a_checker_without_verdicts_is_reported(tmp_path):
    with pytest.raises(UsageError, match="gave no verdicts"):
        list(run_contests(_judge(tmp_path, "verdict, 1"), scale=0.01, only="set", rounds=1))
    with pytest.raises(UsageError, match="no contest matches"):
        list(run_contests(_judge(tmp_path, "verdict"), only="paxos"))
