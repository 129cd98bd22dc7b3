"""The operation that was reported for a bad history was mostly innocent: 72 of 79 published logs."""

import json
import random

import pytest
from typer.testing import CliRunner

from quorate.check import BUDGET_DEFAULT, Recipe, brute_force, check, generate, model_named
from quorate.check.history import NEVER, Operation
from quorate.cli.app import app


def prefix(operations, done):
    """What was called until an answer; later answers are not known yet."""
    return [
        o
        if o.done <= done
        else Operation(process=o.process, f=o.f, key=o.key, value=o.value, outcome="info", call=o.call)
        for o in operations
        if o.call < done
    ]


def test_the_shortest_beginning_without_an_order_ends_with_the_reported_operation():
    model = model_named("cas-register")
    choices = [("read", None, [None, 0, 1, 2]), ("write", 1, ()), ("write", 2, ()), ("cas", [1, 2], [True, False])]
    count = 0
    for seed in range(60):
        rng = random.Random(seed)
        recipe = Recipe(operation_count=7, process_count=3, crash_chance=0.1, lie_chance=0.3)
        operations = generate(rng, model, lambda rng: rng.choice(choices), recipe)
        finding = check(operations, model, budget=BUDGET_DEFAULT)
        if finding.verdict == "invalid":
            count += 1
            answers = sorted(o.done for o in operations if o.outcome == "ok" and o.done != NEVER)
            assert finding.blame.done == next(d for d in answers if not brute_force(model, prefix(operations, d))), seed
    assert count > 15


@pytest.mark.parametrize("options", [(), ("--stream",)])
def test_the_first_fault_of_all_keys_is_reported_with_its_line(tmp_path, options):
    """Key x has fewer operations and is judged first, but key y fails earlier."""
    rows = []
    for key, f, value in [("y", "write", 1), ("y", "write", 2), ("y", "read", 1), ("y", "read", 2), ("x", "read", 9)]:
        rows.append({"process": 0, "type": "invoke", "f": f, "key": key, "value": value if f == "write" else None})
        rows.append({"process": 0, "type": "ok", "f": f, "key": key, "value": value})
    path = tmp_path / "history.jsonl"
    path.write_text("\n\n".join(json.dumps(row) for row in rows), "utf-8")
    result = CliRunner().invoke(app, ["lab", "check", str(path), *options])
    assert result.exit_code == 1
    assert '→ line 11: process 0: read of key "y" answered 1' in result.stdout
