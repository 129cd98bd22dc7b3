"""The advisory locks with which the switch of a move and the application's workers wait for each other."""

from typing import Final

ANNOUNCEMENT_KEY: Final = int.from_bytes(b"quorhold")
"""A switch holds it, from some seconds before its pause."""
RUNNING_TASKS_KEY: Final = int.from_bytes(b"quorbusy")
"""After an announcement, workers share it while they run tasks that must not run twice."""
