"""The parts of the keys of a cache."""

import hashlib
from typing import Final
from urllib.parse import quote

from quorate.base.common.keys import CACHE_PREFIX

_LABEL_BYTES_MAX: Final = 64


def digest(data: bytes) -> bytes:
    """Return what stands for a part that is too long."""
    return hashlib.sha256(data).hexdigest().encode()


def label(text: str) -> bytes:
    """Return a name without colons and braces."""
    quoted = quote(text, safe="").encode()
    return quoted if len(quoted) < _LABEL_BYTES_MAX else digest(quoted)


def prefix_of_project(name: str) -> bytes:
    """Return how the keys of all caches of a project begin."""
    return b"%b%b:" % (CACHE_PREFIX, label(name))
