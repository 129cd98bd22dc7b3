"""The coordinator of one database: it grants locks and ids, validates snapshots, and commits row logs.

All of its state is in memory. When it is lost, clients ask the next one for their locks again.

Invariants
    1. A lock is granted only while the coordinator has the turn of the database.
    2. An answer names a version that has every commit which ended before its locks were granted.
    3. The locks of a transaction are released only after its commit is applied and recorded, or cannot happen.
"""

from collections.abc import Callable
from functools import partial
from itertools import dropwhile, islice
from typing import Final

import msgspec

from quorate.kernel import marks, milliseconds
from quorate.kernel.errors import QuorateError
from quorate.node.server.sql.activity import OpenTransaction, Waits
from quorate.node.server.sql.batches import Batches
from quorate.node.server.sql.heads import Heads
from quorate.node.server.sql.locks import RECLAIMS, LockTable, is_of_table
from quorate.node.server.sql.recent_commits import GivenIds
from quorate.node.server.sql.shared_turn import SharedTurn
from quorate.node.server.sql.site import Site
from quorate.node.store import Reply, ReplyError
from quorate.sqlbase.core import TAG_BYTES, messages

# In looks of 200 ms: the lease of a transaction, and the idle times after which the engine and the coordinator go.
LEASE_COUNT: Final = 15
_ENGINE_COUNT: Final = 50
_IDLE_COUNT: Final = 300
_TRANSACTION_COUNT_MAX: Final = 10_000
_LOCK_COUNT_MAX: Final = 1_000_000
_FEW_COUNT: Final = 64
_GONE: Final = ReplyError("TIMEDOUT", "the coordinator of the database has changed; the request may have happened")
_REPLACED: Final = ReplyError("TIMEDOUT", "a later request of the transaction has arrived")
_CROWDED: Final = ReplyError("OVERLOADED", "the database has too many open transactions or locks")

_Verdict = messages.Verdict


class Coordinator:
    """See the module."""

    def __init__(self, site: Site, inherited: GivenIds | None = None) -> None:
        self.site = site
        self.transactions: dict[tuple[str, bytes], OpenTransaction] = {}
        self.locks: LockTable[OpenTransaction] = LockTable(self._advance)
        self.waits = Waits(site, self.transactions, self.locks)
        self.turn = SharedTurn(site, self.locks, self.close)
        self._heads = Heads(site)
        self._heads.recent.inherited = inherited or {}
        self._batches = Batches(site, self._heads, self.turn, self._on_outcome, self.close)
        # The statements that began the latest branch, and the latest one that has lost a deadlock.
        self._branch_statement = ""
        self._failed_statement: str | None = None
        self._name = f"{site.env.node}.{site.clock.now():x}"
        self._idle_count = 0

    def handle(
        self, body: bytes, user: str, right: bytes, reply: Callable[[Reply], None], attached: bytes = b""
    ) -> None:
        """Answer a request of a user who may "read", "write" or "admin" the database, now or within a second."""
        self._idle_count = 0
        try:
            request = messages.REQUESTS.decode(body)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as cause:
            reply(ReplyError("ERR", f"the request cannot be decoded: {cause}"))
            return
        if isinstance(request, messages.Heartbeat):
            reply(messages.encode(self._on_heartbeat(request, user)))
        elif isinstance(request, messages.End):
            one = self.transactions.get((user, request.transaction))
            if one is not None and one.number <= request.number and not one.is_committing:
                self._forget(one)
            reply(b"")
        elif isinstance(request, messages.Inquiry):
            if not self.transactions and self.turn.hold is None and not self.turn.is_wanted:
                self._idle_count = _IDLE_COUNT  # a list of all databases must not leave a coordinator for each
            reply(messages.encode(self.waits.activity()))
        elif isinstance(request, messages.Termination):
            reply(self._terminate(request.id, None if right == b"admin" else user))
        elif isinstance(request, messages.ReadQuestion):
            reply(self._excluder_of_readers(request.table))
        elif isinstance(request, messages.IdQuestion):
            reply(messages.encode(self.given_ids.get(request.version, {})))
        elif right == b"read":
            reply(ReplyError("NOPERM", "locks are requested with QUORATE.SQL"))
        elif not _is_within_limits(request) or len(attached) > messages.ROWS_BYTES_MAX:
            reply(ReplyError("ERR", "the request for locks is invalid or too large"))
        else:
            self._on_request(request, user, reply, attached)

    # -- transactions --------

    def _registered(self, user: str, transaction: bytes) -> OpenTransaction | None:
        one = self.transactions.get((user, transaction))
        if one is None and len(self.transactions) < _TRANSACTION_COUNT_MAX:
            number, now = 1 + self.site.env.rng.getrandbits(62), self.site.clock.now()
            one = OpenTransaction(id=transaction, user=user, registration=number, began_ns=now)
            self.transactions[user, transaction] = one
        return one

    def _on_heartbeat(self, heartbeat: messages.Heartbeat, user: str) -> messages.HeartbeatAnswer:
        answer, queues = messages.HeartbeatAnswer([], [], []), self.locks.queues
        now = self.site.clock.now()
        answer.cluster_format = self.site.replica.state.format
        answer.time_ms = self.site.clock.wall_ns() // 1_000_000
        for transaction in heartbeat.finished[:_TRANSACTION_COUNT_MAX]:
            if (one := self.transactions.get((user, transaction))) is not None and not one.number and not one.held:
                self._forget(one)
        for report in heartbeat.reports[:_TRANSACTION_COUNT_MAX]:
            # Readers report too, and must leave room for the transactions that need locks.
            is_crowded = 2 * len(self.transactions) >= _TRANSACTION_COUNT_MAX
            key = (user, report.transaction)
            if (one := self.transactions.get(key) if is_crowded else self._registered(*key)) is None:
                continue
            if report.wait_ms and not one.wants_turn:  # `Waits.look` has not seen the beginning of this wait
                self.site.statistics.wait_ns += min(report.wait_ms, 2_000) * 1_000_000
            one.update(report, heartbeat.client, now)
            is_blocking = (self.turn.is_wanted or messages.DATABASE in queues) and (one.has_turn or one.held)
            if (packed := self.locks.packed.get(one)) and any(map(packed.mode_of, queues)):
                is_blocking = True
            answer.blocking += [one.id] * bool(is_blocking or any(key in one.held for key in queues))
            answer.unlocked += [one.id] * (not one.held and one.request is None)
            answer.ended += [one.id] * one.is_ended
        if heartbeat.slow:
            self.site.statistics.note_slow(self.site.turn, heartbeat.slow, now)
        if heartbeat.asker:
            answer.holder = self.waits.holder(self.transactions.get((user, heartbeat.asker)))
        return answer

    def _excluder_of_readers(self, table: str) -> bytes:
        for one, mode in self.locks.holders.get(table + messages.READERS, {}).items():
            if mode >= messages.LOCK:
                return one.id
        return messages.UNSETTLED if self.site.clock.now() < self.site.reclaims_until else b""

    def _terminate(self, name: str, user: str | None) -> Reply:
        """End a transaction of one user, or of any. Clients choose the ids, so two users can have the same one."""
        found = [one for one in self.waits.graph() if one.id.hex() == name]
        if not found:
            return ReplyError("ERR", f"the database {self.site.name!r} has no open transaction {name}")
        for one in found:
            if one.holder_name:
                return ReplyError("ERR", f"transaction {name} belongs to {one.source}; stop that process instead")
            if user not in (None, one.user):
                return ReplyError("NOPERM", f"only the user {one.user} or an administrator may end transaction {name}")
            if one.is_committing or messages.COMMIT in one.held:
                return ReplyError("ERR", f"transaction {name} is already committing; nothing was changed")
        is_certain = all(one.held and not one.has_turn and not one.wants_turn for one in found)
        for one in found:
            one.is_ended = True
            self.release_all(one, _Verdict.ENDED)
        outcome = "was ended" if is_certain else "ends within two seconds, unless it commits first"
        return f"Transaction {name} {outcome}.".encode()

    def release_all(self, one: OpenTransaction, verdict: messages.Verdict) -> None:
        """Take all locks from a transaction, and answer its request."""
        self._decide(one, messages.LockAnswer(verdict, sequence=self._heads.recent.head.sequence, replies=one.replies))
        self.locks.stop_waiting(one)
        self.locks.release(one, dict.fromkeys(one.held, 0))
        if self.locks.is_closed:
            self.turn.look()

    def _forget(self, one: OpenTransaction, verdict: messages.Verdict = _Verdict.LOST) -> None:
        del self.transactions[one.user, one.id]
        self.release_all(one, verdict)

    # -- requests --------

    def _on_request(
        self, request: messages.LockRequest, user: str, reply: Callable[[Reply], None], attached: bytes
    ) -> None:
        one = self._registered(user, request.transaction)
        if one is None or (len(self.locks.holders) > _LOCK_COUNT_MAX and request.keys and request.written is None):
            reply(_CROWDED)
            return
        # A heartbeat borrows the number of the transaction's own request. Neither may get the answer to the other.
        pending = one.request
        is_repeated = pending is not None and request.number == one.number and not pending.is_from_heartbeat
        is_in_the_way = pending is not None and request.is_from_heartbeat
        if request.number < one.number or is_in_the_way or (one.is_committing and not is_repeated):
            reply(_REPLACED)
            return
        _send(one, _REPLACED)
        one.reply, one.silent_count, one.idle_ms = reply, 0, 0
        if one.is_ended and not one.is_committing:
            self._decide(one, messages.LockAnswer(_Verdict.ENDED))
        elif request.number == one.returned_number or (
            request.written
            and request.written.rows
            and not self._heads.is_local
            and request.registration == one.registration
        ):  # its client may already be writing the pages itself
            self._decide(one, messages.LockAnswer(_Verdict.RETURNED))
        elif not is_repeated:
            one.has_waited &= request.number == one.number
            one.number, one.request, one.needed, one.attached = request.number, request, None, attached
            one.origin, one.statement = request.origin or one.origin, request.statement or one.statement
            self.locks.stop_waiting(one)
            if request.registration not in (0, one.registration):
                if request.written is not None and request.written.rows:
                    self.turn.when_current(partial(self._heads.confirm, partial(self._report_loss, one, request)))
                else:  # a read can take longer than the time for taking locks again
                    self._decide(one, messages.LockAnswer(_Verdict.LOST))
                return
            if request.released:
                self.locks.release(one, request.released)
            one.revocable = _revocable_keys(request, one.held)
            self._advance(one)
        if one.awaited is not None:
            self.site.clock.call_after(milliseconds(request.wait_ms), partial(self._report_wait, one, reply))
        if self.locks.is_closed:
            self.turn.look()

    def _report_loss(self, one: OpenTransaction, request: messages.LockRequest, failure: QuorateError | None) -> None:
        """Answer only as the current coordinator, because a later one may be committing that transaction."""
        if failure is not None:
            self._answer(one, request, {}, failure)
        elif not self.turn.is_current:
            self.close()
        elif one.request is request:
            self._decide(one, messages.LockAnswer(_Verdict.LOST))

    def _advance(self, one: OpenTransaction) -> None:
        """Take the next keys of a request, until it has to wait or can be answered."""
        request = one.request
        assert request is not None, "only a request waits"
        if one.needed is None:
            if request.parent and self.turn.is_held and (parent := self.transactions.get((one.user, request.parent))):
                self.locks.admit_beside(one, parent)
            if not self._maybe_take(one, messages.DATABASE, messages.SHARE):
                return
            # One that has its own locks again must not take those of a slower one.
            is_new = request.held_at is None and request.written is None and (request.keys or request.wanted_ids)
            if self.locks.awaits_reclaims and is_new and not self._maybe_take(one, RECLAIMS, messages.PASS):
                return
            one.needed, one.row = iter(request.keys.items()), {}
            if request.is_question:
                self._decide(one, messages.LockAnswer(_Verdict.NOT_GRANTED, busy=self._busy(one, request)))
                return
            if request.patience and not one.has_waited and (busy := self._busy(one, request)):
                self._heads.confirm(partial(self._answer, one, request, busy))
                return
        # What a statement has waited for may have changed, so it may no longer need its next row. To wait for that one
        # could be a needless deadlock. A large statement goes on, because each new run of it is expensive.
        is_doubtful = one.has_waited and request.snapshot and not request.written and len(request.keys) <= _FEW_COUNT
        if not self._maybe_take_row(one):
            return
        for key, mode in one.needed:
            if mode >= messages.LOCK and "\0\0" in key:
                one.row = {key: (mode, one.held.get(key, 0))}
            elif mode >= messages.LOCK and messages.REFERENCES + "\0" in key and len(one.row) < _FEW_COUNT:
                one.row[key] = (mode, one.held.get(key, 0))
                if not self._maybe_take_row(one):
                    return
            if is_doubtful and "\0" in key and self.locks.is_blocked(one, key, mode):
                self._heads.confirm(partial(self._answer, one, request, {key: mode}))
                return
            if not self._maybe_take(one, key, mode):
                one.has_waited = True
                return
        for key in one.revocable:
            if not self._maybe_take(one, key, request.keys[key]):
                return
        if one.reply is None:  # its client was told that it waits, and either sends it again or gives up
            one.request = None
        elif request.written is not None and request.written.rows and self._heads.is_local:
            self._batches.add(one)
        else:
            self._heads.confirm(partial(self._answer, one, request, {}))

    def _maybe_take_row(self, one: OpenTransaction) -> bool:
        """Take the keys of a row and of its referenced values. To wait for one of them, give back the others.

        In PostgreSQL they are one lock. A transaction that inserts a child and updates its parent needs one after the
        other, and would be in a deadlock with a waiter that has a part of the parent.
        """
        for key, (mode, _) in one.row.items():
            if not self.locks.maybe_take(one, key, mode):
                one.has_waited = True
                self.locks.release(one, {other: before for other, (_, before) in one.row.items()})
                return self._maybe_take(one, key, mode) and self._maybe_take_row(one)
        return True

    def _maybe_take(self, one: OpenTransaction, key: str, mode: int) -> bool:
        if self.locks.maybe_take(one, key, mode):
            return True
        one.wait_began_ns = self.site.clock.now()
        if key in one.row:
            one.awaited_row = _keys_of_row(one, key)
        if not self.locks.maybe_wait(one, key, mode):
            marks.hit("sql: a deadlock was found")
            self.site.statistics.deadlock_count += 1
            if messages.BRANCH in one.held:
                self._failed_statement = self._branch_statement
            holder = self.waits.holder(one, (key, mode))
            if key == messages.BRANCH or (messages.BRANCH in one.held and messages.BRANCH in self.locks.queues):
                holder += ". Transactions change the schema one at a time, so run definitions before other writes"
            self._decide(one, messages.LockAnswer(_Verdict.DEADLOCK, holder=holder))
        return False

    def _busy(self, one: OpenTransaction, request: messages.LockRequest) -> messages.Keys:
        """Return the keys of others that a request is not going to wait for."""
        locks = self.locks
        busy = {key: messages.WRITE for key, mode in request.keys.items() if locks.is_blocked(one, key, mode)}
        if busy and request.patience is messages.Patience.IF_VALID and self._heads.recent.changed_for(request) == {}:
            return {}
        if busy and request.patience is messages.Patience.SKIP:
            groups = tuple(dict.fromkeys(messages.group_of(key) + "\0" for key in busy))
            for key, holders in islice(locks.holders.items(), messages.KEY_COUNT_MAX):
                if key.startswith(groups) and one not in holders:
                    busy.setdefault(key, max(holders.values()))
        return busy

    def _report_wait(self, one: OpenTransaction, reply: Callable[[Reply], None]) -> None:
        if one.reply is reply and one.awaited is not None:
            key, mode = one.awaited
            answer = messages.LockAnswer(_Verdict.WAITING, busy={key: mode}, holder=self.waits.holder(one, (key, mode)))
            _send(one, messages.encode(answer))

    def _answer(
        self, one: OpenTransaction, request: messages.LockRequest, busy: messages.Keys, failure: QuorateError | None
    ) -> None:
        if one.request is not request:
            return
        if failure is not None:
            one.request = None
            _send(one, ReplyError(failure.code, str(failure)))
            return
        recent = self._heads.recent
        answer = messages.LockAnswer(_Verdict.NOT_GRANTED if busy else _Verdict.GRANTED, sequence=recent.head.sequence)
        answer.changed = recent.changed_for(request) if request.snapshot or request.held_at is not None else {}
        announced = None if busy else request.written
        if answer.changed != {} or announced is not None:
            answer.head, answer.pages = self._heads.stored, self._heads.latest_pages(request.snapshot)
        answer.has_waited = one.has_waited
        answer.era = f"{self._name}.{recent.restart_count}"
        if busy:
            answer.busy, answer.holder = busy, self.waits.holder(one, (key := next(iter(busy)), request.keys[key]))
        elif announced is not None:
            recent.announce(announced.tag, [announced])
            answer.keeps_logs = self.turn.needs_logs
        elif request.keys.get(messages.BRANCH) == messages.WRITE:
            self._branch_statement = one.statement
            if one.statement == self._failed_statement:
                answer.advises_turn = True
                self._failed_statement = None
        elif request.wanted_ids and answer.changed is not None:
            answer.ids = {table: self._new_ids(one, table, *wanted) for table, wanted in request.wanted_ids.items()}
        if not (busy or request.snapshot):
            whole = (key for key, mode in request.keys.items() if mode == messages.WRITE)
            answer.next_ids = {key: recent.next_ids[key] for key in whole if key in recent.next_ids}
        if request.pack and not busy:
            answer.is_packed = self.locks.maybe_pack(one, request.pack, request.keys | answer.id_keys)
        self._decide(one, answer)

    def _new_ids(self, one: OpenTransaction, table: str, id_count: int, lowest: int) -> list[int]:
        """Return and lock the next ids that no open transaction has."""
        next_ids, locks = self._heads.recent.next_ids, self.locks
        ids: list[int] = []
        number = max(lowest, next_ids.get(table, 1))
        stride = 1
        while len(ids) < id_count:
            key = messages.row_key(table, number)
            if locks.packed and locks.is_packed(key):  # an import may have given millions of ids itself
                number += stride
                stride *= 2
                continue
            if key not in locks.holders:
                locks.maybe_take(one, key, messages.WRITE)
                ids.append(number)
                stride = 1
            number += 1
        next_ids[table] = number
        return ids

    def _decide(self, one: OpenTransaction, answer: messages.LockAnswer) -> None:
        one.request, answer.registration = None, one.registration
        _send(one, messages.encode(answer))

    def _on_outcome(self, one: OpenTransaction, is_committed: bool) -> None:  # noqa: FBT001
        if is_committed:
            self._forget(one, _Verdict.COMMITTED)
        else:
            marks.hit("sql: a row log was returned to its client")
            one.returned_number = one.number
            self._decide(one, messages.LockAnswer(_Verdict.RETURNED))
            self.locks.release(one, {messages.COMMIT: 0})

    # -- life --------

    @property
    def given_ids(self) -> GivenIds:
        """What the next coordinator of the database on this node inherits."""
        return self._heads.recent.given_ids()

    def look(self) -> None:
        """End the transactions of silent clients, and keep the turn. It is called every 200 ms."""
        for one in list(self.transactions.values()):
            one.silent_count += 1
            if one.silent_count > LEASE_COUNT and not one.is_committing:
                _send(one, _GONE)
                self._forget(one)
        self.waits.look()
        self._idle_count += 1
        if self._idle_count > _IDLE_COUNT:
            self.close()
        elif self._idle_count == _ENGINE_COUNT:
            self._batches.replayer.close()
        elif self._idle_count <= LEASE_COUNT or self.turn.is_wanted:
            self.turn.look(was_used=self._idle_count == 1 and self.turn.is_held)

    def close(self, cause: object = None) -> None:
        """Stop for good. Requests in progress get the cause if that is a lack of space."""
        if not self.site.is_closed:
            self.site.is_closed = True
            self._batches.close()
            self._heads.close()
            refusal = cause if isinstance(cause, ReplyError) and cause.code == "DISKFULL" else _GONE
            for one in self.transactions.values():
                _send(one, _GONE if one.is_committing else refusal)

    def check_invariants(self) -> None:
        """Assert those of the parts, and that only open transactions have locks."""
        for part in (self.locks, self.turn, self._heads, self._batches):
            part.check_invariants()
        for one in self.locks.holders.get(messages.DATABASE, ()):
            assert self.transactions.get((one.user, one.id)) is one, "an ended transaction has no locks"


def _send(one: OpenTransaction, reply: Reply) -> None:
    send, one.reply = one.reply, None
    if send is not None:
        send(reply)


def _keys_of_row(one: OpenTransaction, awaited: str) -> messages.Keys:
    """Return those that `_maybe_take_row` will take together, including the ones later in the request.

    Two transactions may each delete the parent of the other's new child, while a third has updated both parents. They
    wait for the third one first. Without these keys, their deadlock would be found only when that has ended.
    """
    assert one.request is not None, "only a request waits"
    keys = {key: mode for key, (mode, _) in one.row.items()}
    rest = dropwhile(lambda pair: pair[0] != awaited, one.request.keys.items())
    for key, mode in islice(rest, 1, _FEW_COUNT):
        if "\0\0" in key:
            break
        if mode >= messages.LOCK and messages.REFERENCES + "\0" in key:
            keys[key] = mode
    return keys


def _revocable_keys(request: messages.LockRequest, held: messages.Keys) -> messages.Keys:
    """A request with a snapshot may be granted in part, and one with `held_at` asks for keys that are in use."""
    if request.snapshot or request.held_at is not None:
        return {}
    return {key: held.get(key, 0) for key, mode in request.keys.items() if mode >= messages.LOCK and is_of_table(key)}


def _is_within_limits(request: messages.LockRequest) -> bool:
    written, wanted = request.written or messages.Written({}, {}), request.wanted_ids.values()
    sizes = (request.keys, request.tables, request.released, wanted, written.keys, written.last_ids)
    return (
        len(request.transaction) == TAG_BYTES
        and max(map(len, sizes)) <= messages.KEY_COUNT_MAX
        and 0 <= request.wait_ms <= messages.WAIT_MS_MAX
        and len(written.rows) <= messages.ROWS_BYTES_MAX
        and {*request.keys.values()} <= {messages.PASS, messages.SHARE, messages.LOCK, messages.WRITE}
        and {*written.keys.values()} <= {messages.SHARE, messages.LOCK, messages.WRITE}
        and request.released.get(messages.DATABASE, messages.SHARE) >= messages.SHARE
        and max(written.last_ids.values(), default=0) <= messages.ID_MAX
        and all(id_count > 0 and lowest <= messages.ID_MAX for id_count, lowest in wanted)
        and sum(id_count for id_count, _ in wanted) <= messages.KEY_COUNT_MAX
    )
