"""Many groups, keyspaces and stores fit into one process, or are refused with the reason and the remedy."""

import subprocess
import sys
import textwrap

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

PRELUDE = """
import asyncio, contextlib, os, resource, sys, threading
import quorate
from quorate.api.asynchronous import Member
from quorate.node.process.running import serve_real
from quorate.kernel.errors import ConfigError
from quorate.node.server import Config, Listen, Storage

def node(name, **fields):
    alone = Listen(peer="", redis="", http="")
    storage = Storage(reserve_bytes=0)
    return serve_real(Config(1, f"{sys.argv[1]}/{name}", {1: "127.0.0.1:1"}, listen=alone, storage=storage, **fields))

def limit_address_space(extra_bytes):
    with open("/proc/self/statm") as file:
        size_bytes = int(file.read().split()[0]) * resource.getpagesize() + extra_bytes
    resource.setrlimit(resource.RLIMIT_AS, (size_bytes, size_bytes))

async def main():
"""


def run(tmp_path, body):
    program = PRELUDE + textwrap.indent(textwrap.dedent(body), "    ") + "\nasyncio.run(main())"
    done = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_more_stores_than_terabytes_of_address_space_open_and_leave_nothing_behind(tmp_path):
    run(
        tmp_path,
        """
        resource.setrlimit(resource.RLIMIT_NOFILE, (512, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
        before = len(os.listdir("/dev/fd")), threading.active_count()
        servers = [await node(number) for number in range(150)]
        assert threading.active_count() < 30
        for server in servers:
            await server.stop()
        assert (len(os.listdir("/dev/fd")), threading.active_count()) == before
        """,
    )


def test_a_group_count_beyond_the_limits_is_refused_and_a_smaller_one_then_works(tmp_path):
    output = run(
        tmp_path,
        """
        limit_address_space(2 << 30)
        for file_count in (6_000, 1_024):
            resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, file_count))
            try:
                await node("n", group_count=1_024)
            except ConfigError as refusal:
                print(refusal)
        async with Member(await node("n", group_count=16)) as db:
            await db.wait_until_ready()
            for number in range(20):
                await db.put(f"{{a}}{number}", "x" * 500_000)
        async with Member(await node("n", group_count=16)) as db:
            assert await db.get("{a}19") == b"x" * 500_000
        """,
    )
    address_space, files = output.splitlines()
    assert "group_count = 1024" in address_space
    assert "ulimit -v" in address_space
    assert "group_count = 1024" in files
    assert "ulimit -n" in files
