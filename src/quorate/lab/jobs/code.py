"""Compute the hash of the code that produces a result."""

import hashlib
import importlib.util
import platform
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

from quorate.kernel.errors import UsageError

OWN: Final = "quorate"


@cache
def code_hash(task: str) -> str:
    """Return the hash of the source code of this package and of the task's package.

    Any change of a source file changes the hash, so results of older code are never reused. The hash includes the
    versions of Python and msgspec, because random numbers and event loops depend on them.

    Args:
        task: "package.module:function".

    Raises:
        UsageError: the package of the task cannot be found.

    Complexity: O(bytes of source), once per process and package.
    """
    root = task.partition(":")[0].partition(".")[0]
    digest = hashlib.blake2b(digest_size=16)
    digest.update(f"{platform.python_implementation()} {platform.python_version()} {msgspec.__version__}".encode())
    for name in dict.fromkeys((OWN, root)):
        digest.update(_package_hash(name))
    return digest.hexdigest()


@cache
def _package_hash(name: str) -> bytes:
    found = importlib.util.find_spec(name)
    if found is not None and found.submodule_search_locations:  # also a package without `__init__.py`
        base = Path(found.submodule_search_locations[0])
        files = sorted(base.rglob("*.py"))
    elif found is not None and found.origin is not None:
        base = Path(found.origin).parent
        files = [Path(found.origin)]
    else:
        raise UsageError(f"the package {name!r} is not installed or has no source files")
    digest = hashlib.blake2b(digest_size=16)
    for file in files:
        data = file.read_bytes()
        digest.update(f"{file.relative_to(base).as_posix()}\0{len(data)}\0".encode())
        digest.update(data)
    return digest.digest()
