"""Gateways in a release: they count the attempts of a proxy, and a step passes only while all of them report.

Every report raises a number of its gateway in the hash of the counts, also without calls. That number outlasts the
steps. So the controller notices a gateway that has died or lost the cluster, whose errors would otherwise be missing.
"""

import asyncio
import math
from collections import Counter
from typing import Final

from quorate.base.env import restarted
from quorate.client import Database
from quorate.services.registry.catalog import Catalog
from quorate.services.registry.meter import REPORT_INTERVAL_S, Meter
from quorate.services.registry.traffic import ReleaseState, release_keys

_FIELD_PREFIX: Final = "gateway:"
_SILENCE_S_MAX: Final = 5.0


class GatewayMeter(Meter):
    """The counts of one gateway for one service. A gateway that restarts must keep its name."""

    def __init__(self, db: Database, service: str, name: str) -> None:
        self._catalog, self._field = Catalog(db.executor, service), _FIELD_PREFIX + name
        # By address. Instances stay here until the release ends, because errors may arrive after they have left.
        self._versions: dict[str, str] = {}
        self._known = self._catalog.usable(service)
        self._has_reported = False
        db.spawn(restarted(self._catalog.run)(), "follow a service")
        super().__init__(db, service, lambda: self._catalog.releases.get(service))

    def record_at(self, address: str, *, has_failed: bool) -> None:
        """Count one attempt to call the instance with this address."""
        if self.is_counting:
            self._note_versions()
            if (version := self._versions.get(address)) is not None:
                self.record(version, errors=has_failed)

    @property
    def is_counting(self) -> bool:
        """Whether a release is running."""
        return (release := self.release()) is not None and release.status == "running"

    async def leave(self) -> None:
        """Send the last counts, and tell the release not to wait for this gateway."""
        self._reporting.cancel()
        if self._has_reported:
            await self._flush()
            await self._db.execute("HDEL", release_keys(self._service)[1], self._field)

    def _note_versions(self) -> None:
        if (instances := self._catalog.usable(self._service)) is not self._known:
            self._known = instances
            self._versions |= {one.address: one.version for one in instances}

    async def _report(self) -> None:
        while True:
            await asyncio.sleep(REPORT_INTERVAL_S)
            if self.is_counting and (release := self.release()):
                self._has_reported = True
                self._note_versions()
                self._counts.setdefault(release, Counter())[self._field] += 1
                await self._flush()
            else:
                self._versions, self._known = {}, ()


class Roster:
    """What a controller has heard from the gateways during one step."""

    def __init__(self, step: ReleaseState | None) -> None:
        self.step = step
        # By name: the number of its reports, and when that was last seen to change.
        self._heard: dict[str, tuple[bytes, float]] = {}

    def silent(self, counts: dict[bytes, bytes], now_s: float) -> list[str]:
        """Return the gateways in the hash of the counts that have not reported in this step, or not recently."""
        before, self._heard = self._heard, {}
        for field, number in counts.items():
            if (text := field.decode(errors="replace")).startswith(_FIELD_PREFIX):
                last, heard_s = before.get(name := text.removeprefix(_FIELD_PREFIX), (number, -math.inf))
                self._heard[name] = (number, heard_s if number == last else now_s)
        return sorted(name for name, (_, heard_s) in self._heard.items() if now_s - heard_s > _SILENCE_S_MAX)
