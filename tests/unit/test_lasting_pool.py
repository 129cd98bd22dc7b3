"""The pool that looks up names keeps working while the process ends."""

import subprocess
import sys

import pytest

from quorate.base.system.shutdown import LastingPool

PROGRAM = """
import threading
from quorate.base.system.shutdown import LastingPool
pool = LastingPool()
pool.submit(int).result()
def afterwards():
    threading.main_thread().join()
    print(pool.submit(int, "7").result())
threading.Thread(target=afterwards).start()
"""


@pytest.mark.real
def test_a_pool_that_was_used_before_takes_calls_after_the_main_thread_has_returned():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=True)

    assert (done.stdout, done.stderr) == ("7\n", "")


def test_a_pool_that_its_owner_has_shut_down_refuses_calls():
    pool = LastingPool()
    pool.shutdown()

    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)
