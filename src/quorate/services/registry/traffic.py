"""The record of a release, and how it divides the calls to a service between two versions."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from msgspec import Meta

from quorate.base.common.instances import RECORD_BYTES_MAX, RELEASE_ID, Instance, prefix_of, usable

# All weights add up to about 10,000; an SRV record has 16 bits for each.
_WEIGHT_PER_PERCENT: Final = 100


class Tally(NamedTuple):
    """The calls to one version during one step, and how many of them failed."""

    calls: int = 0
    errors: int = 0

    @property
    def rate(self) -> float:
        """The share of calls that failed."""
        return self.errors / max(self.calls, 1)


class ReleaseState(msgspec.Struct, frozen=True, kw_only=True):
    """The plan and the progress of a release. `Release.start` explains the plan."""

    # Tells apart two releases of the same versions.
    id: Annotated[int, Meta(ge=0, lt=1 << 48)]
    old: Annotated[str, Meta(max_length=64)]
    new: Annotated[str, Meta(min_length=1, max_length=64)]
    steps: Annotated[tuple[Annotated[int, Meta(ge=1, le=100)], ...], Meta(min_length=1, max_length=20)]
    every_s: float
    timeout_s: float
    calls: Annotated[int, Meta(ge=1)]
    tolerance: Annotated[float, Meta(ge=0, lt=1)]
    instances: Annotated[int, Meta(ge=1)]
    status: Literal["running", "done", "rolled back"] = "running"
    # The share of the calls that the new version gets now.
    percent: Annotated[int, Meta(ge=0, le=100)] = 0
    # The old version in the last step in which it got calls.
    baseline: Tally = Tally()
    # Why it last changed.
    reason: str = "started"

    def __str__(self) -> str:
        return f"{self.old} → {self.new}: {self.status}, {self.percent} % ({self.reason})"

    def __post_init__(self) -> None:
        if list(self.steps) != sorted({*self.steps, 100}):
            raise ValueError(f"steps must rise and end with 100, got {list(self.steps)}")
        if self.old == self.new:
            raise ValueError(f"old and new must differ, got {self.new!r} for both")


def release_keys(service: str) -> tuple[str, str]:
    """Return the key of the record, which catalogs follow, and the key of the counts of the current step."""
    return prefix_of(service) + RELEASE_ID, f"quorate:release:{{{service}}}"


def read_release(record: bytes | None) -> ReleaseState | None:
    """Return the release in a record. An invalid record counts as absent."""
    try:
        return msgspec.json.decode((record or b"")[: 2 * RECORD_BYTES_MAX], type=ReleaseState)
    except ValueError, RecursionError:
        return None


def divide(instances: Sequence[Instance], release: ReleaseState | None) -> tuple[Instance, ...]:
    """Return the instances that should get calls, with weights that give each version its share.

    If no version with a share has an instance, the other version of the release gets the calls, or else any version.
    """
    if release is None:
        return usable(instances)
    old, new = (usable([one for one in instances if one.version == name]) for name in (release.old, release.new))
    if not (old and new and 0 < release.percent < 100):
        return (new if release.percent else old) or old or new or usable(instances)
    weighted = []
    for side, percent in ((old, 100 - release.percent), (new, release.percent)):
        scale = percent * _WEIGHT_PER_PERCENT / sum(one.weight for one in side)
        weighted += [msgspec.structs.replace(one, weight=max(1, round(one.weight * scale))) for one in side]
    return tuple(sorted(weighted, key=lambda one: one.id))
