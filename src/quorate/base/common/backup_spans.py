"""The times to which PostgreSQL can be restored, as `backup list`, the status and the console show them."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final

import msgspec

SPANS_KEY: Final = b"backup:spans"
"""The system key with the `RestorableSpans` of the last archiver, as JSON."""
GAP_FOUND: Final = "a gap in the archived log was found"
"""How that problem begins. It stays for a while after a new backup has closed the gap."""
FIRST_BACKUP_AWAITED: Final = "its base backup begins by itself"
"""How the problem of a missing first backup ends."""
_Time = Annotated[int, msgspec.Meta(ge=0, le=1 << 57)]


class RestorableSpans(msgspec.Struct, frozen=True):
    """All times from the first moment on, except the gaps. They count microseconds since 1970."""

    first_us: _Time
    gaps: list[tuple[_Time, _Time]]

    def describe(self, last_us: int) -> Iterator[str]:
        """Yield a line for each span, and for each gap between two."""
        start_us = self.first_us
        for gap_start_us, gap_end_us in self.gaps:
            yield f"PostgreSQL: restorable from {to_date(start_us)} to {to_date(gap_start_us)}"
            yield f"PostgreSQL: gap from {to_date(gap_start_us)} to {to_date(gap_end_us)}"
            start_us = gap_end_us
        yield f"PostgreSQL: restorable from {to_date(start_us)} to {to_date(max(start_us, last_us))}"


def to_date(time_us: int) -> str:
    """Return a time as `--before` accepts it."""
    return f"{datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us):%Y-%m-%dT%H:%M:%S.%fZ}"
