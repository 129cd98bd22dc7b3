"""Find the programs of servers and the libraries of their clients; if one is missing, name its package."""

import importlib
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from quorate.kernel import errors
from quorate.kernel.missing_programs import NotInstalled

# Debian installs daemons here, which is not on an ordinary user's PATH.
_ELSEWHERE = ("/usr/sbin", "/usr/local/sbin")


def program(name: str, *, package: str, more: Sequence[str | Path] = ()) -> str:
    """Return the absolute path of a program.

    Args:
        name: its name or path.
        package: the system package that contains it, for the error message.
        more: directories to search after the PATH.

    Raises:
        NotInstalled: the program was not found. The message names the package.
    """
    found = shutil.which(name)
    if found is None:
        found = shutil.which(name, path=os.pathsep.join(map(str, (*more, *_ELSEWHERE))))
    if found is None:
        raise NotInstalled(f"{name} is not on the PATH", package=package)
    return found


def client_library(name: str) -> Any:
    """Import the client library of a server. It is optional, so it is imported when the first client is made.

    Raises:
        UsageError: it is not installed.
    """
    try:
        return importlib.import_module(name)
    except ImportError as cause:
        raise errors.UsageError(f"this needs the package {name}: install Quorate with the extra 'trial'") from cause
