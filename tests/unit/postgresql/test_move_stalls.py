import pytest

from quorate.postgresql.moves.pacing import Looks, Marks, Pace, Stall, StreamState, TableCopy

RUNNING = StreamState(exists=True, is_enabled=True, table_count=2, copied_count=2, is_connected=True, confirmed_lsn="1")


def first_stuck_second(state_at):
    stall = Stall()
    return next((second for second in range(3_600) if stall.is_stuck(state_at(second), second)), None)


def test_a_large_transaction_or_table_is_not_stuck():
    assert first_stuck_second(lambda _second: RUNNING) is None
    assert first_stuck_second(lambda second: RUNNING._replace(copied_count=1, error_count=second // 2_000)) is None


def test_a_restart_of_the_publisher_is_not_stuck():
    def state_at(second):
        if second < 15:
            return RUNNING._replace(is_connected=False, error_count=2 * second)
        return RUNNING._replace(error_count=30, confirmed_lsn=str(second))

    assert first_stuck_second(state_at) is None


def test_a_worker_that_keeps_failing_is_stuck_although_it_is_connected():
    assert first_stuck_second(lambda second: RUNNING._replace(error_count=second // 5)) == 21


def test_a_copy_that_keeps_failing_is_stuck_although_the_stream_goes_on():
    copying = RUNNING._replace(copied_count=1)
    assert first_stuck_second(lambda second: copying._replace(error_count=second, confirmed_lsn=str(second))) == 21


def test_a_worker_that_cannot_connect_is_stuck_without_errors():
    assert first_stuck_second(lambda second: RUNNING._replace(is_connected=second <= 100)) == 121


def test_a_copy_whose_rows_arrive_is_not_stuck_after_one_broken_connection():
    def state_at(second):
        attempt, row_count = (1, second) if second < 100 else (2, second - 100)
        return RUNNING._replace(
            copied_count=1, error_count=3 * (attempt - 1), copies=(TableCopy(7, attempt, row_count),)
        )

    assert first_stuck_second(state_at) is None


def test_a_copy_that_fails_late_each_time_is_stuck_at_its_fourth_attempt():
    def state_at(second):
        attempt, row_count = divmod(second, 500)
        return RUNNING._replace(copied_count=1, error_count=attempt, copies=(TableCopy(7, attempt, row_count),))

    assert first_stuck_second(state_at) == 1_500


def test_a_follower_that_cannot_keep_up_while_it_waits_tries_that_seldom():
    pace, is_waiting, waiting_seconds = Pace(), True, []
    for second in range(0, 3_600, 3):
        is_waiting = pace.should_wait(second, 50 * second, is_waiting=is_waiting, is_current=not is_waiting)
        if is_waiting:
            waiting_seconds.append(second)

    assert waiting_seconds == [6, 30, 114, 438, 1722]


def test_a_follower_does_not_wait_again_before_the_writes_have_calmed():
    """Each such attempt would leave it some seconds behind."""
    pace, is_waiting, waiting_seconds = Pace(), True, []
    for second in range(0, 610, 3):
        is_current = second > 600 or not is_waiting
        is_waiting = pace.should_wait(second, 600 * min(second, 600), is_waiting=is_waiting, is_current=is_current)
        if is_waiting:
            waiting_seconds.append(second)

    assert waiting_seconds == [603, 606, 609]


@pytest.mark.parametrize(
    ("rates", "is_waiting", "expected"),
    [
        ((0, 0, 600), True, [9, 10.5, 11, 11.5, 14.5, 17.5]),
        ((150, 150, 600), True, [9, 10.5, 11, 11.5, 14.5, 17.5]),
        ((600, 0, 600), True, [9, 10.5, 11, 11.5, 14.5, 17.5]),
        ((600, 600, 600), True, [9, 12, 15, 18]),
        ((0, 0, 600), False, [9, 12, 15, 18]),
        ((0, 0, 90), True, [9, 12, 15, 18]),
    ],
)
def test_a_move_is_looked_at_sooner_only_if_its_writes_rise_while_commits_wait(rates, is_waiting, expected):
    """The rates are those before, at and after the tenth second."""
    looks, count, seconds = Looks(), 0, []
    for half in range(-60, 40):
        second = half / 2
        count += rates[(second >= 10) + (second > 10)] // 2
        if looks.is_due(second, count, is_waiting=is_waiting and second > 0):
            looks.rest(second, 0)
            seconds.append(second)

    assert [second for second in seconds if second >= 9] == expected


def test_the_lag_of_a_follower_that_is_never_current_does_not_grow():
    marks = Marks()
    for second in range(100):
        marks.add(str(second), second)
        followed_until = marks.followed_until(lambda mark, now=second: int(mark) <= now - 7)

    assert (followed_until, marks.lag_s(99)) == (92, 6)
