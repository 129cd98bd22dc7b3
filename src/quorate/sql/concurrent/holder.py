"""The locks of one transaction, and its requests to the coordinator. It runs in the thread of the connection."""

import asyncio
import contextlib
import math
from collections.abc import Container
from functools import lru_cache, partial
from itertools import islice, takewhile
from typing import Final

from msgspec.structs import replace

from quorate.base.common.sql_errors import LockTimeout
from quorate.client import WrongSettings, fork_count
from quorate.client.transaction import current_work
from quorate.kernel import SECOND, marks, milliseconds, seconds
from quorate.kernel.errors import IndefiniteError, QuorateError, Refused, TimedOut, Unreachable
from quorate.sql.concurrent.limits import DEADLOCK_AFTER_S, StatementClock
from quorate.sql.concurrent.lines import Line
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.presence import BEAT_S, ENDED_BY_OPERATOR, Attendee
from quorate.sql.databases.commits import records_between
from quorate.sql.databases.errors import deadlock, ended, lock_timeout, not_serializable, possible_deadlock
from quorate.sql.databases.keys import PASSING, RETRY_S, repeated
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.turn import WAIT_S_MIN, Busy
from quorate.sqlbase.core import TAG_BYTES, Head, messages, without_literals

_RETRY_FOR: Final = seconds(30)
# A coordinator that has just begun makes requests wait briefly, which must not fail one that has no patience.
_START_FOR: Final = seconds(2)
# A request that takes longer may have gone to a dead leader, and then a heartbeat must take the locks again.
_ANSWER_WITHIN: Final = milliseconds(messages.WAIT_MS_MAX + 100)
_FIRST_WAIT_S: Final = 0.1
_WAIT_GROWTH: Final = 1.25
_SHOWN_LENGTH: Final = 2_000

_Verdict = messages.Verdict
_shown: Final = lru_cache(1_024)(without_literals)


class LockHolder(Attendee):
    """See the module."""

    def __init__(
        self, session: Session, clock: StatementClock, idle_timeout_s: float | None, parent: bytes = b""
    ) -> None:
        presence = self._presence = session.store.presence
        super().__init__(presence, work=current_work.get(), idle_timeout_s=idle_timeout_s)
        # Each key that it has got, with the mode that it had before.
        self.trail: list[tuple[str, int]] = []
        # See `note_written`.
        self.untold: messages.Keys = {}
        # Whether it has locked rows by a query. Such a lock may guard anything, so no comparison can replace it.
        self.has_guards = False
        # How often it had to take its locks again.
        self.loss_count = 0
        # That of the latest answer.
        self.era = ""
        # `LockAnswer.next_ids`, until a branch has taken them over or the lock has ended.
        self.next_ids: dict[str, int] = {}
        # The body of a QUORATE.EXEC that goes with its rows.
        self.attached = b""
        self._session, self._clock, self._fork_count = session, clock, fork_count()
        self._parent = parent
        self._line: Line | None = None
        self._registration = 0
        # Whether its last request may still be in a queue, although it has neither locks nor a registration.
        self._is_queued = False
        # Whether a commit was sent whose outcome is unknown.
        self._is_in_doubt = False
        session.attendance.replace(self)
        presence.enter(self, session.runner.call_soon)

    def ask(self, request: messages.LockRequest, wait_s: float = math.inf) -> messages.LockAnswer:
        """Make a request, and wait for its locks. After an error, the caller releases those that it may have got.

        Raises:
            LockTimeout, StatementTimeout, Deadlock, SerializationFailure: See there.
            TimedOut: The request was a commit, and may have happened.
        """
        has_room = len(self.untold) + len(request.keys) < messages.KEY_COUNT_MAX // 2
        if self.untold and has_room and not (request.written or request.pack or request.is_question):
            request.keys, self.untold = self.untold | request.keys, {}
        try:
            while (answer := self._decided(request, wait_s)).verdict is _Verdict.LOST:
                if self._is_in_doubt and self._session.runner.run(_is_recorded(self._presence.pages, self)):
                    marks.hit("sql: a commit of rows in doubt had happened")
                    return messages.LockAnswer(_Verdict.COMMITTED)
                self._is_in_doubt = False
                self._reclaim()
        except BaseException as cause:
            self._note(request.keys)
            if self._is_in_doubt and isinstance(cause, Exception):
                raise TimedOut("the cluster did not report the outcome in time") from cause
            raise
        self._is_in_doubt, self.held_at = False, answer.sequence or self.held_at
        self.era = answer.era
        for table, next_id in answer.next_ids.items():
            if self.held.get(table) != messages.WRITE:  # otherwise a branch may have restarted them since
                self.next_ids[table] = next_id
        if answer.is_packed:
            marks.hit("sql: locks were packed")
            self._note({key: mode for key, mode in request.keys.items() if "\0" not in key})
            rows = {key: mode for key, mode in request.keys.items() if "\0" in key and mode > messages.PASS}
            self.packs.add(request.pack, rows | answer.id_keys)
        elif answer.verdict is _Verdict.GRANTED:
            self._note(request.keys)
            if answer.ids:
                self._note(answer.id_keys)
        elif answer.verdict is _Verdict.NOT_GRANTED and answer.has_waited:
            self._note(dict(takewhile(lambda pair: pair[0] not in answer.busy, request.keys.items())))
        for name, page in answer.pages.items():
            self._presence.pages.cache.put(name, page)
        return answer

    def ask_or_release(self, request: messages.LockRequest) -> messages.LockAnswer:
        """Like `ask`, but after an error it has none of the new locks."""
        trail_count = len(self.trail)
        try:
            return self.ask(request)
        except BaseException:
            self.release(trail_count)
            raise

    def ask_packed(self, request: messages.LockRequest) -> messages.LockAnswer:
        """Like `ask`, but only the key of a new pack and the groups are added to `held`.

        The request must have no other key of `held`. That lock would end with the pack, although it is older.
        """
        request.pack = self.packs.new_number()
        request.keys = {messages.pack_key(request.pack): messages.SHARE} | request.keys
        return self.ask(request)

    def pack_between(self, start: int, end: int, kept: Container[str] = ()) -> None:
        """Pack the keys that are only in a span of the trail, which is released as a whole or not at all.

        After an error it is unknown what the coordinator has packed. So the key of the pack enters the span first, and
        the other keys leave it last. In between, a release of the span covers both cases.
        """
        later = {key for key, _ in self.trail[end:]}
        first_taken = (key for key, before in self.trail[start:end] if not before and key not in kept)
        keys = {key: self.held[key] for key in first_taken if "\0" in key and key not in later}
        if not keys:
            return
        number = self.packs.new_number()
        own = {messages.pack_key(number): messages.SHARE}
        self.held |= own
        self.trail.insert(end, (messages.pack_key(number), 0))
        if all(self.ask(messages.LockRequest(keys=own | part, pack=number)).is_packed for part in in_parts(keys)):
            self.trail[start:end] = [one for one in self.trail[start:end] if one[0] not in keys]
            for key in keys:
                del self.held[key]
                self.untold.pop(key, None)

    def busy_among(self, keys: messages.Keys) -> messages.Keys:
        """Return the keys that it would have to wait for. It keeps none."""
        trail_count = len(self.trail)
        answer = self.ask(messages.LockRequest(keys=keys, patience=messages.Patience.NOWAIT, is_question=True))
        if answer.verdict is _Verdict.GRANTED:
            self.release(trail_count)
        return answer.busy

    def lock_yielding(self, table: str) -> None:
        """Lock a table. New writers queue behind the request, so it pauses for them while an old one stays open."""
        trail_count = len(self.trail)
        wait_s = _FIRST_WAIT_S
        deadline_ns = self._clock.now() + self._session.timeout_s * SECOND
        while True:
            with contextlib.suppress(LockTimeout):
                self.ask(messages.LockRequest(keys={table: messages.WRITE}), wait_s)
                return
            self.release(trail_count)
            if self._clock.now() >= deadline_ns:
                name = messages.table_of(table)
                raise lock_timeout(f"waited {self._session.timeout_s:g} s (timeout) for the writers of {name}")
            self._session.runner.run(asyncio.sleep(wait_s))
            wait_s *= _WAIT_GROWTH

    def outwait_holder(self, table: str) -> None:
        """Wait without a lock until the present holder of ACCESS EXCLUSIVE has ended, even if another one follows."""
        session = self._session
        awaited = f"LOCK TABLE on {table}"
        deadline_ns = self._clock.now() + session.timeout_s * SECOND
        question = partial(self._presence.ask, messages.ReadQuestion(table))
        first = messages.UNSETTLED
        with contextlib.suppress(Refused):  # an earlier coordinator does not know the question
            while holder := session.runner.run(repeated(self._presence.pages.db, question)):
                if first == messages.UNSETTLED:
                    first = holder
                elif holder not in (first, messages.UNSETTLED):
                    return
                if first != messages.UNSETTLED and self._clock.now() >= deadline_ns:
                    raise lock_timeout(f"waited {session.timeout_s:g} s (timeout) for {awaited}")
                session.runner.run(asyncio.sleep(_FIRST_WAIT_S))
                self._clock.note_wait(seconds(_FIRST_WAIT_S))
                self._clock.is_interrupted |= self._clock.is_unwanted()
                self._clock.check(f"; it waited for {awaited}")

    def wait_for_turn(self) -> Head:
        """Get the turn within the limits of the running statement, and return the current version."""
        session, clock = self._session, self._clock
        is_risky = session.timeout_s == math.inf and clock.may_hide_deadlock()
        wait_s, began = DEADLOCK_AFTER_S if is_risky else session.timeout_s, clock.now()
        if clock.timeout_s is not None:
            wait_s = min(wait_s, max(clock.deadline_ns - began, 0) / SECOND + 0.001)
        try:
            head: Head = session.runner.run(session._begin(is_alone=True, wait_s=wait_s)).view.head
        except Busy as busy:
            if clock.timeout_s is not None:
                clock.check(f"; {busy}")
            if is_risky:
                raise possible_deadlock(str(busy)) from None
            raise
        clock.note_wait(clock.now() - began)
        return head

    def note_written(self, key: str) -> None:
        """Note that a locked row was written. That needs no request, so the next one tells the coordinator."""
        self._note({key: messages.WRITE})
        self.untold[key] = messages.WRITE

    def _note(self, keys: messages.Keys) -> None:
        held = self.held
        for key, mode in keys.items():
            if mode > messages.PASS and (before := held.get(key, 0)) < mode:
                self.trail.append((key, before))
                held[key] = mode

    def _decided(self, request: messages.LockRequest, wait_s: float = math.inf) -> messages.LockAnswer:
        """Send a request until it no longer waits."""
        self.number += 1
        request.transaction, request.number, request.registration = self.id, self.number, self._registration
        request.parent = self._parent
        request.origin = None if self._registration else self.origin
        request.statement = _shown(self.statement[:_SHOWN_LENGTH])
        clock, timeout_s = self._clock, min(self._session.timeout_s, wait_s)
        began = now = clock.now()
        while True:
            left_ns = min(began + timeout_s * SECOND, clock.deadline_ns) - now
            request.wait_ms = int(min(max(left_ns / 1e6 + 1, 10), messages.WAIT_MS_MAX))
            self.heard_until_ns = now + _ANSWER_WITHIN
            is_releasing = self._session.store.writers.is_releasing
            answer = self._send(request)
            self.heard_until_ns = clock.now() + int(BEAT_S * SECOND)
            self._is_queued = answer.verdict is _Verdict.WAITING
            if not self._is_queued:
                break
            clock.note_wait(-now + (now := clock.now()))
            awaited = describe_wait(answer)
            clock.is_interrupted |= request.written is None and request.held_at is None and clock.is_unwanted()
            clock.check(f"; it waited for {awaited}")
            if request.written is None and request.held_at is None:
                clock.on_wait(next(iter(answer.busy)))
            if timeout_s == math.inf and now - began >= DEADLOCK_AFTER_S * SECOND and clock.may_hide_deadlock():
                raise possible_deadlock(f"waited {DEADLOCK_AFTER_S:g} s for {awaited}")
            if now - began >= max(timeout_s * SECOND, _shortest_wait_ns(answer, is_releasing=is_releasing)):
                raise lock_timeout(f"waited {timeout_s:g} s (timeout) for {awaited}")
        if answer.verdict is _Verdict.ENDED:
            self.refusal = ENDED_BY_OPERATOR
            raise ended(self.refusal)
        if answer.verdict is _Verdict.DEADLOCK:
            raise deadlock(answer.holder)
        if answer.verdict is not _Verdict.LOST:
            self._registration = answer.registration
            self.reclaimed_as = 0
        return answer

    def _send(self, request: messages.LockRequest) -> messages.LockAnswer:
        presence, runner, deadline = self._presence, self._session.runner, 0
        line = self._line = self._line or presence.lines.take()
        last = messages.encode(messages.End(self.id, self.number))
        args = [b"QUORATE.SQL", presence.turn, messages.encode(self._with_advisory_keys(request)), last]
        if self.attached and request.written and request.written.rows:
            args.append(self.attached)
        while True:
            if self.refusal and not self._is_in_doubt:
                raise ended(self.refusal)
            try:
                return messages.LOCK_ANSWERS.decode(line.call(runner, args))
            except WrongSettings:
                raise
            except PASSING as cause:
                self._is_in_doubt |= isinstance(cause, IndefiniteError) and bool(
                    request.written and request.written.rows
                )
                deadline = deadline or presence.now() + _RETRY_FOR
                if presence.pages.db.is_closed or presence.now() >= deadline:
                    raise Unreachable(f"the cluster did not answer in time: {cause}") from cause
            runner.run(asyncio.sleep(RETRY_S))

    def _with_advisory_keys(self, request: messages.LockRequest) -> messages.LockRequest:
        """Add them to a request that may wait. They are not in `held`, and end with the transaction."""
        own = self._session.advisory_keys
        if not (own and request.keys) or request.patience >= messages.Patience.NOWAIT:
            return request
        first = islice(own.copy().items(), max(messages.KEY_COUNT_MAX - len(request.keys), 0))
        return replace(request, keys=dict(first) | request.keys)

    async def is_awaited_by(self, key: str) -> bool:
        """Return whether the holder of a key waits for this transaction, whose own thread must be waiting for this."""
        if self.is_reclaiming:  # a new number would end that
            return False
        verdicts = []
        registration = self.reclaimed_as or self._registration
        for keys in ({key: messages.PASS}, {}):  # the second request withdraws the first
            self.number += 1
            request = messages.LockRequest(self.id, self.number, registration, keys=keys, wait_ms=0)
            request.statement = _shown(self.statement[:_SHOWN_LENGTH])
            with contextlib.suppress(QuorateError):
                verdicts.append(messages.LOCK_ANSWERS.decode(await self._presence.ask(request)).verdict)
        return _Verdict.DEADLOCK in verdicts

    def _reclaim(self) -> None:
        """Take all locks again. Whether their rows have changed meanwhile is found by the next replay."""
        marks.hit("sql: a transaction took its locks again")
        self.loss_count += 1
        self._registration = 0
        try:
            for request in self.packs.reclaims(self.held, self.held_at):
                answer = self._decided(request)
                if answer.verdict is _Verdict.LOST:
                    return
                guards = (key for key in answer.changed or () if "\0" in key or request.keys[key] == messages.LOCK)
                is_overtaken = answer.changed is None or any(guards)  # a row, or a table of LOCK TABLE
                has_stale_reads = any(key == messages.table_of(key) + messages.READERS for key in answer.changed or ())
                if answer.sequence < self.held_at or (self.has_guards and is_overtaken) or has_stale_reads:
                    why = "its locks were lost, and another transaction or a restore has used its rows meanwhile"
                    raise not_serializable(why)
        except BaseException as cause:
            self.refusal = self.refusal or f"the transaction has lost its locks: {cause}"
            self._presence.end_soon(self)
            raise

    def release(self, trail_count: int, kept: messages.Keys | None = None) -> None:
        """Give up the locks after a point of the trail, except for some."""
        later, lowered = self.trail[trail_count:], {}
        if kept and self.held and dict(later).keys() <= kept.keys():
            return
        self.trail[trail_count:] = [one for one in later if one[0] in kept] if kept else ()
        for key, before in reversed(later):
            if not (kept and key in kept):
                lowered[key] = self.held[key] = before
                self.untold.pop(key, None)
                self.next_ids.pop(key, None)
                if not before:
                    del self.held[key]
        if messages.DATABASE in lowered:
            lowered[messages.DATABASE] = messages.SHARE
        if not self.held and (lowered or self._registration or self._is_queued) and not self.end_turn:
            self._tell_end()
        elif lowered and not self.refusal:
            for keys in in_parts(lowered):
                self.ask(messages.LockRequest(released=keys))

    def _tell_end(self) -> None:
        """Wait for this, so that the next transaction finds the rows free. If it fails, the line has closed."""
        self._registration = 0
        self._is_queued = False
        if self._line is not None:
            args = [b"QUORATE.SQL", self._presence.turn, messages.encode(messages.End(self.id, self.number))]
            with contextlib.suppress(QuorateError):
                self._line.call(self._session.runner, args)

    def end(self, *, is_released: bool = False) -> None:
        """End the transaction, and release its locks unless the coordinator has done so."""
        if self._fork_count == fork_count():
            self._presence.attendees.pop(self.id, None)
            if self._session.attendance.current is self:
                self._session.attendance.replace(None)
            if not is_released and (self.held or self._registration or self._is_queued):
                self._tell_end()
            if self._line is not None:
                line, self._line = self._line, None
                self._presence.lines.give_back(line)

    def abandon(self, why: str) -> None:
        """Like `end`, for any thread, and without waiting."""
        if self._fork_count == fork_count():
            self.refusal = self.refusal or why
            if self._presence.attendees.pop(self.id, None) and self.number:
                self._presence.end_soon(self)
            if self.idle_since_ns is not None:  # otherwise its own thread has the line
                self.end(is_released=True)

    def check_invariants(self) -> None:
        """Assert that each lock can be released again."""
        assert {key for key, _before in self.trail} == self.held.keys(), "the trail has exactly the held keys"
        assert all(before < self.held[key] for key, before in self.trail), "each step of the trail raises a mode"
        assert all(self.held.get(key) == messages.WRITE for key in self.untold), "a written row is locked"


def _shortest_wait_ns(answer: messages.LockAnswer, *, is_releasing: bool) -> int:
    """Return how long a wait may last without a rival. The turn is released only after its transaction has ended."""
    is_for_turn = messages.DATABASE in answer.busy
    if not answer.holder or messages.COMMIT in answer.busy or (is_for_turn and is_releasing):
        return _START_FOR
    return seconds(WAIT_S_MIN) if is_for_turn else 0


def describe_wait(answer: messages.LockAnswer) -> str:
    """Return what a request did not get, and who has it."""
    what = messages.describe_key(next(iter(answer.busy)))
    return f"{what}, which is held by {answer.holder or 'a client that does not report itself'}"


async def _is_recorded(pages: Pages, transaction: Attendee) -> bool:
    """Return whether a transaction, which can no longer commit, has committed. Raise TimedOut if that is unknown."""
    head = await pages.read_head()
    records = await records_between(pages, transaction.held_at, head.sequence)
    ids = b"".join(one.transactions for one in records.values())
    if any(ids.startswith(transaction.id, at) for at in range(0, len(ids), TAG_BYTES)):
        return True
    if len(records) != head.sequence - transaction.held_at:
        raise TimedOut("the record of the outcome was removed before this client could read it")
    return False
