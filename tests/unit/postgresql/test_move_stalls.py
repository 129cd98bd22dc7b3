from quorate.postgresql.moves.stream import Stall, StreamState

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
