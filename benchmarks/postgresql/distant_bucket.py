"""MinIO on loopback, behind a proxy that delays each chunk. It has TLS, which pgBackRest requires."""

import asyncio
import contextlib
import os
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.kernel.errors import Unreachable
from quorate.lab.processes import free_address, program
from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.proxy import Conditions, Links

USER, SECRET = "benchmark", "only-for-benchmarks"
_START_S_MAX = 120
# At 50 ms, one connection then carries up to 80 MB/s, about as with Amazon S3.
_WINDOW_BYTES = 2 << 20


class Bucket(NamedTuple):
    """The bucket `backups`."""

    address: Address
    # Where MinIO keeps it.
    folder: Path

    @property
    def variables(self) -> dict[str, str]:
        """Those with which Quorate reaches it."""
        own = {"ENDPOINT_URL": f"https://{self.address}", "ACCESS_KEY_ID": USER, "SECRET_ACCESS_KEY": SECRET}
        own |= {"REGION": "us-east-1", "ALLOW_INVALID_CERTIFICATES": "true"}
        return {f"AWS_{name}": value for name, value in own.items()} | {"NO_PROXY": "127.0.0.1"}

    def size_bytes(self, prefix: str) -> int:
        """Return what is stored below a prefix."""
        return sum(path.stat().st_size for path in (self.folder / prefix).rglob("*") if path.is_file())


@contextlib.contextmanager
def _delayed(target: Address, round_trip_s: float, host: str) -> Iterator[Address]:
    nodes = NodeId(1), NodeId(2)
    links = Links(nodes, rng=random.Random(0))
    links.change_all(Conditions(delay_s=round_trip_s / 2, window_bytes=_WINDOW_BYTES))
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield asyncio.run_coroutine_threadsafe(links.route(*nodes, target, listen=Address(host, 0)), loop).result()
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.run_until_complete(links.close())


@contextlib.contextmanager
def distant_bucket(directory: Path, round_trip_s: float, *, host: str = "127.0.0.1") -> Iterator[Bucket]:
    """Run the server, with its files in a new directory. The proxy listens on `host`."""
    (certificates := directory / "certificates").mkdir(parents=True)
    request = [
        program("openssl", package="openssl"),
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=s3",
    ]
    request += ["-keyout", f"{certificates}/private.key", "-out", f"{certificates}/public.crt"]
    subprocess.run(request, check=True, capture_output=True)
    address = free_address()
    variables = os.environ | {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off"}
    variables |= {"MINIO_UPDATE": "off", "MC_HOST_own": f"https://{USER}:{SECRET}@{address}", "HOME": str(directory)}
    server = [program("minio", package="minio-server"), "server", "--quiet", "--address", str(address)]
    server += ["--certs-dir", str(certificates), str(directory / "data")]
    create = [program("mc", package="minio-client"), "--insecure", "mb", "own/backups"]
    with subprocess.Popen(server, env=variables, stdout=subprocess.DEVNULL, preexec_fn=die_with_parent) as process:  # noqa: PLW1509
        try:
            deadline_s = time.monotonic() + _START_S_MAX
            while subprocess.run(create, env=variables, capture_output=True, check=False).returncode:
                if process.poll() is not None or time.monotonic() > deadline_s:
                    raise Unreachable("MinIO did not start")
                time.sleep(0.2)
            with _delayed(address, round_trip_s, host) as distant:
                yield Bucket(distant, directory / "data" / "backups")
        finally:
            process.kill()
