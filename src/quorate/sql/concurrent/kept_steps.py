"""Keeps an error or a rollback from taking back the steps of `own_sequences.py`.

A sequence that stays locked gets its position again in the transaction. For any other, a second connection commits the
position while the lock is still held, so that no waiter gets a used value. Such a commit only moves it forward.

No other connection can commit while the whole database is locked. A rollback that gives up that lock loses the steps,
as does a crash.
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
from quorate.sqlcore import messages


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
    table = sequence.name if sequence.home == IDS else SEQUENCES
    return tx.branch.is_own(table) or any(key in tx.branch.owned for key in sequence.keys)


def positions_to_keep(tx: _Transaction, definition_count: int) -> SequencePositions:
    """Return what a rollback must not undo; see `OwnSequences.positions_for`."""
    space = tx.space
    own = space.sequences
    if not ((tx.branch or tx.has_turn) and own.may_have_moved and own.commit_apart and space.engine.in_transaction):
        return {}
    return {name: one for name, one in own.positions_for(definition_count).items() if _is_own(tx, name)}


def commit_released(tx: _Transaction, positions: SequencePositions, kept_keys: Container[str]) -> None:
    """Commit the positions of the sequences that a branch is about to give up. A failure does not stop the rollback."""
    branch = tx.branch
    commit = tx.space.sequences.commit_apart
    if branch is None or commit is None or messages.DATABASE in branch.owned:
        return
    if tx.refusal or (tx.holder and tx.holder.refusal):  # its locks are gone
        return
    released = {}
    for sequence, position in positions.items():
        keys = [key for key in sequence.keys if key in branch.owned]
        if keys and not any(key in kept_keys for key in keys):
            released[sequence] = position
    if released:
        with contextlib.suppress(sqlite3.Error, QuorateError):
            commit(released)


def keep_at_end(tx: _Transaction) -> None:
    """Handle a transaction that ends without a commit."""
    if tx.branch is not None and not tx.branch.is_uploaded:
        try:
            commit_released(tx, positions_to_keep(tx, 0), ())
        except apsw.Error:  # the cluster did not deliver a page
            tx.space.file.take_failure()


def restore_own(tx: _Transaction, positions: SequencePositions) -> None:
    """After a rollback, move the sequences that the transaction still has."""
    space = tx.space
    positions = {name: one for name, one in positions.items() if _is_own(tx, name)}
    if not positions:
        return
    if tx.branch is not None and tx.branch.locks_reads:  # it has undone the steps that others took before its lock
        tx.branch.lock({})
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
