"""The death of a worker process ends every wait for it."""

import os
from concurrent.futures.process import BrokenProcessPool

import pytest

from quorate.lab.jobs.worker_process import WorkerProcess

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def worker():
    worker = WorkerProcess()
    yield worker
    worker.end()


def test_results_and_errors_belong_to_their_calls(worker):
    large = bytes(4 << 20)  # more than a pipe holds, in both directions at once
    calls = [worker.call(bytes, large), worker.call(int, "x"), worker.call(len, large), worker.call(os.getpid)]
    assert worker.result(calls[3]) == worker.process.pid
    assert worker.result(calls[0]) == large
    with pytest.raises(ValueError, match="invalid literal"):
        worker.result(calls[1])
    assert worker.result(calls[2]) == len(large)


def test_a_process_that_is_killed_in_the_middle_of_a_result_is_reported(worker):
    call = worker.call(bytes, 4 << 20)
    assert worker.connection.poll(60)
    worker.process.kill()
    with pytest.raises(BrokenProcessPool):
        worker.result(call)
    with pytest.raises(BrokenProcessPool):
        worker.result(worker.call(os.getpid))
