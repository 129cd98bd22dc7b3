"""Lets SKIP LOCKED pass many locked rows in one run.

A refusal normally lists the locked rows of the table, and the next run skips them. But it lists only a few thousand,
and no packed ones. A query with LIMIT 1 would then run once for each row that a large update has locked.
"""

from typing import Final

from quorate.sql.concurrent.holder import LockHolder
from quorate.sqlbase.core import messages

_BLOCK_ROW_COUNT: Final = 1_024


class BusyRows:
    """Asks the coordinator about rows while a run finds them. The run still has to get its locks."""

    def __init__(self, locks: LockHolder) -> None:
        self._locks = locks
        self._asked: set[str] = set()

    def near(self, key: str, mode: int) -> messages.Keys:
        """Return the busy ones of a key and of those with the neighbouring numbers, unless that was asked before."""
        prefix, _, value = key.rpartition("\0")
        if key in self._asked or not prefix:
            return {}
        keys = {key: mode}
        if value.isdecimal():
            first = int(value) - int(value) % _BLOCK_ROW_COUNT
            keys |= {f"{prefix}\0{number}": mode for number in range(first, first + _BLOCK_ROW_COUNT)}
        self._asked.update(keys)
        return self._locks.busy_among(keys)
