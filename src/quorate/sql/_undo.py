"""What the command line needs for an undo. Importing it loads the compiler."""

from quorate.sql.undo.databases import (
    LOCK_TIMEOUT_S,
    keeping_turn,
    later_commit_count,
    note_origin,
    replace_database,
    skip_all_ids,
)
from quorate.sql.undo.plans import UndoOptions
from quorate.sql.undo.rows import apply_plans, locks_only_rows, planned

__all__ = [
    "LOCK_TIMEOUT_S",
    "UndoOptions",
    "apply_plans",
    "keeping_turn",
    "later_commit_count",
    "locks_only_rows",
    "note_origin",
    "planned",
    "replace_database",
    "skip_all_ids",
]
