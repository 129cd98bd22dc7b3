"""The ENGINE of an alias that leads to the read port of a cluster. docs/postgresql/reports.md describes it."""

from typing import Final

__all__: list[str] = []

ENGINE: Final = "quorate.django.reports"


def is_for_reports(wrapper: object) -> bool:
    """Return whether a connection of Django has this engine. It never writes, so no task commits with it."""
    return getattr(wrapper, "settings_dict", {}).get("ENGINE") == ENGINE
