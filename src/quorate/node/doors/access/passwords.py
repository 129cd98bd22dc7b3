"""Salted scrypt hashes (RFC 7914), computed one at a time outside of the event loop."""

import asyncio
import hashlib
import hmac
from collections import Counter
from collections.abc import Sequence
from typing import Final

from quorate.kernel.errors import Overloaded
from quorate.node.store import access

SALT_BYTES: Final = 16
SLOW: Final = "scrypt:"
WAITING_COUNT_MAX: Final = 4_096
LANE_COUNT_MAX: Final = 256
_COST: Final = 1 << 14
_KNOWN_COUNT_MAX: Final = 4_096
_UNMATCHED: Final = f"{SLOW}{'0' * 32}:"


def hash_password(password: bytes, salt: bytes) -> str:
    """Return the hash of a password. It needs 16 MiB and tens of milliseconds."""
    return f"{SLOW}{salt.hex()}:{hashlib.scrypt(password, salt=salt, n=_COST, r=8, p=1, dklen=32).hex()}"


def fast_hash(password: bytes) -> str:
    """Return the hash that Redis uses. Quorate creates it only in memory."""
    return hashlib.sha256(password).hexdigest()


class Passwords:
    """Verifies passwords.

    The attempts of one lane (an address and a user) run in order, and lanes take turns. A password that was right
    before needs no slow hash, so a flood in other lanes does not delay it. It still waits in its own lane: otherwise a
    client could tell a wrong guess from the missing quick reply.
    """

    def __init__(self) -> None:
        self._thread = asyncio.Lock()
        self._lanes: dict[tuple[str, str], asyncio.Lock] = {}
        self._waiting: Counter[tuple[str, str]] = Counter()
        # Slow hash → fast hash of its password.
        self._known: dict[str, str] = {}

    async def hashed(self, password: bytes, salt: bytes) -> str:
        """Return the slow hash of a password."""
        async with self._thread:
            return await asyncio.get_running_loop().run_in_executor(None, hash_password, password, salt)

    def match_now(self, hashes: Sequence[str], password: bytes) -> str | None:
        """Return the hash that matches without slow work, or None."""
        fast = fast_hash(password)
        matches = (one for one in hashes if hmac.compare_digest(self._known.get(one, one), fast))
        return access.NO_PASSWORD if access.NO_PASSWORD in hashes else next(matches, None)

    async def match(self, hashes: Sequence[str], password: bytes, lane: tuple[str, str]) -> str | None:
        """Return the hash that matches, or None. Raise Overloaded."""
        if self._waiting[lane] >= LANE_COUNT_MAX or self._waiting.total() >= WAITING_COUNT_MAX:
            raise Overloaded("too many logins are waiting; this one was not checked, try again")
        self._waiting[lane] += 1
        try:
            async with self._lanes.setdefault(lane, asyncio.Lock()):
                return self.match_now(hashes, password) or await self._match_slowly(hashes, password)
        finally:
            self._waiting[lane] -= 1
            if not self._waiting[lane]:
                del self._waiting[lane], self._lanes[lane]

    async def _match_slowly(self, hashes: Sequence[str], password: bytes) -> str | None:
        # At least one hash, so that an unknown user takes as long as a wrong password.
        for one in [one for one in hashes if one.startswith(SLOW)] or [_UNMATCHED]:
            if hmac.compare_digest(await self.hashed(password, bytes.fromhex(one.split(":")[1])), one):
                if len(self._known) >= _KNOWN_COUNT_MAX:
                    self._known.clear()
                self._known[one] = fast_hash(password)
                return one
        return None
