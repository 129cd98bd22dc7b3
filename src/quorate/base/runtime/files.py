"""The limit on open files of this process."""

import os
import resource
from itertools import islice

from quorate.base.system.operating_system import raise_file_limit
from quorate.kernel.errors import ConfigError

_PROGRAM_FILE_COUNT = 512
"""Files that are left for the rest of the program, if the hard limit allows it."""


def reserve_files(count: int, purpose: str) -> None:
    """Make sure that this process can open this many more files, raising the soft limit if necessary.

    Raises:
        ConfigError: the hard limit is too low; the message includes the purpose.
    """
    if not _can_open(count):
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        raise_file_limit(soft + count + _PROGRAM_FILE_COUNT)
        if not _can_open(count):
            soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            raise ConfigError(
                f"{purpose} needs {count:,} more open files, but this process may open only {soft:,} in all; "
                "raise the limit with ulimit -n or LimitNOFILE, or use fewer groups, keyspaces or stores"
            )


def _can_open(count: int) -> bool:
    """Return whether this many descriptors are free. It opens none, so that other threads never run out of them."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return True
    # The lowest numbers are used first, so the search starts at the other end.
    free = (number for number in reversed(range(soft)) if not _is_open(number))
    return next(islice(free, count - 1, None), None) is not None


def _is_open(descriptor: int) -> bool:
    try:
        os.get_inheritable(descriptor)
    except OSError:
        return False
    return True


def fitting_connection_count(wanted_count: int, *, other_count: int) -> int:
    """Return how many connections fit below the limit on open files, next to a number of other files.

    Raises:
        ConfigError: the limit is too low for the others.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or wanted_count + other_count <= soft:
        return wanted_count
    if soft <= other_count:
        raise ConfigError(f"a process may open only {soft} files; a node needs at least {other_count + 1} (ulimit -n)")
    return soft - other_count
