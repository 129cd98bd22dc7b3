"""Invalid histories and unreadable files had one exit status; empty files were valid."""

import json

import pytest

from quorate.check import History, Operation, workloads
from quorate.check.txn import judge_levels
from quorate.cli.app import main


def rows(*events):
    return "\n".join(
        json.dumps({"process": process, "type": kind, "f": f, "value": value}) for process, kind, f, value in events
    )


VALID = rows((0, "invoke", "write", 1), (0, "ok", "write", 1))
INVALID = rows((0, "invoke", "read", None), (0, "ok", "read", 7))
UNKNOWN = rows((0, "invoke", "add", 1), (0, "ok", "add", 1))


@pytest.mark.parametrize(
    ("text", "options", "status"),
    [
        (VALID, [], 0), (INVALID, [], 1), (UNKNOWN, ["--model", "set-full"], 2), ("", [], 3), ("{", [], 3),
        ("", ["--stream"], 3), ('{"process":"nemesis","type":"info","f":"cut"}', [], 3), (VALID, ["--nothing"], 3),
        (VALID, ["--model", "nothing"], 3), (None, [], 3),
        (VALID, ["--level", "nope"], 3), (VALID, ["--level", "serializable", "--stream"], 3),
        (VALID, ["--budget", "-1"], 3),
    ],
)  # fmt: skip
def test_each_outcome_of_check_has_its_status(tmp_path, monkeypatch, capsys, text, options, status):
    path = tmp_path / "history.jsonl"
    if text is not None:
        path.write_text(text, "utf-8")
    monkeypatch.setattr("sys.argv", ["quorate", "lab", "check", str(path), *options])
    with pytest.raises(SystemExit) as caught:
        main()
    assert (caught.value.code or 0) == status
    capsys.readouterr()


def test_a_set_of_which_nothing_was_read_back_is_unknown():
    early = rows((0, "invoke", "read", None), (0, "ok", "read", []), (0, "invoke", "add", 1), (0, "ok", "add", 1))
    assert workloads.check_set_full(History.from_lines(early.splitlines())).verdict == "unknown"
    late = rows((0, "invoke", "read", None), (0, "ok", "read", [1]), (0, "invoke", "add", 2), (0, "ok", "add", 2))
    finding = workloads.check_set_full(
        History.from_lines([*VALID.replace("write", "add").splitlines(), *late.splitlines()])
    )
    assert (
        finding.explanation == "1 elements read and kept, 0 of them read late; 1 were acknowledged after the last read"
    )


@pytest.mark.parametrize("kind", ["rw-register", "list-append"])
def test_causal_transactions_follow_the_order_of_each_process(kind):
    write, nothing = ("w", None) if kind == "rw-register" else ("append", [])
    steps = [[[write, "x", 1]], [["r", "x", nothing]]]
    session = [
        Operation(process=0, f="txn", value=s, result=s, call=2 * n, done=2 * n + 1) for n, s in enumerate(steps)
    ]
    assert judge_levels(session, kind, ["causal"])[1]["causal"].verdict == "invalid"
