"""Whether the kernel should read the neighbours of a missing page of a state file.

While all files fit into memory, that warms its cache in few requests. Once they do not, each read of a key would fetch
hundreds of kilobytes, and push out pages that are in use.
"""

import contextlib
import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

# The sizes of the open state files of this process.
_file_bytes: Final[dict[Path, int]] = {}
# Controller of a control group (none in version 2) → the file with its limit.
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}


def pays(path: Path, size_bytes: int) -> bool:
    """Note the size of a file; return whether all files fit into half of the memory."""
    _file_bytes[path] = size_bytes
    return 2 * sum(_file_bytes.copy().values()) <= memory_bytes()


def forget(path: Path) -> None:
    """Note that a file was closed."""
    _file_bytes.pop(path, None)


@cache
def memory_bytes(root: Path = Path("/")) -> int:
    """Return the memory of the machine, or the lower limit of a container or service."""
    sizes = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    with contextlib.suppress(OSError, ValueError):
        for path in _limit_files(root):
            with contextlib.suppress(OSError, ValueError):  # "max" is no limit
                sizes.append(int(path.read_bytes()))
    return min(sizes)


def _limit_files(root: Path) -> Iterator[Path]:
    for line in (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines():
        _, controller, name = line.split(":", 2)
        if controller in _LIMIT_FILES:
            group = Path(name.lstrip("/"))
            for one in (group, *group.parents):
                yield root / "sys/fs/cgroup" / controller / one / _LIMIT_FILES[controller]
