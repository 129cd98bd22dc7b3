"""What an import or export tells its user: progress, notes, and each key that was not copied."""

from collections.abc import Callable
from typing import Final

from quorate.node.transfer.pieces import Name
from quorate.node.transfer.scratch import Names

_PROGRESS_INTERVAL_NS: Final = 2_000_000_000


class Report:
    """Writes lines for the user. A transfer has succeeded if `problem_count` is 0 at its end."""

    def __init__(
        self, now_ns: Callable[[], int], say: Callable[[str], None], show_progress: Callable[[str], None]
    ) -> None:
        self.say = say
        self._show_progress = show_progress
        self._now_ns = now_ns
        self._shown_at = now_ns()
        # The keys that are not copied now, and all that were named.
        self.failed, self._named = Names(), Names()
        self._other_count = 0

    @property
    def problem_count(self) -> int:
        """The number of keys and other things that were not copied."""
        return len(self.failed) + self._other_count

    def fail(self, what: Name | str, reason: str) -> None:
        """Name a key or something else that was not copied. A key is named once."""
        if isinstance(what, str):
            self._other_count += 1
        elif not (self.failed.add(what) and self._named.add(what)):
            return
        self.say(f"not copied: {what}: {reason}")

    def take_back(self, name: Name) -> None:
        """Record that the target has a key as the source does, even if this transfer could not write it."""
        if name in self.failed:
            self.failed.discard(name)
            self._named.discard(name)
            self.say(f"note: {name} is equal in source and target after all")

    def begin_again(self) -> None:
        """Forget the problems so far, because a new comparison finds those that remain."""
        self.failed.clear()
        self._named.clear()
        self._other_count = 0

    def note_others(self, others: Names) -> None:
        """Mention the keys that only the target has."""
        if len(others):
            self.say(
                f"note: the target also has {len(others):,} keys that the source does not have, such as "
                f"{next(iter(others))}; --prune deletes them"
            )

    def caught_up(self) -> None:
        """Tell the user that the target is less than a second behind the source."""
        but = f", except for {len(self.failed):,} keys that are named above" if len(self.failed) else ""
        self.say(f"caught up{but}: stop the writers of the source, then press Ctrl-C to finish")

    def progress(self, step: str, count: int, share: float | None = None, unit: str = "keys") -> None:
        """Show how far a step has come, at most every two seconds."""
        if (now := self._now_ns()) - self._shown_at >= _PROGRESS_INTERVAL_NS:
            self._shown_at = now
            self._show_progress(f"{step}: {count:,} {unit}" + ("" if share is None else f" ({share:.0%})"))

    def close(self) -> None:
        """Remove the temporary files."""
        self.failed.close()
        self._named.close()
