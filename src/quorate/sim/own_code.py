"""Tells the source files of the program from those of its libraries."""

import asyncio
import csv
import functools
import os
from typing import Final

from quorate.sim.running import outside

_ASYNCIO: Final = os.path.dirname(asyncio.__file__) + os.sep
_LIBRARIES: Final = ("<", os.path.dirname(os.__file__) + os.sep, os.path.dirname(os.path.dirname(__file__)) + os.sep)


@functools.cache
def is_own_code(path: str) -> bool | None:
    """Return whether a source file belongs to the program rather than to a library; None for asyncio."""
    if path.startswith(_ASYNCIO):
        return None
    if path.startswith(_LIBRARIES) or "site-packages" in path or "dist-packages" in path:
        return False
    with outside():
        return not _is_installed(os.path.abspath(path))


def _is_installed(path: str) -> bool:
    """Return whether an installer has recorded a file, as `pip install --target` does and `pip install -e` does not."""
    directory = path
    while directory != (directory := os.path.dirname(directory)):
        if path in _recorded_files(directory):
            return True
    return False


@functools.cache
def _recorded_files(directory: str) -> frozenset[str]:
    """Return the files of the distributions in a directory. Source: "Recording installed projects" of the PyPA."""
    found: set[str] = set()
    for name in os.listdir(directory) if os.path.isdir(directory) and os.access(directory, os.R_OK) else ():
        record = os.path.join(directory, name, "RECORD")
        if name.endswith(".dist-info") and os.access(record, os.R_OK):
            with open(record, encoding="utf-8", errors="replace", newline="") as file:
                found.update(os.path.join(directory, row[0]) for row in csv.reader(file) if row)
    return frozenset(found)
