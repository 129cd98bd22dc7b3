"""The time of the store, for a client that is about to delete something by its age."""

from typing import Final

from quorate.base.common.keys import cleanup_marker
from quorate.client.database import Database

_TTL_MS: Final = 60_000


async def store_time_ms(db: Database, prefix: bytes) -> int:
    """Return the time that expires keys, in ms since 1970. The client must be allowed to write below the prefix.

    `TIME` would not do: it reads the unchecked clock of one node, and needs a right that applications may lack. The
    transaction leaves no key, and counts as a cleanup on a full disk.
    """
    key = cleanup_marker(prefix)
    tx = db.transaction()
    tx.execute("SET", key, b"", "PX", _TTL_MS)
    tx.execute("PEXPIRETIME", key)
    tx.delete(key)
    _set, expiry_ms, _deleted = await tx.commit()
    return int(expiry_ms) - _TTL_MS
