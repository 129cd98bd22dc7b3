"""`quorate lab check` without a model: what it detects, Elle's options, and its page."""

import random

import pytest
from typer.testing import CliRunner

from benchmarks.checkers import transaction_history
from quorate.check import History, Operation, txn
from quorate.cli.app import app
from quorate.lab.histories import write_history


def check(tmp_path, rows, *options, notation="edn"):
    """Check operations (function, value, result) that different processes make one after the other."""
    operations = [
        Operation(process=at, f=f, value=value, result=result, call=2 * at, done=2 * at + 1)
        for at, (f, value, result) in enumerate(rows)
    ]
    path = tmp_path / "history.log"
    path.write_text("\n" + "\n".join(write_history(History.from_operations(operations), notation)))
    result = CliRunner().invoke(app, ["lab", "check", str(path), *map(str, options)])
    return " ".join(result.output.split()) + str(result.exception)


def txns(*texts):
    """Return transactions for texts such as "wx1 ry_"."""
    rows = ([[f, key, None if value == "_" else int(value)] for f, key, value in text.split()] for text in texts)
    return [("txn", steps, steps) for steps in rows]


@pytest.mark.parametrize("notation", ["edn", "jsonl"])
@pytest.mark.parametrize(
    ("model", "rows"),
    [
        ("cas-register", [("write", 1, 1), ("cas", [1, 2], True)]),
        ("put-get-append", [("get", None, ""), ("append", "a", None), ("get", None, "a")]),
        ("kv", [("get", None, None), ("append", "a", None), ("get", None, "a")]),
        ("counter", [("read", None, 0), ("add", 2, 2)]),
        ("set-full", [("add", 2, 2), ("read", None, [2])]),
        ("total-queue", [("enqueue", 2, 2), ("drain", None, [2])]),
        (
            "kafka",
            [("send", [["send", 1, 5]], [["send", 1, [0, 5]]]), ("poll", [["poll"]], [["poll", {"1": [[0, 5]]}]])],
        ),
        ("list-append", [("txn", *[[["r", 1], ["append", 1, 1]]] * 2)]),
        ("closed-predicate", [("txn", *[[["insert", "x", 1], ["delete", "x"]]] * 2)]),
        ("rw-register", txns("wx1", "rx1")),
    ],
)
def test_format_and_model_are_detected_and_named(tmp_path, notation, model, rows):
    output = check(tmp_path, rows, notation=notation)
    assert f"format {notation}, model {model} " in output
    assert " valid: " in output


@pytest.mark.parametrize(
    ("texts", "options", "expected"),
    [
        (("wx1", "wx2", "rx1"), "--level PL-3 --keys sequential", " valid"),
        (("wx1", "wx2", "rx1"), "--level PL-3 --keys linearizable", "invalid: cyclic-versions"),
        (("wx1", "rx_"), "--level PL-3 --keys linearizable", "invalid: cyclic-versions"),
        (("wx1", "rx1 ry1", "wx2 wy1"), "--anomalies G2", " valid"),
        (("wx1", "rx1 ry1", "wx2 wy1"), "--anomalies G2 --keys linearizable", "invalid: g-single"),
        (("wx1 ry1", "wx2 wy1"), "--anomalies G1 --keys linearizable", "invalid: g1c"),
        (("rx_ wx1", "rx_ wx2"), "--level update-atomic", "invalid: lost-update"),
        (("rx_ wx1", "rx_ wx2"), "--level causal-cerone", " valid"),
        (("wx1", "rx1 wy1", "ry1 rx_"), "--level causal-cerone", "invalid"),
        (("rx1",) * 12, "", "garbage-read (12)"),
        (("wx1",), "--anomalies G9", "unknown anomaly 'g9'"),
        (("wx1",), "--model kv --keys sequential", "--keys needs --model rw-register"),
    ],
)
def test_the_options_of_elle_change_the_question(tmp_path, texts, options, expected):
    assert expected in check(tmp_path, txns(*texts), *options.split())


@pytest.mark.parametrize("keys", ["sequential", "linearizable"])
def test_a_true_assumption_about_keys_refutes_nothing(keys):
    history = transaction_history(150, random.Random(1), "rw-register")
    unanswered = [["r", key, None] for key in range(8)]
    history.append(Operation(process=0, f="txn", value=unanswered, outcome="info", call=10_000))
    assert txn.judge_levels(history, "rw-register", [], keys=keys)[0].refuted == ()


def test_the_page_shows_only_the_witness_with_its_lines_and_its_cycle(tmp_path):
    page = tmp_path / "page.html"
    assert "line 5: T1 process 1" in check(tmp_path, txns("wz1", "wx1 w<1", "rx1 r<_"), "--html", page)
    for text in ("2 of 3 operations", ">line 7<", ">T2<", ">wr<", ">rw<", "&lt;"):
        assert text in page.read_text()
    assert ">line 3<" not in page.read_text()
