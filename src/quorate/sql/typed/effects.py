"""Finds out whether a write could see its own effects.

In PostgreSQL, all parts of a statement read the state before it, and referential actions run after its last row.
SQLite finishes each row, with its actions and its RETURNING, before it begins the next one. For most statements that
makes no difference, and they run as they are. The others need `steps.py`.

The sets of tables here may be too large, for example if a column has the name of a table. That only costs time.
"""

from collections.abc import Iterable, Iterator
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.index_texts import HELPER, names_in
from quorate.sql.typed.trigger_bodies import TriggerBody, body_of
from quorate.sqlbase.core import ROWID_NAMES, SchemaEntry, folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import Effects
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.syntax.tree_search import named_tables


class _Event(NamedTuple):
    """What happens to some rows of a table. All names are folded."""

    table: str
    # None if the rows are deleted.
    updated: frozenset[str] | None


class _Action(NamedTuple):
    """What a foreign key does after an event, such as "cascade" or "restrict"."""

    parent: str
    child: str
    name: str
    is_deferrable: bool
    caused: _Event
    # Whether SQLite would set a default that was dropped. See `has_old_default`.
    sets_old_default: bool


def effects_of(change: nodes.Query | nodes.Change, catalog: Catalog) -> Effects:
    """Return what the compiler has to prevent for a statement."""
    if isinstance(change, nodes.Query):
        return Effects()
    table = catalog.describe(str(change.target.origin))
    if table is None or table.kind == "virtual" or change.target.schema not in ("", "main", "temp"):
        return Effects()
    if change.resolution:  # only SQLite has OR FAIL and its relatives, so its rules apply
        return Effects()
    actions = _actions(_first_event(change), catalog)
    effects = Effects(rowid=_rowid_name(table), acts_late=_depend_on_timing(actions))
    effects = _with_triggers(effects, _first_event(change), catalog)
    returned = read_tables(named_tables(change.returning), change.common, catalog)
    in_conflicts = sorted(named_tables(change.conflicts))
    if not (effects.acts_late or returned or in_conflicts):
        return effects
    changed = _with_triggered({folded(table.name), *(one.child for one in actions)}, catalog)
    if not all(_has_visible_changes(name, catalog) for name in changed):
        return Effects()
    if table.kind == "view":
        return effects
    return effects._replace(
        read_by_returning=tuple(sorted(returned)),
        stale_in_returning=frozenset(returned & changed),
        stale_in_conflicts=tuple(
            name for name in in_conflicts if read_tables([name], change.common, catalog) & changed
        ),
    )


def _rowid_name(table: TableDefinition) -> str:
    if table.kind != "table" or "rowid" in table.stored:
        return ""
    return next((name for name in ROWID_NAMES if table.column(name) is None), "")


def _has_visible_changes(name: str, catalog: Catalog) -> bool:
    """SQLite's hook cannot show rows with virtual columns, and the catalog lacks a table that a temporary one hides."""
    table = catalog.describe(name)
    namesakes = [one for one in catalog.entries if one.kind != "trigger" and folded(one.name) == name]
    return table is not None and len(namesakes) == 1 and not any(one.stored.is_virtual for one in table.columns)


# -- what a statement changes --------


def written_tables(change: nodes.Change, catalog: Catalog) -> Iterator[tuple[str, str]]:
    """Yield the tables that a statement or its actions may write, each with the verb."""
    first = _first_event(change)
    yield first.table, change.verb
    if change.verb == "insert" and first.updated:
        yield first.table, "update"
    for action in _actions(first, catalog):
        if action.name != "restrict":
            yield action.child, "delete" if action.caused.updated is None else "update"


def updated_columns(change: nodes.Change, catalog: Catalog) -> list[tuple[str, frozenset[str]]]:
    """Return the tables in which a statement or its actions may store rows, each with the columns after SET."""
    first = _first_event(change)
    events = [first, *(one.caused for one in _actions(first, catalog) if one.name != "restrict")]
    return [(table, updated) for table, updated in events if updated is not None]


def _first_event(change: nodes.Change) -> _Event:
    table = folded(str(change.target.origin))
    if change.verb == "delete":
        return _Event(table, None)
    assignments = [*change.assignments, *(one for conflict in change.conflicts for one in conflict.assignments)]
    return _Event(table, frozenset(folded(name) for names, _ in assignments for name in names))


def _actions(first: _Event, catalog: Catalog) -> list[_Action]:
    """Return the actions that an event may cause, directly or through other actions."""
    actions: list[_Action] = []
    events = [first]
    for event in events:
        parent = catalog.describe(event.table)
        if parent is None or event.updated == frozenset():
            continue
        generated = {folded(one.name) for one in parent.columns if one.generated}
        for child, key in catalog.referrers(event.table):
            if event.updated is None:
                name = key.on_delete
            elif (event.updated | generated).isdisjoint(map(folded, key.parent_columns)):
                continue
            else:
                name = key.on_update
            if name == "no action":
                continue
            caused = _Event(folded(child.name), frozenset(map(folded, key.columns)))
            if event.updated is None and name == "cascade":
                caused = caused._replace(updated=None)
            columns = filter(None, map(child.column, key.columns))
            sets_old_default = name == "set default" and any(one.stored.default and not one.default for one in columns)
            actions.append(_Action(event.table, folded(child.name), name, key.is_deferrable, caused, sets_old_default))
            if name != "restrict" and caused not in events:
                events.append(caused)
    return actions


def _depend_on_timing(actions: list[_Action]) -> bool:
    """Return whether actions lead back to an earlier table, or one of them changes what RESTRICT looks at.

    SET CONSTRAINTS would also make SQLite defer RESTRICT, which PostgreSQL never does. And only late actions know that
    a default was dropped.
    """
    if any(action.sets_old_default for action in actions):
        return True
    order = TopologicalSorter[str]()
    for action in actions:
        order.add(action.child, action.parent)
    try:
        order.prepare()
    except CycleError:
        return True
    changed = {one.child for one in actions if one.name != "restrict"}
    return any(one.name == "restrict" and (one.child in changed or one.is_deferrable) for one in actions)


def _with_triggered(tables: set[str], catalog: Catalog) -> set[str]:
    """Add the tables that the application's triggers may change."""
    found = list(tables)
    for name in found:
        triggers = [one for one in catalog.attached(name, "trigger") if not HELPER.fullmatch(one.name)]
        reached = {other for trigger in triggers for other in _tables_in(trigger, catalog)}
        if name not in tables:
            reached.update(folded(child.name) for child, _ in catalog.referrers(name))
        found.extend(reached.difference(found))
    return set(found)


# -- the statements of triggers --------


def _with_triggers(effects: Effects, first: _Event, catalog: Catalog) -> Effects:
    """Add what the statements in triggers need. See `trigger_runs.py`."""
    fired = [(entry, body_of(entry), event) for entry, event in _fired(first, catalog)]
    acts_late = effects.acts_late
    upserted = set()
    if not any(body.may_fail_halfway for _, body, _ in fired):  # steps would undo the whole statement
        for one in {one for _, body, _ in fired for one in body.statements if one.has_typed_rules}:
            acts_late = acts_late or _depend_on_timing(_actions(_Event(one.table, one.updated), catalog))
            is_checked = one.upserts_several_rows and has_strict_rules()
            if is_checked and (table := catalog.describe(one.table)) and _rowid_name(table):
                upserted.add(one.table)
    if acts_late and any(_depends_on_actions(body, event, catalog) for _, body, event in fired):
        if any(body.may_fail_halfway for _, body, _ in fired):  # only SQLite has that, so its rules apply
            acts_late = False
        else:
            effects = effects._replace(triggers_wait=True)
    triggers = tuple({entry: None for entry, _, _ in fired}) if acts_late or upserted else ()
    return effects._replace(acts_late=acts_late, triggers=triggers, upserted_by_triggers=frozenset(upserted))


def _fired(first: _Event, catalog: Catalog) -> Iterator[tuple[SchemaEntry, _Event]]:
    """Yield the application's triggers that an event may fire, also indirectly, each with the event that fires it."""
    if not catalog.mentioning("", "trigger"):
        return
    events = [first]
    for event in events:
        caused = [one.caused for one in _actions(event, catalog) if one.name != "restrict"]
        for entry in catalog.attached(event.table, "trigger"):
            if not HELPER.fullmatch(entry.name) and _may_fire(body_of(entry), event):
                yield entry, event
                caused += [_Event(one.table, one.updated) for one in body_of(entry).statements if one.table]
        events.extend(one for one in dict.fromkeys(caused) if one not in events)


def _may_fire(body: TriggerBody, event: _Event) -> bool:
    if event.updated is None:
        return body.verb == "delete"
    return body.verb == "insert" or (body.verb == "update" and bool(event.updated))


def _depends_on_actions(body: TriggerBody, event: _Event, catalog: Catalog) -> bool:
    """Return whether a trigger, which SQLite runs with each row, relies on actions that would come too late.

    In both systems, AFTER sees the actions of its row, and a row sees those of the statements of BEFORE.
    """
    if body.is_after:
        changed = {one.child for one in _actions(event, catalog) if one.name != "restrict"}
        return body.verb != "insert" and not changed.isdisjoint(read_tables(body.read_names, [], catalog))
    last = body.statements[-1]
    return any(one.child == body.table for one in _actions(_Event(last.table, last.updated), catalog))


# -- what it reads --------


def _tables_in(entry: SchemaEntry, catalog: Catalog) -> set[str]:
    """Return the tables and views that a view or a trigger names."""
    names = catalog.by_name.keys() & names_in(entry)
    return {name for name in names if catalog.by_name[name].kind != "index"}


def read_tables(names: Iterable[str], common: list[nodes.CommonTable], catalog: Catalog) -> set[str]:
    """Return the tables behind some names, which may be those of views or of the statement's WITH."""
    tables = set()
    found = list(set(names))
    for name in found:
        reached = named_tables([one for one in common if folded(one.name) == name])
        entry = catalog.by_name.get(name)
        if entry is not None and entry.kind == "view":
            reached |= _tables_in(entry, catalog)
        elif entry is not None and entry.kind == "table":
            tables.add(name)
        found.extend(reached.difference(found))
    return tables
