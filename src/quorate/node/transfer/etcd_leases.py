"""Gives the leases of an import the time that they have left in its source. All calls block.

A holder may renew its lease in the source at any moment, and no event reports that. So while the import runs, a lease
has a few seconds more in the target, and is compared with the source well before it ends there.
"""

import math
import time
from dataclasses import dataclass
from typing import Final

from quorate.kernel.errors import Refused, Unreachable
from quorate.node.transfer.etcd_gateway import Gateway
from quorate.node.transfer.json_lines import EtcdKey
from quorate.node.transfer.report import Report

_MARGIN_S: Final = 5
_PAUSE_S: Final = 0.2


@dataclass(slots=True)
class _Copy:
    # One of its keys, without the value.
    key: EtcdKey
    # Whether this import has granted it. Any other lease may have a holder in the target, so it is never shortened.
    is_own: bool
    due_at: float = 0.0


class LeaseCopies:
    """The leases of one import."""

    def __init__(self, target: Gateway, report: Report) -> None:
        self._target, self._report = target, report
        # None for a file.
        self.source: Gateway | None = None
        # Whether the target has ended a lease that the source still has.
        self.has_lost = False
        self._copies: dict[int, _Copy] = {}
        self._due_at = 0.0
        self._has_warned = False

    def __len__(self) -> int:
        return len(self._copies)

    def left_s(self, one: EtcdKey) -> int:
        """Return the time that the lease of a key has left in the source, rounded up; 0 if it has ended."""
        if self.source is not None:
            return self.source.lease_times(one.lease).left_s
        return max(0, math.ceil(one.expires_ms / 1_000 - time.time())) if one.expires_ms else one.lease_ttl_s

    def has_ended(self, one: EtcdKey) -> bool:
        """Return whether a key has a lease that has ended in the source."""
        return bool(one.lease) and not self.left_s(one)

    def grant(self, one: EtcdKey) -> None:
        """Create the lease of a key, unless the target has it."""
        if one.lease and one.lease not in self._copies:
            if is_own := not self._target.lease_times(one.lease).granted_s:
                self._target.call("lease/grant", {"ID": str(one.lease), "TTL": str(one.lease_ttl_s)})
            copy = self._copies[one.lease] = _Copy(one._replace(value=b""), is_own)
            self._update(copy, _MARGIN_S)

    def keep(self) -> None:
        """Update the leases that are due. Call it often."""
        if (now := time.monotonic()) >= self._due_at:
            for copy in [one for one in self._copies.values() if one.due_at <= now]:
                self._update(copy, _MARGIN_S)
            self._due_at = time.monotonic() + _PAUSE_S

    def finish(self) -> None:
        """Give all leases the time that they have left."""
        for copy in list(self._copies.values()):
            self._update(copy, 0)
        if self.has_lost:
            self._report.fail("keys with leases", "the import was too slow to renew them; repeat it")

    def _update(self, copy: _Copy, margin_s: int) -> None:
        lease, left_s = copy.key.lease, self.left_s(copy.key)
        wanted_s = min(left_s + margin_s, copy.key.lease_ttl_s) if left_s else 1
        copy.due_at = time.monotonic() + wanted_s / 3
        is_long_enough = not copy.is_own and self._target.lease_times(lease).left_s >= wanted_s
        is_alive = is_long_enough or self._set_time(lease, wanted_s)
        if not (is_alive and left_s):
            del self._copies[lease]
            self.has_lost |= left_s > 0

    def _set_time(self, lease: int, left_s: int) -> bool:
        try:
            response = self._target.call("lease/settime", {"ID": str(lease), "TTL": str(left_s)})
        except (Refused, Unreachable) as cause:  # the target has an earlier version or format
            response = self._target.call("lease/keepalive", {"ID": str(lease)})
            if not self._has_warned:
                self._has_warned = True
                self._report.say(f"note: leases begin their time again: {cause}")
        return bool(int(response.get("TTL", 0)))
