"""Whether the kernel should read the neighbours of a missing page of a state file.

While all files fit into memory, that warms its cache in few requests. Once they do not, each read of a key would fetch
hundreds of kilobytes, and push out pages that are in use.
"""

import os
from functools import cache
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import memory_limits

# The sizes of the open state files of this process.
_file_bytes: Final[dict[Path, int]] = {}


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
    return min([os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *memory_limits(root)])
