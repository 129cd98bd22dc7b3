"""The resources that this process uses."""

import time

from quorate.base.runtime.outlets import dropped_line_count
from quorate.base.system.operating_system import resident_bytes


def process_usage() -> dict[str, int | float]:
    """Return metrics by name."""
    return {
        "process_cpu_seconds": time.process_time(),
        "log_lines_dropped": dropped_line_count(),
        "process_resident_memory_bytes": resident_bytes(),
    }
