"""Notices changes of the Python files below a directory."""

import asyncio
import contextlib
import importlib
import importlib.util
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

_POLL_S: Final = 0.3
_IGNORED: Final = ("__pycache__", "node_modules", "site-packages")


class SourceFiles:
    """Compares times and sizes of the files. With the package `watchfiles`, it does so mostly after an event."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._stamps = self._scan()

    def _scan(self) -> dict[str, tuple[int, int]]:
        stamps = {}
        for folder, folders, names in os.walk(self._root):
            folders[:] = [name for name in folders if name[0] != "." and name not in _IGNORED]
            for name in names:
                if name.endswith(".py") and name[0] != ".":
                    with contextlib.suppress(OSError):  # an editor is replacing it
                        found = os.stat(path := os.path.join(folder, name))
                        stamps[path] = (found.st_mtime_ns, found.st_size)
        return stamps

    async def _occasions(self) -> AsyncIterator[object]:
        # Without the package, or beyond the system's limit on watched files, it polls.
        with contextlib.suppress(ImportError, OSError):
            library = importlib.import_module("watchfiles")
            async for events in library.awatch(self._root, watch_filter=library.PythonFilter(), yield_on_timeout=True):
                yield events
        while True:
            await asyncio.sleep(_POLL_S)
            yield None

    async def changes(self) -> AsyncIterator[str]:
        """Yield the path of one file whenever some were changed, added or removed."""
        async for _ in self._occasions():
            old, self._stamps = self._stamps, await asyncio.to_thread(self._scan)
            changed = sorted({path for path, _ in old.items() ^ self._stamps.items()})
            for path in changed:
                # Python would trust its bytecode after an edit that keeps the size and the second.
                with contextlib.suppress(OSError):
                    os.unlink(importlib.util.cache_from_source(path))
            if changed:
                yield str(Path(changed[0]).relative_to(self._root))
