"""The events of a history that are neither inputs nor operations: patches, restarts, and the results that they keep."""

import re
from typing import Final

from quorate.services.workflows.history import Event
from quorate.services.workflows.replay_check import arguments_in

_RESTART_SUFFIX: Final = re.compile(r"r\d+")


def _call_of(path: str, event: Event) -> tuple[str, ...]:
    """Return what is equal for a call before a restart and after it."""
    return _RESTART_SUFFIX.sub("", path), event.kind, event.name, arguments_in(event.fingerprint)


class Markers:
    """What the markers say, as far as a replay has come."""

    def __init__(self) -> None:
        # What `patched` returns.
        self.patches: dict[str, bool] = {}
        # Required patches that the code has not asked for yet. It must do so before its next event.
        self.unasked: dict[str, None] = {}
        # Of the operations that start after a restart, so that old timers and keys do not match them.
        self.path_suffix = ""
        self._kept: dict[tuple[str, ...], Event] = {}

    def maybe_note(self, event: Event) -> bool:
        """Note an event if it is a marker."""
        if event.type == "patched":
            if event.is_required and not self.patches.get(event.name):
                self.unasked[event.name] = None
            self.patches[event.name] = True
        elif event.type == "restarted":
            self.path_suffix = f"r{event.attempt}"
            self._kept.clear()
        elif event.type == "kept":
            self._kept[_call_of(event.key, event)] = event
        else:
            return False
        return True

    def take_kept(self, path: str, start: Event) -> Event | None:
        """Return the result that a restart has kept for the call that starts at a path."""
        return self._kept.pop(_call_of(path, start), None) if self._kept else None
