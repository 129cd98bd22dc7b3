"""Compares the moves of Quorate with those of PostgreSQL, and recognises the differences in docs/sql/transactions.md.

Where possible, PostgreSQL plays the scenario again and imitates the documented behaviour in one move, so that the rest is
compared too. The other kinds change which transaction waits or fails, and end the comparison.

The differences have these reasons:

- An error undoes only its statement, because programs for `sqlite3` rely on that.
- After a wait, a statement runs again on the new state. PostgreSQL checks again only the rows that it had found.
- SQLite checks constraints on the snapshot, but the commit checks deferred foreign keys on the current state.
- A serializable commit repeats its queries. PostgreSQL tracks what they have read, and also fails some transactions
  whose results still hold.
- Removing a parent waits because the other transaction may be moving the child away.
- A statement locks its keys together, after it has run, which changes the order of waits and errors.
- A deadlock over a row with several holders is found earlier, because PostgreSQL waits for one holder at a time.
- A locking clause needs a query of tables, because only that shows which rows it has used.
- Only referenced keys have locks of their own, which FOR KEY SHARE needs.
- PostgreSQL counts any update under an exclusive lock as a change of the key, which fails an older FOR KEY SHARE.
- PostgreSQL's FOR KEY SHARE follows a chain of updates without regard to NOWAIT and SKIP LOCKED.
"""

import itertools
import re

from tests.contract.interleavings.postgres import CHANGED_RESULT, OTHER_WAITER, RUNS_AGAIN
from tests.contract.interleavings.scenarios import (
    CHILDREN,
    DEADLOCK,
    DUPLICATE,
    FAILURE,
    LOCKED,
    ORPHAN,
    READ_COMMITTED,
    REPEATABLE_READ,
    SERIALIZABLE,
    play,
    shown,
)

NO_FALSE_ALARM, FREED_KEY = "no false alarm", "freed key"
BUSY_CHILD, OTHER_ERROR = "busy child", "other error"
EARLY_DEADLOCK, NEW_PARENT = "early deadlock", "new parent"
KEPT_KEY, WAITING_NOWAIT = "kept key", "waiting NOWAIT"
WAITS = "waits"
CHANGES_KEY = r"UPDATE \w+ SET (id|code|name|active|b) ="
LOCKS_KEY = r"INSERT INTO parents .* SET (id|\(v, code\)) =|SELECT .* FROM parents .* FOR UPDATE"


def table_of(text):
    return (found := re.search(r"(?:UPDATE|INTO|FROM) (\w+)", text)) and found[1]


def written_tables(texts):
    tables = {table_of(text) for text in texts if text.startswith(("INSERT", "UPDATE", "DELETE"))}
    return tables | {other for table in tables for other in {"sales": ["items"], "parents": CHILDREN}.get(table, ())}


def comparable(outcomes):
    """Return texts in which generated ids are numbered as they appear. Both systems leave gaps, but not the same."""
    names = {}
    return [
        re.sub(r"\d(?!0{6})\d{6}", lambda found: names.setdefault(found[0], f"id{len(names)}"), str(one))
        for one in outcomes
    ]


def first_difference(ours, theirs):
    sides = [comparable(sorted(move.outcomes.items()) for move in moves) for moves in (ours, theirs)]
    return next((at for at, (one, other) in enumerate(zip(*sides, strict=False)) if one != other), len(ours))


def statements(moves, session):
    """Return the texts and outcomes of the transaction of a session."""
    texts = [move.text for move in moves if move.session == session]
    return list(zip(texts, [move.outcomes[session] for move in moves if session in move.outcomes], strict=False))


class Comparison:
    def __init__(self, scenario, ours, postgres):
        self.scenario, self.ours, self.postgres = scenario, ours, postgres
        # The level on Quorate, and the first of the moves that read the final rows.
        self.level, self.end = scenario.level, len(ours) - len(scenario.tables)
        self.theirs = play(scenario, postgres)
        self.at = first_difference(ours, self.theirs)

    def kinds(self):
        """Return the kinds of all differences. Raise AssertionError for one that is not known."""
        found = []
        while self.at < len(self.ours):
            kind = next((kind for kind, scenario in self.imitations() if self.maybe_adopt(scenario)), None)
            found.append(kind or self.final_kind())
            assert found[-1], self.report(f"move {self.at} differs")
            if kind is None:
                break
        return found

    def report(self, what):
        head = f"{self.scenario.name}, {self.scenario.level}, {self.scenario.adaptations}: {what}"
        return f"{head}\n{shown(self.ours)}\nPostgreSQL:\n{shown(self.theirs)}"

    def maybe_adopt(self, scenario):
        at = first_difference(self.ours, theirs := play(scenario, self.postgres))
        # At another level the comparison begins again, because PostgreSQL has also dropped the failures that agreed.
        if is_closer := at > self.at or scenario.level != self.scenario.level:
            self.scenario, self.theirs, self.at = scenario, theirs, at
        return is_closer

    def waiter_count(self, at):
        return at - sum(len(move.outcomes) for move in self.ours[:at])

    def imitations(self):
        """Yield the kinds that may explain the first difference, each with the scenario that imitates it."""

        def adapted(kind, at):
            return kind, scenario._replace(adaptations=(*scenario.adaptations, (kind, at)))

        scenario, move = self.scenario, self.ours[self.at]
        failed = [one for one, outcome in self.theirs[self.at].outcomes.items() if outcome == FAILURE]
        if scenario.level == SERIALIZABLE and any(move.outcomes.get(one) != FAILURE for one in failed):
            assert self.is_serializable(), self.report("no serial order gives these results")
            yield NO_FALSE_ALARM, scenario._replace(level=REPEATABLE_READ)
        is_refused = (self.level, move.text, move.outcomes.get(move.session)) == (SERIALIZABLE, "COMMIT", FAILURE)
        if is_refused and self.has_changed_result(move.session):
            yield adapted(CHANGED_RESULT, self.at)
        for at in range(self.at, -1, -1):
            if self.waiter_count(at) == 2:
                yield adapted(OTHER_WAITER, at)
            if scenario.level == READ_COMMITTED and self.ours[at].session not in self.ours[at].outcomes:
                yield adapted(RUNS_AGAIN, at)

    # -- serializable --------

    def committed(self, end=None):
        """Return the sessions that have committed before a move, in that order."""
        moves = self.ours[:end]
        last = {session: at for at, move in enumerate(moves[: self.end]) for session in move.outcomes}
        return [one for one in sorted(last, key=last.get) if ("COMMIT", None) in statements(moves, one)]

    def serially(self, order, left_out):
        """Run transactions one after another. Return their outcomes, then the final rows: Quorate's and these."""
        own = [(one, *pair) for one in order for pair in statements(self.ours[: self.end], one) if not left_out(*pair)]
        serial = self.scenario._replace(level=READ_COMMITTED, steps=[step[:2] for step in own], adaptations=())
        ours = [step[2] for step in own] + [move.outcomes[0] for move in self.ours[self.end :]]
        return comparable(ours), comparable(move.outcomes[move.session] for move in play(serial, self.postgres))

    def is_serializable(self):
        def left_out(text, outcome):
            return isinstance(outcome, str) or (text.startswith("SELECT") and "SKIP LOCKED" in text)

        pairs = (self.serially(order, left_out) for order in itertools.permutations(self.committed()))
        return any(ours == serial for ours, serial in pairs)

    def has_changed_result(self, session):
        """Return whether a statement has another outcome after the transactions that have committed meanwhile."""
        earlier, texts = self.committed(self.at), [text for text, _ in statements(self.ours, session)]
        # The outcome of a write includes its rows. After ROLLBACK TO, others can change these without a visible effect.
        if "ROLLBACK TO s" in texts:
            undone = texts[texts.index("SAVEPOINT s") : texts.index("ROLLBACK TO s")]
            if written_tables(undone) & written_tables(one.text for one in self.ours if one.session in earlier):
                return True
        ours, serial = self.serially([*earlier, session], lambda _, outcome: outcome == LOCKED)
        end = -1 - len(self.scenario.tables)
        return ours[:end] != serial[:end]

    # -- differences that end the comparison --------

    def final_kind(self):
        ours, theirs = self.ours[self.at].outcomes, self.theirs[self.at].outcomes
        differing = [one for one in range(3) if ours.get(one, WAITS) != theirs.get(one, WAITS)]
        victim_counts = {[*side.values()].count(DEADLOCK) for side in (ours, theirs)}
        if 0 not in victim_counts and self.ours[self.at].session not in differing:  # the two waiters meet again
            return OTHER_WAITER
        kinds = (self.kind_for(one, ours.get(one, WAITS), theirs.get(one, WAITS)) for one in differing)
        return next(filter(None, kinds), None)

    def kind_for(self, session, ours, theirs):
        """Return why the statement that a session runs has these two outcomes."""
        moves = self.ours[: self.at + 1]
        text = [move.text for move in moves if move.session == session][-1]
        finally_ours, finally_theirs = (
            next(move.outcomes[session] for move in side[self.at :] if session in move.outcomes)
            for side in (self.ours, self.theirs)
        )
        committed = self.committed(self.at + 1)
        is_stale = self.level != READ_COMMITTED and committed

        def by_others(pattern, sessions):
            return any(re.match(pattern, move.text) for move in moves if move.session in set(sessions) - {session})

        is_refused = is_stale and ours == FAILURE and re.match(f"INSERT|{CHANGES_KEY}", text)
        if is_refused and by_others(
            f"DELETE FROM {table_of(text)}|(?=UPDATE {table_of(text)}){CHANGES_KEY}", committed
        ):
            return FREED_KEY
        is_child_gone = table_of(text) == "parents" and by_others("(UPDATE|DELETE FROM) checked", committed)
        if is_stale and ours == FAILURE and is_child_gone and re.match(f"DELETE|{CHANGES_KEY}", text):
            return FREED_KEY
        if ours in (WAITS, DEADLOCK) and theirs == ORPHAN and table_of(text) == "parents":
            return BUSY_CHILD if by_others("UPDATE checked", {0, 1, 2} - set(committed)) else None
        if WAITS in (ours, theirs) and finally_ours == finally_theirs and finally_ours in (FAILURE, DUPLICATE, ORPHAN):
            return OTHER_ERROR
        if is_stale and FAILURE in (ours, theirs) and isinstance(finally_ours, str) and isinstance(finally_theirs, str):
            return OTHER_ERROR
        if self.waiter_count(self.at) == 2 and session != moves[-1].session and theirs == WAITS and ours != DEADLOCK:
            return OTHER_WAITER
        if is_stale and (text, ours, theirs) == ("COMMIT", None, ORPHAN):
            return NEW_PARENT if by_others("INSERT INTO parents", committed) else None
        # In PostgreSQL, a row that waits to be refused already has its other keys, and can be in a deadlock by those.
        if (ours, theirs) == (WAITS, DUPLICATE) and DEADLOCK in self.theirs[self.at].outcomes.values():
            return OTHER_ERROR if finally_ours in (FAILURE, DUPLICATE) else None
        shares_key = "FOR KEY SHARE" in text or table_of(text) in CHILDREN or text == "COMMIT"
        if is_stale and shares_key and theirs == FAILURE and by_others(LOCKS_KEY, committed):
            return KEPT_KEY
        if re.search("FOR KEY SHARE (NOWAIT|SKIP)", text) and ours in (LOCKED, []) and theirs in (WAITS, DEADLOCK):
            return WAITING_NOWAIT
        is_found_later = any(DEADLOCK in move.outcomes.values() for move in self.theirs[self.at + 1 :])
        if (ours, theirs) == (DEADLOCK, WAITS) and is_found_later:
            return EARLY_DEADLOCK
        has_waited = any(move.session not in move.outcomes for move in moves)
        if has_waited and self.level == READ_COMMITTED and theirs in (WAITS, LOCKED):
            # PostgreSQL follows a row to its new primary key. A new run does not find it.
            return RUNS_AGAIN if by_others(f"UPDATE {table_of(text)} SET (id|b) =", committed) else None
        return None
