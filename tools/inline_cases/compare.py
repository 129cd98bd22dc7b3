r"""Compare our verdicts with those that the tests of Elle and Jepsen expect.

Reads the output of `extract.clj`. Fails unless the differences are exactly those in `differences.txt`.

With Clojure and both checkouts, run:

    clojure tools/inline_cases/extract.clj elle/test/elle/{list_append,rw_register,closed_predicate}_test.clj \
      jepsen/jepsen/test/jepsen/{checker_test,tests/*}.clj | python tools/inline_cases/compare.py
"""

import sys
from collections import Counter
from pathlib import Path
from typing import Any

from quorate.check import BadHistory, Event, History, formats
from quorate.lab.histories import JudgeOptions, judge_named

MODELS = {"counter": "counter-bounds", "queue": "unordered-queue", "set": "set-full"}


def history_of(rows: list[dict[str, Any]]) -> History:
    """Return a history. The tests often omit calls; such operations are concurrent with all others, as in Elle."""
    calls, events, running = [], [], {}
    for place, row in enumerate(rows):
        fields = {"f": row.get("f") or "txn", "value": row.get("value"), "process": row.get("process", 0)}
        waiting = running.setdefault(fields["process"], [])
        if row["type"] == "invoke":
            fields["process"] = -1 - place if waiting else fields["process"]
            waiting.append(fields["process"])
        elif waiting:
            fields["process"] = waiting.pop(0)
        else:
            fields["process"] = -1 - place
            calls.append(fields | {"type": "invoke"})
        events.append(fields | {"type": row["type"]})
    return History(Event(index=index, **fields) for index, fields in enumerate(calls + events))


def verdict_of(case: dict[str, Any], model: str) -> str:
    """Return the worst verdict for the levels and anomalies of a case."""
    given = case["options"]
    keys = next((order for order in ("linearizable", "sequential") if given.get(f"{order}-keys?")), None)
    levels = given.get("consistency-models", ["strict-serializable"]) or []
    options = [JudgeOptions(level=level, keys=keys) for level in levels]
    if given.get("anomalies"):
        options.append(JudgeOptions(anomalies=tuple(given["anomalies"]), keys=keys))
    try:
        history = history_of(case["history"])
        if stated := given.get("transaction-order"):
            order = {int(index): (position,) for index, position in stated.items()}
            model, options = f"{model}-stated", [JudgeOptions(level=level, order=order) for level in levels]
        return min(judge_named(model).run(history, each).verdict for each in options)
    except BadHistory:
        return "malformed"


def main() -> int:
    """Print the counts for each file, and every difference that is new or gone."""
    counts, names, found = Counter(), Counter(), set()
    for _, case in formats.parse_edn(sys.stdin):
        file, *titles = case["place"]
        suite = file.removesuffix("_test.clj").replace("_", "-")
        name = " / ".join([suite, *titles])
        names[name] += 1
        if case.get("history") is None:
            found.add(f"{name}: not extracted")
            continue
        ours = verdict_of(case, MODELS.get(case["checker"], case["checker"]) if suite == "checker" else suite)
        theirs = {True: "valid", False: "invalid"}.get(case["valid"], "unknown")
        counts[suite, "agree" if ours == theirs else "differ"] += 1
        if ours != theirs:
            found.add(f"{name} ({names[name]}): theirs {theirs}, ours {ours}")
    lines = Path(__file__).with_name("differences.txt").read_text("utf-8").splitlines()
    known = {line for line in lines if line and not line.startswith("#")}
    for (suite, result), count in sorted(counts.items()):
        print(f"{suite}: {count} {result}")
    for line in sorted(found ^ known):
        print("new:" if line in found else "gone:", line)
    return int(found != known)


if __name__ == "__main__":
    sys.exit(main())
