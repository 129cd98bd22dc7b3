"""Which keys the latest commits of a database have used, and the next id of each table. It only computes.

A commit is announced before it is written, and recorded when its head is seen. Any other head was written under the
turn, or comes from a restore. Nothing is known about what it has changed, so the history begins again.
"""

from dataclasses import dataclass, field
from typing import Final, TypeAlias

from quorate.sqlbase.core import TAG_BYTES, Head, messages

KEY_COUNT_MAX: Final = 50_000
"""Of each half of the history. Greater: old snapshots stay usable for longer, at about 150 bytes per key."""


@dataclass(slots=True)
class _Half:
    # Tag → sequence.
    versions: dict[bytes, int] = field(default_factory=dict)
    # Key → the last sequence in which it was shared, locked, and written.
    uses: dict[str, list[int]] = field(default_factory=dict)


GivenIds: TypeAlias = dict[bytes, dict[str, int]]
"""The tag of a version → the next ids if it is current. They are also above those of inserts that were rolled back."""


class RecentCommits:
    """See the module."""

    def __init__(self) -> None:
        self.head = Head()
        self.next_ids: dict[str, int] = {}
        # Those of an earlier coordinator, until the first head is seen.
        self.inherited: GivenIds = {}
        # The sequence of the last head that was not announced, except for the first one that was seen.
        self.foreign_sequence = 0
        # How often the history has begun again.
        self.restart_count = 0
        self._young, self._old = _Half(), _Half()
        self._announced: tuple[bytes, list[messages.Written]] = (b"", [])

    def announce(self, tag: bytes, transactions: list[messages.Written]) -> None:
        """Note what the next version will contain, if it has this tag."""
        self._announced = (tag, transactions)

    def observe(self, head: Head) -> None:
        """Note the current version."""
        if head.tag == self.head.tag and self._young.versions:
            return
        tag, transactions = self._announced
        if head.tag != tag or head.sequence != self.head.sequence + 1:
            self.foreign_sequence = head.sequence if self._young.versions else 0
            self.restart_count += 1
            self.next_ids = self.given_ids().get(head.tag, {})
            self.inherited = {}
            self._young, self._old, transactions = _Half(), _Half(), []
        elif len(self._young.uses) + len(self._young.versions) > KEY_COUNT_MAX:
            self._young, self._old = _Half(), self._young
        self.head, self._announced = head, (b"", [])
        self._young.versions[head.tag] = head.sequence
        for written in transactions:
            for key, mode in (*written.keys.items(), (messages.DATABASE, messages.SHARE)):
                self._young.uses.setdefault(key, [0, 0, 0])[mode - messages.SHARE] = head.sequence
            for table, last_id in written.last_ids.items():
                self.next_ids[table] = max(self.next_ids.get(table, 1), last_id + 1)

    def given_ids(self) -> GivenIds:
        """Return those for the last head that it has seen, and for an announced one."""
        given = {self.head.tag: self.next_ids} | self.inherited
        tag, transactions = self._announced
        if tag[TAG_BYTES:] == messages.UNLISTED:  # a branch names the tables whose ids it has stored or restarted
            tables = transactions[0].keys
            if messages.DATABASE not in tables:
                given[tag[:TAG_BYTES]] = {table: one for table, one in self.next_ids.items() if table not in tables}
        elif tag:
            given[tag] = self.next_ids
        return given

    def sequence_of(self, tag: bytes) -> int | None:
        """Return the place of a version, if all commits after it are known."""
        found = self._young.versions.get(tag)
        return self._old.versions.get(tag) if found is None else found

    def used_since(self, sequence: int, keys: messages.Keys) -> messages.Keys:
        """Return the keys that later commits have used in a way that excludes the given mode, with that way."""
        found: messages.Keys = {}
        for uses in (self._old.uses, self._young.uses) if sequence != self.head.sequence else ():
            for key, mode in keys.items():
                if key in uses:
                    shared, locked, written = uses[key]
                    if written > sequence:
                        found[key] = messages.WRITE
                    elif locked > sequence or (shared > sequence and mode >= messages.LOCK):
                        found.setdefault(key, messages.LOCK)
        return found

    def changed_for(self, request: messages.LockRequest) -> messages.Keys | None:
        """Return `LockAnswer.changed`."""
        if request.held_at is not None:
            return None if self.foreign_sequence > request.held_at else self.used_since(request.held_at, request.keys)
        if (sequence := self.sequence_of(request.snapshot)) is None:
            return None
        return self.used_since(sequence, request.keys | dict.fromkeys(request.tables, messages.LOCK))

    def check_invariants(self) -> None:
        """Assert that the known versions lead to the head without a gap."""
        known = [*self._old.versions.values(), *self._young.versions.values()]
        assert known == list(range(self.head.sequence + 1 - len(known), self.head.sequence + 1)), "no commit is missing"
