"""Searches for the faults of the release f88801c7, to show that the generator still finds such faults.

Run this with that release's package and the URL of an empty database. It prints a seed and a script for each fault.
"""

import contextlib
import json
import re
import sys
from collections.abc import Callable
from typing import NamedTuple

from tests.contract.postgresql.generator.comparison import FEWER_INDEXES, Tally, compare, shrunk
from tests.contract.postgresql.generator.fragments import text_of
from tests.contract.postgresql.generator.scripts import Role, generate
from tests.contract.postgresql.generator.systems import PostgreSQL

SEED_COUNT = 300


def _has(difference, pattern):
    """Search the transaction that differs."""
    steps = difference.script[difference.place[0]].steps
    return any(re.search(pattern, text_of(step.sql)) for step in steps)


def _is_unlocked_upsert(one):
    is_free = one.step.role is Role.PROBE and set(one.found.rows) > set(one.expected.rows)
    return is_free and _has(one, "DO UPDATE .* WHERE") and not _has(one, "OFFSET")


def _is_skipped_effect(one):
    return one.step.role is Role.PROBE and _has(one, "FROM pg_advisory_xact_lock")


def _is_upsert_changed_by_index(one):
    return one.reference == FEWER_INDEXES and _has(one, "DO UPDATE .* WHERE .*excluded")


def _is_captured_aggregate(one):
    return one.aspect == "rows" and _has(one, r"HAVING .*count\(\*\)( AS int\))? \S+ (ANY|ALL) \(")


def _is_lost_column(one):
    return one.aspect == "names" and len(one.found.names) < len(one.expected.names) and _has(one, "USING")


def _is_row_lost_to_cascade(one):
    return one.aspect == "rows" and len(one.found.rows) < len(one.expected.rows) and _has(one, "DELETE .* RETURNING")


def _is_committed_orphan(one):
    return one.step.sql == "COMMIT" and one.expected.sqlstate == "23503" and not one.found.error


def _is_split_in_quotes(one):
    return not one.expected.error and _has(one, r" \$(tag)?\$[^$]*;") and not _has(one, r"--|/\*|E'|'\n'")


def _is_misread_comment(one):
    return one.step.role is Role.CHECK and _has(one, r"--|/\*")


class Fault(NamedTuple):
    topic: str
    is_shown_by: Callable
    # A seed that is known to find it. After a change of the generator, the search takes longer until this is updated.
    first_seed: int


FAULTS = {
    "an upsert does not lock an unchanged row": Fault("locks", _is_unlocked_upsert, 1),
    "a function with an effect does not run": Fault("effects", _is_skipped_effect, 1),
    "an index changes an upsert": Fault("upserts", _is_upsert_changed_by_index, 6),
    "ANY or ALL captures an aggregate": Fault("groups", _is_captured_aggregate, 11),
    "a star loses a column": Fault("joins", _is_lost_column, 1),
    "a DELETE sees its own cascade": Fault("cascades", _is_row_lost_to_cascade, 3),
    "an orphan is committed": Fault("orphans", _is_committed_orphan, 4),
    "a text is split inside dollar quotes": Fault("texts", _is_split_in_quotes, 8),
    "a comment changes which rows are written": Fault("texts", _is_misread_comment, 20),
}


def find(postgresql, fault, *, shrinks):
    for seed in range(fault.first_seed, fault.first_seed + SEED_COUNT):
        difference = compare(postgresql, generate(fault.topic, seed), Tally())
        if difference and shrinks and fault.is_shown_by(difference):
            difference = shrunk(postgresql, difference)
        if difference and fault.is_shown_by(difference):
            return {"seed": seed, "script": str(difference)}
    return None


if __name__ == "__main__":
    with contextlib.closing(PostgreSQL(sys.argv[1])) as server:
        print(json.dumps({name: find(server, one, shrinks="--shrink" in sys.argv) for name, one in FAULTS.items()}))
