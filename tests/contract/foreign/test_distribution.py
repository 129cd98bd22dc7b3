"""The distribution quorate-sim works without the store, and costs nothing until it is used."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

PROGRAM = """
import sys
sys.modules.update(dict.fromkeys(["hiredis", "lmdb", "lupa", "rich", "sortedcontainers", "typer", "uvloop"]))
import pytest, quorate.pytest_plugin
loaded = {name[8:] for name in sys.modules if name.startswith("quorate.")}
assert loaded == {"pytest_plugin", "race_options", "version"}

import _thread, asyncio, builtins, gc, logging, os, queue, random, select, signal, socket, threading, time
def state():
    spaces = [asyncio, builtins, os, random, select, signal, socket, threading, time, _thread.LockType, _thread.RLock,
              asyncio.SelectorEventLoop, logging.Logger, queue.SimpleQueue, socket.socket, threading.Thread]
    return [dict(vars(space)) for space in spaces], gc.isenabled(), threading.enumerate(), sys.gettrace()

random.Random("text")  # which makes that module import its hash function
before = state()
from quorate.sim import simulate
assert state() == before

@simulate(seeds=1)
async def test(world):
    await asyncio.to_thread(time.sleep, 60)
    world.redis()

with pytest.raises(Exception, match="install quorate-db"):
    test()
assert state() == before
"""


@pytest.mark.slow
@pytest.mark.real
def test_the_simulator_runs_alone_and_changes_nothing_outside_a_run(tmp_path: Path) -> None:
    builder = WheelBuilder(str(Path(__file__).parents[3] / "distributions" / "sim"))
    (wheel,) = builder.build(directory=str(tmp_path), versions=["standard"])
    done = subprocess.run([sys.executable, "-c", PROGRAM], env={**os.environ, "PYTHONPATH": wheel}, check=False)
    assert done.returncode == 0
