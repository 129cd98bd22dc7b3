"""SLOWLOG and LATENCY, and who may use the commands for monitoring."""

import pytest

from quorate.kernel import MILLISECOND, SECOND


def test_the_slow_log_keeps_the_newest_batches_above_its_threshold(desk):
    admin = desk.connect_admin()
    desk.ask(admin, "CONFIG SET slowlog-log-slower-than 5000 slowlog-max-len 2")
    for span_ms in (7, 6, 5, 4):
        desk.server.timings.record_batch("write", 2, ["SET", "SET"], {"apply": span_ms * MILLISECOND})
    assert desk.ask(admin, "SLOWLOG GET 1").endswith(
        b"*2\r\n$3\r\nSET\r\n$26\r\n(batch of 2: apply 5.0 ms)\r\n$0\r\n\r\n$0\r\n\r\n"
    )
    assert desk.ask(admin, "SLOWLOG GET -1").startswith(b"*2\r\n")
    desk.ask(admin, "SLOWLOG RESET", "CONFIG SET slowlog-log-slower-than -1")
    desk.server.timings.record_batch("write", 1, [], {"apply": SECOND})
    assert desk.ask(admin, "SLOWLOG LEN") == b":0\r\n"


def test_latency_keeps_the_longest_spike_of_each_second(desk):
    admin, now = desk.connect_admin(), desk.clock.wall_ns() // SECOND
    for spans_ms in ([300, 200], [100], [99]):
        for span_ms in spans_ms:
            desk.server.timings.record("sync", span_ms * MILLISECOND)
        desk.clock.advance(SECOND)
    assert desk.ask(admin, "LATENCY HISTORY sync") == b"*2\r\n*2\r\n:%d\r\n:300\r\n*2\r\n:%d\r\n:100\r\n" % (
        now,
        now + 1,
    )
    assert desk.ask(admin, "LATENCY LATEST").endswith(b":100\r\n:300\r\n")
    assert desk.ask(admin, "LATENCY HISTORY x", "LATENCY RESET x", "LATENCY RESET") == b"*0\r\n:0\r\n:1\r\n"


@pytest.mark.parametrize("line", ["SLOWLOG GET -2", "CONFIG SET slowlog-max-len -1", "CONFIG SET slowlog-max-len x"])
def test_wrong_numbers_are_refused(desk, line):
    assert desk.ask(desk.connect_admin(), line).startswith(b"-ERR")


@pytest.mark.parametrize("line", ["SLOWLOG RESET", "LATENCY RESET", "QUORATE.REPORT"])
def test_only_admin_resets_and_gets_reports(desk, line):
    desk.server.report = lambda: b"{}"
    assert desk.ask(desk.connect(), line).startswith(b"-NOPERM")


def test_every_request_of_a_slow_batch_is_counted_but_few_are_logged(desk, caplog):
    caplog.set_level("INFO", "quorate.slow")
    for _ in range(11):
        desk.server.timings.record_batch("read", 3, ["GET"], {"serve": SECOND})
        desk.clock.advance(SECOND)
    assert desk.server.timings.histograms["read", ""].sum_ns == 33 * SECOND
    assert len(caplog.records) == 2
