"""Chooses the instance for each attempt of a call. Threads may share a balancer.

Source: Mitzenmacher 2001 (the less loaded of two random choices); Envoy's outlier detection (ejection after failures in
a row, for a growing time, of at most a share of the instances).
"""

import contextlib
import random
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.base.common.instances import Instance
from quorate.kernel.errors import BadPayload, Refused, Unreachable
from quorate.placement import Node, Rendezvous
from quorate.resilience import Clock, remaining
from quorate.services.registry.meter import Meter
from quorate.services.rpc import RemoteError

FAILURE_COUNT_MAX: Final = 5
EJECTION_S_MIN: Final = 1.0
EJECTION_S_MAX: Final = 30.0
# Timers of an event loop may fire this much before a deadline.
_TIMER_ERROR_S: Final = 0.002


@dataclass(eq=False)
class Target:
    """What this process has seen of one instance."""

    instance: Instance
    active_count: int = 0
    # Failures since the last success.
    failure_count: int = 0
    ejection_s: float = 0.0
    ejected_until: float = 0.0


class Balancer:
    """The state of the calls to one service. `instances` must return the same tuple until they change."""

    def __init__(
        self,
        name: str,
        instances: Callable[[], tuple[Instance, ...]],
        zone: str,
        clock: Clock,
        rng: random.Random,
        meter: Meter | None = None,
    ) -> None:
        self._meter = meter
        self._name, self._instances, self._zone, self._clock, self._rng = name, instances, zone, clock, rng
        self._lock = threading.Lock()
        self._known: tuple[Instance, ...] = ()
        # By address.
        self._targets: dict[str, Target] = {}
        self._placement: Rendezvous | None = None

    @contextlib.contextmanager
    def attempt(
        self, tried: list[Target], key: str | None, is_failure: Callable[[Exception], bool]
    ) -> Iterator[Instance]:
        """Choose an instance for the block, and learn from how the block ends. Raise Unreachable without instances.

        Args:
            tried: Targets of the earlier attempts of this call, which are avoided. The new one is appended.
            key: Calls with the same key go to the same instance, from any process and zone.
            is_failure: Whether an error counts against the instance.
        """
        with self._lock:
            target = self._choose(tried, key)
            target.active_count += 1
        tried.append(target)
        failed: bool | None = False
        has_raised = False
        try:
            yield target.instance
        except Exception as error:
            failed = is_failure(error)
            # These do not count against the instance, but against its version.
            has_raised = isinstance(error, RemoteError | Refused | BadPayload)
            raise
        except BaseException:
            # A cancellation says nothing about the instance, unless the deadline caused it.
            left_s = remaining()
            failed = True if left_s is not None and left_s < _TIMER_ERROR_S else None
            raise
        finally:
            if self._meter is not None and failed is not None:
                self._meter.record(target.instance.version, errors=failed or has_raised)
            with self._lock:
                target.active_count -= 1
                if failed:
                    self._count_failure(target)
                elif failed is not None:
                    target.failure_count, target.ejection_s = 0, 0.0

    def _count_failure(self, target: Target) -> None:
        now = self._clock.now()
        target.failure_count += 1
        if target.failure_count >= FAILURE_COUNT_MAX and target.ejected_until <= now:
            target.ejection_s = min(max(2 * target.ejection_s, EJECTION_S_MIN), EJECTION_S_MAX)
            target.ejected_until = now + target.ejection_s

    def _choose(self, tried: list[Target], key: str | None) -> Target:
        self._refresh()
        targets = list(self._targets.values())
        if not targets:
            raise Unreachable(f"no usable instance of {self._name} is known; nothing was sent")
        targets = self._side(targets, tried, key)
        untried = [one for one in targets if one not in tried] or targets
        ejected = self._ejected(targets)
        candidates = [one for one in untried if one not in ejected] or untried
        if key is not None:
            return self._owner(key, candidates)
        if self._zone:
            candidates = [one for one in candidates if one.instance.zone == self._zone] or candidates
        first = self._draw(candidates)
        second = self._draw([one for one in candidates if one is not first] or candidates)
        return min(first, second, key=lambda one: one.active_count / one.instance.weight)

    def _side(self, targets: list[Target], tried: list[Target], key: str | None) -> list[Target]:
        """Return the targets of one version during a release; retries go to the old one.

        The version is chosen first. Otherwise load, zones and ejection would change its share and hide its errors.
        """
        release = self._meter.release() if self._meter else None
        if release is None or not 0 < release.percent < 100:
            return targets
        draw = self._rng.randrange(100) if key is None else xxh3_64_intdigest(key.encode(), release.id) % 100
        version = release.new if draw < release.percent and not tried else release.old
        side = [one for one in targets if one.instance.version == version]
        return side if any(one not in tried for one in side) else targets

    def _ejected(self, targets: list[Target]) -> set[Target]:
        """Return at most half of the targets: if more fail, the rest could not carry the load."""
        now = self._clock.now()
        # After its ejection, an instance gets one call at a time until a call succeeds.
        failing = [one for one in targets if one.ejected_until > now or (one.ejection_s and one.active_count)]
        return set(failing[: len(targets) // 2])

    def _draw(self, targets: list[Target]) -> Target:
        return self._rng.choices(targets, [one.instance.weight for one in targets])[0]

    def _owner(self, key: str, candidates: list[Target]) -> Target:
        if self._placement is None:
            # Weights reach 10,000 during a release, which is more than a placement accepts.
            self._placement = Rendezvous(
                Node(address, one.instance.weight / 16) for address, one in self._targets.items()
            )
        ranked = self._placement.owners(key, len(self._targets) - len(candidates) + 1)
        return next(target for address in ranked if (target := self._targets[str(address)]) in candidates)

    def _refresh(self) -> None:
        instances = self._instances()
        if instances is not self._known:
            self._known, self._placement = instances, None
            self._targets = {one.address: self._targets.get(one.address) or Target(one) for one in instances}
            for one in instances:
                self._targets[one.address].instance = one
