"""The saga checker on known histories: `a` does a step, `-a` undoes it, `?` has no answer, `!` did not happen."""

import pytest

from quorate.check import Operation
from quorate.check.workloads import check_saga

HISTORIES = {
    "valid": [
        "a b c succeeded",
        "a? a b b c succeeded",
        "failed",
        "a b? -b -b -a cancelled",
        "a -b -a failed",
        "a b! -a failed",
    ],
    "invalid": [
        *("a b succeeded", "b a c succeeded", "a b c -c succeeded", "a b c? succeeded", "a b a c succeeded"),
        *("a b -a -b failed", "a b? -a failed", "a -a? failed", "a -a a failed", "a -c -b -a failed", "failed a"),
    ],
    "unknown": ["", "a b"],
}


@pytest.mark.parametrize(
    ("verdict", "text"), [(verdict, text) for verdict, texts in HISTORIES.items() for text in texts]
)
def test_the_verdict(verdict: str, text: str) -> None:
    history = [
        Operation(
            process=0,
            f="end" if word.endswith("ed") else "undo" if word[0] == "-" else "do",
            value=word.strip("-?!"),
            outcome={"?": "info", "!": "fail"}.get(word[-1], "ok"),
            call=index,
        )
        for index, word in enumerate(text.split())
    ]
    assert check_saga(history, steps="abc").verdict == verdict
