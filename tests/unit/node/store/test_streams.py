"""Streams where they differ from Redis: time, limits and sessions. `tests/contract` compares the rest with Redis."""

import asyncio

import pytest

from quorate.kernel import RequestKey
from quorate.node.store import KeyedRows, Limits


def test_ids_and_idle_times_follow_log_time(driven) -> None:
    """A new leader whose clock is behind must not produce a lower ID."""
    assert driven.do("XADD s * f v") == b"1000000-0"
    driven.now_ms -= 5_000
    assert driven.do("XADD s * f v") == b"1000000-1"
    driven.do("XGROUP CREATE s g 0")
    driven.do("XREADGROUP GROUP g ann COUNT 1 STREAMS s >")
    assert driven.ask("XPENDING s g - + 9", wall_ms=1_000_070) == [[b"1000000-0", b"ann", 70, 1]]
    for driven.now_ms, claimed in ((1_000_099, []), (1_000_100, [b"1000000-0"])):
        assert driven.do("XCLAIM s g bob 100 1000000-0 JUSTID") == claimed


def test_a_full_stream_accepts_only_entries_that_make_room(drive) -> None:
    driven, value = drive(Limits(stream_bytes_max=10_000)), "x" * 3_000
    for _ in range(3):
        driven.do(f"XADD s * f {value}")
    assert driven.do(f"XADD s MAXLEN 9 * f {value}").code == "TOOLARGE"
    assert isinstance(driven.do(f"XADD s MAXLEN 2 * f {value}"), bytes)
    assert isinstance(driven.do(f"XADD s * f {value}"), bytes)


@pytest.mark.parametrize(
    ("limits", "line"),
    [
        (Limits(command_element_count_max=300), "XRANGE s - +"),
        (Limits(command_element_count_max=300), "XREADGROUP GROUP g new STREAMS t s > >"),
        (Limits(command_element_count_max=600), "XAUTOCLAIM s g new 0 -"),
        (Limits(command_element_count_max=100), "COPY s u"),
        (Limits(stream_record_count_max=40), "XREADGROUP GROUP g c STREAMS t s > >"),
        (Limits(stream_record_count_max=32), "XCLAIM s g c 0 1-50 FORCE"),
        (Limits(stream_record_count_max=32), "XGROUP CREATECONSUMER s g new"),
        (Limits(stream_record_count_max=32), "XGROUP CREATE s new 0"),
    ],
)
def test_a_command_above_a_limit_changes_nothing(driven, limits: Limits, line: str) -> None:
    for setup in ["XADD s 1-* f v"] * 60 + ["XADD t 1 f v", "XGROUP CREATE s g 0", "XGROUP CREATE t g 0"]:
        driven.do(setup)
    driven.do("XREADGROUP GROUP g c COUNT 30 STREAMS s >")
    before = [driven.do(f"XINFO STREAM {key} FULL") for key in "st"]
    driven.store.limits = limits
    assert driven.do(line).code == "TOOLARGE"
    driven.store.limits = Limits()
    assert [driven.do(f"XINFO STREAM {key} FULL") for key in "st"] == before


def test_a_repeated_read_gets_the_same_reply_after_a_restart(driven) -> None:
    driven.do("XADD s 1 f v")
    driven.do("XGROUP CREATE s g 0")
    driven.store.sessions.open(1)
    first = driven.do("XREADGROUP GROUP g c STREAMS s >", key=RequestKey(1, 1))
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    again = driven.do("XREADGROUP GROUP g c STREAMS s >", key=RequestKey(1, 1))
    assert again == first and type(again) is KeyedRows
