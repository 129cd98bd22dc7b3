"""A node runs for months, so it must not keep the large buffers that it has needed for a moment."""

import subprocess
import sys

import psutil
import pytest
import redis

pytestmark = [pytest.mark.real, pytest.mark.slow]

HASH_BYTES = 16 << 20
HOLES = """
from quorate.base.system.allocator import return_free_pages
from quorate.base.system.operating_system import resident_bytes
blocks = [b"x" * size for _ in range(400) for size in (100_000, 1_000)]
del blocks[::2]
before_bytes = resident_bytes()
return_free_pages()
print(before_bytes - resident_bytes())
"""


def test_a_node_does_not_keep_the_memory_of_the_hashes_of_passwords(make_cluster):
    (cluster := make_cluster(1)).start()
    node = cluster.nodes[1]
    process = psutil.Process(node.process.pid)

    def heap_bytes():
        memory = process.memory_info()
        return memory.rss - memory.shared

    with redis.Redis.from_url(f"redis://{node.redis}") as client:
        client.ping()
        before_bytes = heap_bytes()

        for number in range(3):
            with pytest.raises(redis.AuthenticationError):
                client.auth(f"password {number}", username="unknown")

        assert heap_bytes() - before_bytes < HASH_BYTES / 2


def test_the_holes_between_small_blocks_are_given_back():
    assert int(subprocess.check_output([sys.executable, "-c", HOLES])) > 30_000_000
