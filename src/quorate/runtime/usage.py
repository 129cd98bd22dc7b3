"""The resources that this process uses."""

import contextlib
import resource
import time
from pathlib import Path

from quorate.runtime.outlets import dropped_line_count


def process_usage() -> dict[str, int | float]:
    """Return metrics by name. Only Linux reports the current memory."""
    found = {"process_cpu_seconds": time.process_time(), "log_lines_dropped": dropped_line_count()}
    with contextlib.suppress(OSError):
        page_count = int(Path("/proc/self/statm").read_bytes().split()[1])
        found["process_resident_memory_bytes"] = page_count * resource.getpagesize()
    return found
