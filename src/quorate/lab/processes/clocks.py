"""Skew the wall clocks of child processes with libfaketime.

The library is preloaded and intercepts the time functions of the C library. It reads the offset from a file per node at
every call, so a clock can be changed while its process runs. The monotonic clock is not affected, as when an
administrator sets the time, so timeouts measured with it stay correct.

Programs that bypass the C library, such as those written in Go, are not affected.
Source: https://github.com/wolfcw/libfaketime (README, section 4).
"""

import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

from quorate.base.system.operating_system import preloading
from quorate.kernel import NodeId
from quorate.kernel.missing_programs import NotInstalled

_PLACES = ("/usr/lib/*/faketime", "/usr/lib/faketime", "/usr/lib64/faketime", "/usr/local/lib/faketime")
_LIBRARY = "libfaketimeMT.so.1"  # the variant for multithreaded programs


class FakeClocks:
    """One wall clock per node, correct until it is set.

    Raises:
        NotInstalled: libfaketime is missing.
    """

    def __init__(self) -> None:
        self._library = _find_library()
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-clocks-"))
        # Servers that run as another user must be able to read the files.
        self._directory.chmod(0o755)

    def environment(self, node: NodeId) -> Mapping[str, str]:
        """Return the environment variables for a node's processes."""
        path = self._path(node)
        if not path.exists():
            self.set(node, 0.0)
        return {
            # The C library is preloaded too, so that its allocator is used. Otherwise Redis deadlocks: its allocator
            # reads the time during initialization, and libfaketime allocates memory while it initializes.
            **preloading(self._library),
            "FAKETIME_TIMESTAMP_FILE": str(path),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            # Otherwise timed waits on a condition return immediately or late (glibc since 2.25, seen with Java).
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }

    def set(self, node: NodeId, offset_s: float) -> None:
        """Set the offset of a node's wall clock from the true time, seconds."""
        path = self._path(node)
        fresh = path.with_suffix(".new")
        fresh.write_text(f"{offset_s:+.3f}\n", encoding="ascii")
        fresh.chmod(0o644)
        os.replace(fresh, path)  # atomic: a reader sees the old or the new line

    def close(self) -> None:
        """Remove the files. Never raises."""
        shutil.rmtree(self._directory, ignore_errors=True)

    def _path(self, node: NodeId) -> Path:
        return self._directory / f"clock-{node}"


def _find_library() -> Path:
    for place in _PLACES:
        for found in sorted(Path("/").glob(f"{place[1:]}/{_LIBRARY}")):
            return found
    raise NotInstalled("clock skew needs libfaketime", package="faketime")
