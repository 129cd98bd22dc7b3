"""Long numeric arguments. `tests/contract` compares other forms with Redis."""

import sys

import pytest


@pytest.mark.parametrize("text", [f"{sys.float_info.max:.17f}", f"{-sys.float_info.min:.340f}"], ids=["large", "small"])
def test_any_score_can_be_written_without_an_exponent(driven, text: str) -> None:
    assert driven.do(f"ZADD z {text} member") == 1
    assert driven.do("ZSCORE z member") == float(text)
    assert driven.do(f"ZCOUNT z {text} {text}") == 1
    assert driven.do(f"ZADD z {text.ljust(513, '0')} member").code == "ERR"
