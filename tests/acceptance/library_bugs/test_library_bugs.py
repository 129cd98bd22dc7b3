"""The simulator finds public bugs in the releases that had them, and is silent on the releases that fixed them.

With `-s` the test prints the rows of docs/schedules.md.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.suites import from_index

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.soak]

HERE = Path(__file__).parent
HASHES = dict(line.split() for line in (HERE / "releases.txt").read_text().splitlines()[1:])
NEEDS = {"anyio": ["sniffio==1.3.1"], "psycopg-pool": ["psycopg==3.1.20"]}
# Test in cases.py → library, affected release, fixed release, and how the bug shows.
BUGS = {
    "aiohttp_connector": ("aiohttp", "3.10.10", "3.10.11", "TimeoutError"),
    "aiorwlock_lock": ("aiorwlock", "1.5.0", "1.5.1", "TimeoutError"),
    "anyio_limiter": ("anyio", "4.9.0", "4.10.0", "TimeoutError"),
    "anyio_lock": ("anyio", "4.13.0", "4.14.0", "TimeoutError"),
    "anyio_stream": ("anyio", "4.3.0", "4.4.0", "an item was lost"),
    "async_lru_cache": ("async-lru", "2.0.3", "2.0.4", "KeyError"),
    "asynciolimiter_bucket": ("asynciolimiter", "1.1.1", "1.1.2", "TimeoutError"),
    "psycopg_pool_check": ("psycopg-pool", "3.2.7", "3.2.8", "PoolTimeout|a connection was lost"),
    "psycopg_pool_queue": ("psycopg-pool", "3.1.6", "3.1.7", "PoolTimeout|a connection was lost"),
    "redis_pool": ("redis", "5.0.1", "5.0.2", "TimeoutError"),
}


def first_failure(case, version, *lag):
    library = BUGS[case][0]
    # The wheels of aiohttp depend on the platform. Its sdist runs without its C extensions.
    paths = [
        from_index(release, HASHES[release], sdist=library == "aiohttp", is_isolated=True)
        for release in (f"{library}=={version}", *NEEDS.get(library, ()))
    ]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONHASHSEED": "0"}
    command = [sys.executable, HERE / "cases.py", case, *lag]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
