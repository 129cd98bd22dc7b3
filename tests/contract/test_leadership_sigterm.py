"""SIGTERM ends the block of a leader, and then its leadership."""

import asyncio
import subprocess
import sys

import pytest

from quorate.client import LocalExecutor
from quorate.node.process.running import serve_real
from quorate.node.server import Config, Listen
from quorate.services import Client

PROGRAM = """
import asyncio, os, sys, time, quorate, quorate.sync
async def main():
    async with quorate.connect(sys.argv[1]) as db, db.leadership("async", "a", lease=600):
        async with db.serve("shop", port=1, check=None, drain=0):
            try:
                os.kill(os.getpid(), 15)
                await asyncio.sleep(120)
            finally:
                print(await db.leader("async"))
try:
    asyncio.run(main())
except SystemExit:
    with quorate.sync.connect(sys.argv[1]) as db, db.leadership("sync", "b", lease=600):
        os.kill(os.getpid(), 15)
        time.sleep(120)
"""


@pytest.mark.slow
@pytest.mark.real
def test_sigterm_releases_a_leadership(tmp_path):
    async def main():
        listen = Listen(peer="", redis="127.0.0.1:0", http="")
        server = await serve_real(Config(node=1, data=str(tmp_path), peers={1: "127.0.0.1:1"}, listen=listen))
        async with Client(LocalExecutor(server.node, server.node.env), server.stop) as db:
            command = [sys.executable, "-c", PROGRAM, f"quorate://{server.redis_address}"]
            done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
            assert (done.returncode, done.stdout, done.stderr) == (143, "a\n", "")
            assert [await db.leader("async"), await db.leader("sync")] == [None, None]

    asyncio.run(main())
