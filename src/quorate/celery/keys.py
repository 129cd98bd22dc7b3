"""Keys with the ids of Celery in them. A program chooses those ids, and Redis takes any length."""

import hashlib
from typing import Final

from quorate.base.common.limits import Limits

_KEY_BYTES_MAX: Final = Limits().key_bytes_max


def fitting_key(prefix: bytes, name: bytes, *, spare_bytes: int = 0) -> bytes:
    """Return a prefix with a name, or with its digest if that would leave no room for `spare_bytes` more."""
    if len(prefix) + len(name) + spare_bytes <= _KEY_BYTES_MAX:
        return prefix + name
    return prefix + b"sha256-" + hashlib.sha256(name).hexdigest().encode()
