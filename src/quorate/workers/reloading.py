"""Notices changes of the Python files below a directory."""

import contextlib
import importlib.util
import os
from collections.abc import AsyncIterator
from pathlib import Path

from quorate.kernel.errors import UsageError


def require_watchfiles() -> None:
    """Raise UsageError if `changed_files` lacks its package."""
    if importlib.util.find_spec("watchfiles") is None:
        raise UsageError("--reload needs the package watchfiles: install Quorate with the extra `reload`")


async def changed_files(root: Path) -> AsyncIterator[str]:
    """Yield the path of one file whenever some were changed, added or removed."""
    import watchfiles

    async for changes in watchfiles.awatch(root, watch_filter=watchfiles.PythonFilter(), ignore_permission_denied=True):
        paths = sorted(path for _, path in changes)
        for path in paths:
            # Python would trust its bytecode after an edit that keeps the size and the second.
            with contextlib.suppress(OSError):
                os.unlink(importlib.util.cache_from_source(path))
        yield paths[0].removeprefix(f"{root}{os.sep}")
