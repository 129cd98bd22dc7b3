"""Keeps an error or a rollback from taking back the steps of `own_sequences.py`.

A sequence that stays locked gets its position again in the transaction. For any other, a second connection commits the
position while the lock is still held, so that no waiter gets a used value. Such a commit only moves it forward.

That connection cannot commit beside a lock of the whole database. So it gets the turn from the transaction, or a branch
first exchanges that lock for those of its sequences. Under the released names, such a rollback undoes the steps.
"""

import contextlib
import sqlite3
from collections.abc import Container
from typing import Protocol

import apsw

from quorate.kernel.errors import QuorateError
from quorate.sql.concurrent.branch_ids import has_stored_ids
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.own_sequences import (
    IDS,
    SEQUENCES,
    SequenceName,
    SequencePositions,
    read_positions,
    write_position,
)
from quorate.sql.concurrent.workspace import Workspace
from quorate.sqlbase.core import messages


class _Transaction(Protocol):
    """What this module needs of a `RowTransaction`."""

    space: Workspace
    branch: Branch | None
    has_turn: bool
    holder: LockHolder | None
    refusal: str


def _is_own(tx: _Transaction, sequence: SequenceName) -> bool:
    if tx.branch is None:
        return tx.has_turn
    return tx.branch.is_own(sequence.table) or any(key in tx.branch.owned for key in sequence.keys)


def positions_to_keep(tx: _Transaction, definition_count: int) -> SequencePositions:
    """Return what a rollback must not undo; see `OwnSequences.positions_for`."""
    space = tx.space
    own = space.sequences
    if not ((tx.branch or tx.has_turn) and own.may_have_moved and own.commit_apart and space.engine.in_transaction):
        return {}
    return {name: one for name, one in own.positions_for(definition_count).items() if _is_own(tx, name)}


def _has_lost_locks(tx: _Transaction) -> bool:
    return bool(tx.refusal or (tx.holder and tx.holder.refusal))


def _commit(tx: _Transaction, positions: SequencePositions) -> None:
    """A failure does not stop the rollback."""
    commit = tx.space.sequences.commit_apart
    if positions and commit is not None and not _has_lost_locks(tx):
        with contextlib.suppress(sqlite3.Error, QuorateError):
            commit(positions)


def commit_released(tx: _Transaction, positions: SequencePositions, kept_keys: Container[str]) -> None:
    """Commit the positions of the sequences that a branch is about to give up."""
    assert tx.branch is not None, "the turn is given up as a whole"
    released = {}
    for sequence, position in positions.items():
        keys = [key for key in sequence.keys if key in tx.branch.owned]
        if keys and not any(key in kept_keys for key in keys):
            released[sequence] = position
    _commit(tx, released)


def commit_all(tx: _Transaction, positions: SequencePositions) -> None:
    """Commit the positions of a transaction that is about to give up its branch or the turn."""
    if tx.branch is not None and messages.DATABASE not in tx.branch.owned:
        commit_released(tx, positions, ())
        return
    if not (positions and tx.space.sequences.includes_ids) or _has_lost_locks(tx):
        return
    if tx.branch is not None:
        with contextlib.suppress(sqlite3.Error, QuorateError):
            tx.branch.narrow_to({one.table: messages.WRITE for one in positions})
            _commit(tx, positions)
    elif (ticket := tx.space.session.ticket) is not None and not ticket.is_committing:
        _commit(tx, positions)


def keep_at_end(tx: _Transaction) -> None:
    """Handle a transaction that ends without a commit."""
    if tx.has_turn or (tx.branch is not None and not tx.branch.is_uploaded):
        try:
            commit_all(tx, positions_to_keep(tx, 0))
        except apsw.Error:  # the cluster did not deliver a page
            tx.space.file.take_failure()


def restore_own(tx: _Transaction, positions: SequencePositions) -> None:
    """After a rollback, move the sequences that the transaction still has."""
    space = tx.space
    positions = {name: one for name, one in positions.items() if _is_own(tx, name)}
    if not positions:
        return
    if tx.branch is not None and (tx.branch.locks_reads or messages.DATABASE in tx.branch.owned):
        tx.branch.lock({})  # these locks outlast the rollback, which has undone the steps that others took before them
    shown = read_positions(space.engine, SEQUENCES) | read_positions(space.engine, IDS)
    with space.without_effects(is_needed=False):
        for name, position in positions.items():
            if position != shown.get(name) and (
                name in shown or (name.home == IDS and has_stored_ids(space, name.name))
            ):
                write_position(space.engine, name, position)


def keep_after_error(tx: _Transaction) -> None:
    """Handle a statement that has failed. Its earlier items may have stayed, with higher ids."""
    space = tx.space
    if space.sequences.of_statement and space.engine.in_transaction:
        ids = read_positions(space.engine, IDS)
        restore_own(tx, {name: max(one, ids.get(name, one)) for name, one in space.sequences.of_statement.items()})
