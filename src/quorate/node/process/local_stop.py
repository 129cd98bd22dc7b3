"""Stops the nodes of a local cluster, for `quorate down`.

A node is found by the lock of its data directory. A file of process ids could outlive its processes, and would not know
a node that was started again by hand.
"""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.base.runtime import is_directory_in_use
from quorate.base.system.operating_system import command_lines, has_open_file
from quorate.kernel.errors import Refused, UsageError
from quorate.node.process.config_file import load_config

_QUIET_S: Final = 30


def stop_local_cluster(directory: Path, warn: Callable[[str], object]) -> int:
    """Stop the running nodes, wait for their end, and return their number. A slow node is named, and never killed."""
    folders = [Path(load_config(path).data) for path in sorted(directory.glob("node-*.toml"))]
    if not folders:
        raise UsageError(f"{directory} has no cluster; give --dir as for `quorate up`")
    running = {folder: _node_in(folder) for folder in folders if is_directory_in_use(folder)}
    for process_id in running.values():
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGTERM)
    warn_at = time.monotonic() + _QUIET_S
    while left := [str(process_id) for folder, process_id in running.items() if is_directory_in_use(folder)]:
        if time.monotonic() > warn_at:
            warn_at += _QUIET_S
            warn(f"Still stopping; see {directory}/node-*.log. To end the nodes at once: kill -9 {' '.join(left)}")
        time.sleep(0.1)
    return len(running)


def _node_in(folder: Path) -> int:
    for process_id, line in command_lines().items():
        if "serve" in line.split() and has_open_file(process_id, folder / "lock"):
            return process_id
    raise Refused(f"{folder} is in use, but not by a node of this user; nothing was stopped")
