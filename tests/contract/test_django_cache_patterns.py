"""The methods of django-redis in our cache, on a real node."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

SITE = """
import sys, time, pytest
from django.conf import settings
from django.core.cache import cache
from quorate.kernel.errors import Conflict, LeaseLost

settings.configure(CACHES={"default": {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": sys.argv[1]}})
long_key = "user:" + "x" * 600
cache.set_many({"user:1": 1, "user:2": 2, "user:10": 3, "users": 4, long_key: 5}, 100)
cache.set("user:1", 6, None, version=2)
assert (cache.ttl("absent"), cache.ttl("user:1", version=2), 50 < cache.ttl("user:1") <= 100) == (0, None, True)
assert (cache.keys("user:?"), cache.keys("*:[^1]")) == (["user:1", "user:2"], ["user:2"])
assert cache.delete_pattern("user:*") == 3
assert (cache.keys("*"), cache.get(long_key), cache.get("user:1", version=2)) == (["users"], None, 6)

with cache.lock("report", timeout=100) as lock:
    other = cache.lock("report", blocking_timeout=0.05, sleep=0.01)
    assert (other.acquire(blocking=False), other.locked(), other.owned(), lock.owned()) == (False, True, False, True)
    pytest.raises(Conflict, other.__enter__)
    pytest.raises(LeaseLost, other.release)
    assert lock.extend(100) and cache.ttl("report") > 150
expiring = cache.lock("report", timeout=0.05)
assert expiring.acquire(blocking=False) and other.acquire(blocking_timeout=30)
pytest.raises(LeaseLost, expiring.release)

from concurrent.futures import ThreadPoolExecutor
for is_local in (True, False):
    with ThreadPoolExecutor(1) as thread:
        shared = cache.lock(f"shared {is_local}", thread_local=is_local)
        assert thread.submit(shared.acquire).result() and cache.delete(f"shared {is_local}")  # as at its timeout
        assert shared.acquire(blocking=False)
        late = thread.submit(shared.release).exception()
        assert (isinstance(late, LeaseLost), shared.locked()) == (is_local, is_local)
"""


def test_patterns_timeouts_and_locks_work_as_in_django_redis(shared_cluster):
    command = [sys.executable, "-W", "ignore", "-c", SITE, f"{shared_cluster.url}/patterns"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert (done.returncode, done.stderr) == (0, "")
