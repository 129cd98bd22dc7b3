"""The rows that a request finds in the session of its test, and for which production would send a query."""

import time
from collections import defaultdict
from typing import Any, Final

from quorate.races.finder.steps import Rows, Step, comparable

# The line of these steps.
OF_SESSION: Final = "the session of the test"


def reads_in(session: Any) -> list[Step]:
    """Return a query for each table of which a session has objects, and for each of their loaded relationships."""
    by_mapper = defaultdict(list)
    related: set[str] = set()
    for state in session.identity_map.all_states():
        if not state.expired:
            by_mapper[state.mapper].append(state)
            loaded = [link for link in state.mapper.relationships if link.uselist and link.key in state.dict]
            related.update(_name_of(table) for link in loaded for table in (link.target, link.secondary))
    steps = [_read(Rows(table)) for table in related - {""}]
    for mapper, states in by_mapper.items():
        keys = frozenset(comparable(state.identity[0]) for state in states)
        equal = {} if "" in keys else {mapper.primary_key[0].name.lower(): keys}
        steps.append(_read(Rows(_name_of(mapper.local_table), equal)))
        first = states[0].dict
        steps[-1].rows = [{column.name: first[key] for key, column in mapper.columns.items() if key in first}]
    return sorted(steps, key=lambda step: step.name)


def _name_of(table: object) -> str:
    return str(getattr(table, "name", "")).lower()


def _read(rows: Rows) -> Step:
    return Step(OF_SESSION, "select", [rows], time_s=time.time())
