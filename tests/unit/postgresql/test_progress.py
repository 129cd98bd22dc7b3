"""Which standbys could take over at once, and when a process of the server counts as working."""

from types import SimpleNamespace

import pytest

from quorate.postgresql.health.lags import Lags, Sender
from quorate.postgresql.supervisor import checkpoints, progress

MIB = 1 << 20


def after_looks(rate_bytes, flushed_delay_s, replayed_delay_s):
    """Node 2 has these delays, and node 3 has none."""
    lags = Lags()
    for now_s in (count / 2 for count in range(100, 120)):
        end, flushed, replayed = (
            int((now_s - delay_s) * rate_bytes) for delay_s in (0, flushed_delay_s, replayed_delay_s)
        )
        lags.note(now_s, end, [Sender(2, 20, flushed, replayed), Sender(3, 30, end, end)])
    return lags


@pytest.mark.parametrize(
    ("rate_bytes", "delay_s", "current"),
    [(5 * MIB, 1, (3, 2)), (50 * MIB, 1, (3, 2)), (100 * MIB, 1, (3,)), (1_000, 5, (3,))],
    ids=["usual", "peak", "many bytes", "few bytes on a slow disk"],
)
def test_a_standby_is_current_if_its_replay_is_behind_by_few_bytes_and_little_time(rate_bytes, delay_s, current):
    lags = after_looks(rate_bytes, 0, delay_s)

    assert (lags.current, lags.streaming(60), lags.slow_senders) == (current, (2, 3), ())


def test_a_stop_does_not_wait_for_a_standby_that_has_stopped_receiving():
    assert after_looks(1_000, 5, 5).slow_senders == (20,)


class Process:
    """It is also the clock."""

    def __init__(self, monkeypatch, *, polls):
        self.now_s, self.used_s, self.wait_count = 0.0, 7.0, None
        monkeypatch.setattr(progress, "processor_s", lambda _pid: self.used_s)
        monkeypatch.setattr(progress, "disk_wait_count", lambda _pid: self.wait_count)
        self.progress = progress.Progress(lambda: [1], self, lambda: None, polls=polls)

    def since(self, moment_s):
        return self.now_s - moment_s

    def longest_idle_s(self, *, share=0.0, wakes=None):
        idle = []
        for count in range(120):
            self.now_s += 0.5
            self.used_s += share / 2
            self.wait_count = None if wakes is None else count * wakes
            idle.append(self.progress.idle_s())
        return max(idle)


@pytest.mark.parametrize(
    ("polls", "work", "is_working"),
    [
        (False, {"share": 0.01}, True),
        (True, {"share": 0.01}, False),
        (True, {"share": 0.05}, True),
        (True, {"wakes": 3}, True),
        (False, {"wakes": 0}, False),
        (False, {}, False),
    ],
    ids=["slow checkpoint", "idle recovery", "slow recovery", "slow disk", "hanging disk", "frozen"],
)
def test_a_process_works_while_it_computes_or_its_disk_answers(monkeypatch, polls, work, is_working):
    idle_s = Process(monkeypatch, polls=polls).longest_idle_s(**work)

    assert idle_s < 4 if is_working else idle_s > 55


@pytest.mark.parametrize(
    ("durations_s", "count"), [([0.1, 0.1], 1), ([200, 20, 0.5, 0.1], 3), ([30] * 9, 4)], ids=["idle", "usual", "peak"]
)
def test_the_checkpoint_before_a_stop_is_repeated_until_it_is_short_but_not_forever(monkeypatch, durations_s, count):
    clock, left_s = Process(monkeypatch, polls=False), list(durations_s)

    def complete(*_arguments):
        clock.now_s += left_s.pop(0)

    monkeypatch.setattr(checkpoints, "complete_checkpoint", complete)
    checkpoints.shorten_stop(SimpleNamespace(clock=clock), 4, lambda: True)

    assert len(durations_s) - len(left_s) == count
