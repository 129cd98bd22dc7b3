"""Programs continue, and exit, while the reader of their output has stalled."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time

import pytest

import quorate.sync
from quorate.base.runtime import free_address

pytestmark = [pytest.mark.real, pytest.mark.slow]

FLOOD = """
import sys
from quorate.base.runtime import unblock_output
unblock_output()
for number in range(8_000):
    print(f"{number:999}", file=sys.stderr)
print("done")
"""
APP = """
import logging, pathlib, quorate
app = quorate.App(directory="data")
@app.every("1s")
async def tick():
    logging.warning("a line")
    print("a line")
    pathlib.Path("ran").touch()
"""
NODE = 'node = 1\ndata = "data"\n[peers]\n1 = "127.0.0.1:1"\n[listen]\npeer = "127.0.0.1:0"\nredis = "127.0.0.1:0"\nhttp = ""'


@contextlib.contextmanager
def running(*words, **options):
    with subprocess.Popen([sys.executable, *words], **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def full_pipe():
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4096))
    os.set_blocking(writer, True)
    yield writer
    os.close(reader)
    os.close(writer)


def wait_for(path):
    deadline = time.monotonic() + 30
    while not path.exists():
        if time.monotonic() > deadline:
            raise TimeoutError(path)
        time.sleep(0.05)


def test_the_oldest_lines_are_dropped_and_counted_and_the_last_ones_are_written_at_exit():
    with running("-c", FLOOD, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "done\n"
        *lines, notice = process.stderr.read().splitlines()
    numbers = list(map(int, lines))
    assert (numbers, numbers[-1], set(map(len, lines))) == (sorted(numbers), 7_999, {999})
    assert 3_000 < int(re.fullmatch(r"(\d+) lines were dropped.*", notice)[1]) == 8_000 - len(lines)


def test_a_worker_runs_and_stops(tmp_path, full_pipe):
    (tmp_path / "shop.py").write_text(APP)
    with running("-m", "quorate", "worker", "shop:app", cwd=tmp_path, stdout=full_pipe, stderr=full_pipe) as process:
        wait_for(tmp_path / "ran")
        process.terminate()
        assert process.wait(30) == 0


def test_a_node_serves_also_while_its_configuration_cannot_be_read(tmp_path, full_pipe):
    address, config = str(free_address()), tmp_path / "node.toml"
    config.write_text(text := NODE.replace('redis = "127.0.0.1:0"', f'redis = "{address}"'))
    with running("-m", "quorate", "serve", "--config", str(config), cwd=tmp_path, stderr=full_pipe) as process:
        with quorate.sync.connect(f"quorate://{address}", timeout=30) as db:
            db.put("a", 1)
            config.unlink()
            os.mkfifo(config)
            process.send_signal(signal.SIGHUP)
            with config.open("w") as slow_file:  # returns when the node has begun to read
                db.put("a", 2)
                slow_file.write(text)
        process.terminate()
        assert process.wait(30) == 0
