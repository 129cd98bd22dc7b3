"""Counts the bytes that a node with TLS and a login sends when several processes fetch one object at once."""

import contextlib
import hashlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis

import quorate.sync
from benchmarks.dns import running
from quorate.base.runtime import free_address, make_certificates

_QUORATE = (sys.executable, "-m", "quorate")
_CONFIG = """
node = 1
data = "${{dir}}/data"
password = "secret"
peers = {{ 1 = "{peer}" }}
listen = {{ peer = "{peer}", redis = "{redis}", http = "" }}
[tls]
certificate = "${{dir}}/node-1.pem"
key = "${{dir}}/node-1.key"
authority = "${{dir}}/ca.pem"
redis = true
optional_on = ["redis"]
"""


def copies_sent(process_count: int, megabytes: int, *more_options: str) -> float:
    """Return all bytes that the node sends to clients during the fetches, divided by the size of the object."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        address = free_address()
        make_certificates(directory, ["node-1"])
        (directory / "node.toml").write_text(_CONFIG.format(peer=free_address(), redis=address))
        stack.enter_context(running(*_QUORATE, "serve", "--config", directory / "node.toml"))
        authority = str(directory / "ca.pem")
        db = stack.enter_context(
            quorate.sync.connect(f"quorate://{address}", password="secret", authority=authority, timeout=120)
        )
        info = db.objects("models").put("model", (os.urandom(1_000_000) for _ in range(megabytes)))

        counters = stack.enter_context(
            redis.Redis(*address, password="secret", ssl=True, ssl_ca_certs=authority, socket_timeout=120)
        )
        before = counters.info("stats")["total_net_output_bytes"]
        options = [
            f"--at={address}",
            "--password=secret",
            f"--authority={authority}",
            "--share=127.0.0.1:0",
            *more_options,
        ]
        files = [directory / f"copy-{number}" for number in range(process_count)]
        fetches = [
            stack.enter_context(running(*_QUORATE, "mesh", "fetch", "models/model", file, *options)) for file in files
        ]
        for process, file in zip(fetches, files, strict=True):
            while process.poll() is None and not file.exists():
                time.sleep(0.1)
            if process.returncode:
                raise subprocess.CalledProcessError(process.returncode, process.args)
            with file.open("rb") as copy:
                assert hashlib.file_digest(copy, "sha256").hexdigest() == info.sha256, "a copy differs"
        return int(counters.info("stats")["total_net_output_bytes"] - before) / info.size_bytes
