"""What a node adds to the log for `maxmemory`: its reads and, as the leader, its settings and the background steps."""

from collections.abc import Callable
from itertools import islice
from typing import Final

from quorate.node.replication import Group
from quorate.node.server.deleting_settings import is_eviction_shared
from quorate.node.server.part import PartContext
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import OK, Answer, Command, KeyValueStore, maxmemory

_REPORT_KEY_COUNT: Final = 500
# Every replica works for each reported key. So a node may report this many keys per look, which is 5,000 a second, and
# one more for each change of the data. It may save them up for a burst.
_KEYS_PER_LOOK: Final = 1_000
_SAVED_KEY_COUNT_MAX: Final = 20_000
# A node reports at once when writes have added this fraction of a limit, because its keys may be the next victims.
_URGENT_DIVISOR: Final = 64


class Evictor:
    """Proposes the commands of eviction for one group. All of them may be lost or repeated without harm."""

    def __init__(self, group: Group, state: KeyValueStore, ask_for_turn: Callable[[], None]) -> None:
        self._ask_for_turn = ask_for_turn
        self._group = group
        self._state = state
        self._allowed_count = _SAVED_KEY_COUNT_MAX
        # The revision and `Ledger.added_bytes` of each database at the last report.
        self._revision = state.revision
        self._added_bytes: dict[int, int] = {}
        self._is_reporting = False
        # The leader's command in flight.
        self._step: Answer | None = None
        # The settings of the file when this node last did not lead.
        self._filed_before_leading: dict[str, str] | None = None
        group.on_batch = self._before_write

    @property
    def _may_write(self) -> bool:
        return self._group.leader is not None and not self._group.is_stopped and self._state.format >= 3

    def look(self, context: PartContext) -> None:
        """Report reads; as the leader, apply a changed configuration file and continue the background work."""
        self._allowed_count += _KEYS_PER_LOOK
        self._report()
        filed = context.config.eviction.settings
        if not self._group.is_leader or self._filed_before_leading is None:
            self._filed_before_leading = filed
        if self._group.is_leader and self._may_write and self._step is None:
            was_reloaded = filed != self._filed_before_leading
            is_new = filed != self._state.eviction.state.filed
            if is_new and (was_reloaded or is_eviction_shared(context, self._group.configuration.voters)):
                self._propose(
                    [maxmemory.MAXMEMORY, b"FILE", *(text.encode() for pair in filed.items() for text in pair)]
                )
            elif self._state.eviction.has_work:
                self._propose([maxmemory.EVICT])

    def end_turn(self) -> None:
        """Propose the next background step as soon as the last one is applied, and report reads if it is urgent."""
        eviction = self._state.eviction
        if self._step is not None and self._step.reply is not None:
            has_succeeded, self._step = self._step.reply == OK, None
            if has_succeeded and self._group.is_leader and self._may_write and eviction.has_work:
                self._propose([maxmemory.EVICT])
        if eviction.unreported and any(
            abs(ledger.added_bytes - self._added_bytes.get(db, 0)) > ledger.usage.limit_bytes // _URGENT_DIVISOR
            for db, ledger in eviction.ledgers.items()
        ):
            self._report()

    def _propose(self, args: list[bytes]) -> None:
        self._step = Answer(self._ask_for_turn)
        self._group.write(Command(SYSTEM_DB, args), self._step)

    def _before_write(self) -> None:
        """Put the reads in front of a new batch, whose writes could evict their keys. That costs no further sync."""
        if self._state.eviction.unreported:
            self._report()

    def _report(self) -> None:
        eviction, revision = self._state.eviction, self._state.revision
        self._allowed_count = min(self._allowed_count + max(0, revision - self._revision), _SAVED_KEY_COUNT_MAX)
        self._revision = revision
        if not eviction.unreported or self._is_reporting or not self._may_write or self._group.write_refusal:
            return
        self._added_bytes = {db: ledger.added_bytes for db, ledger in eviction.ledgers.items()}
        cells = list(islice(eviction.unreported, self._allowed_count))
        self._allowed_count -= len(cells)
        self._is_reporting = True  # the first write calls `_before_write`
        for start in range(0, len(cells), _REPORT_KEY_COUNT):
            args = [maxmemory.USED]
            for cell in cells[start : start + _REPORT_KEY_COUNT]:
                args += b"%d" % cell[0], cell[1], b"%d" % eviction.unreported.pop(cell)
            self._group.write(Command(SYSTEM_DB, args), Answer())
        self._is_reporting = False
