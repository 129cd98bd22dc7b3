"""What the nodes know about restore tests, besides the time of the last one."""

from typing import Final

RESTORE_DURATION: Final = b"backup:restore_s"
"""The key with the seconds that the last test needed for its restore."""
UNRESTORED: Final = "verified, but not restored"
"""Begins the outcome of a test that had no room for a copy."""


def duration_text(span_s: float) -> str:
    """Return an estimate, such as 40 s, 12 min or 3 h 10 min."""
    if span_s < 100:
        return f"{max(1, round(span_s))} s"
    hours, minutes = divmod(round(span_s / 60), 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"
