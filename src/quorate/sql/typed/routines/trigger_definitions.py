"""Creates, alters and drops the triggers that call functions, and lets them follow the changes of their tables."""

from hashlib import blake2b
from itertools import count

from msgspec.structs import replace

from quorate.sql.typed.local_times import ZONE
from quorate.sql.typed.routines.checks import check_trigger
from quorate.sql.typed.routines.firing import condition_of, pending_kinds
from quorate.sql.typed.routines.sources import SWITCHES
from quorate.sql.typed.routines.state import GUARD
from quorate.sql.typed.routines.triggered_writes import require_plain_rows
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.index_texts import HELPER
from quorate.sql.typed.schema.resolution import column_in
from quorate.sql.typed.schema.views import refuse_dependent
from quorate.sqlbase.core import TYPED_SOURCE, Tokens, folded, quoted
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.routine_model import FUNCTION_PREFIX, ROW_EVENTS, TriggerDefinition
from quorate.sqlbase.syntax.schema_texts import noted
from quorate.sqlbase.values import sql_error


def store_trigger(editor: Editor, trigger: TriggerDefinition) -> None:
    """Create or replace the guards of a trigger."""
    remove_trigger(editor, trigger)
    for event in ROW_EVENTS:
        guard = trigger.guard(event)
        name = noted(guard, trigger) if event == ROW_EVENTS[0] else quoted(guard)
        check = f"{GUARD}({literal(guard)}, {int(event in trigger.events)})" if trigger.is_enabled else "1"
        editor.run(f"CREATE TRIGGER {name} BEFORE {event.upper()} ON {quoted(trigger.table)} BEGIN SELECT {check}; END")


def remove_trigger(editor: Editor, trigger: TriggerDefinition) -> None:
    """Drop the guards of a trigger."""
    editor.lock(trigger.table)
    editor.run("; ".join(f"DROP TRIGGER IF EXISTS {quoted(trigger.guard(event))}" for event in ROW_EVENTS))


def find_trigger(editor: Editor, table: str, name: str) -> TriggerDefinition | None:
    """Lock a table, and return one of its triggers."""
    editor.lock(table)
    return next((one for one in editor.catalog.routines.on_table(table) if one.name == name), None)


def _required_trigger(editor: Editor, table: str, name: str) -> TriggerDefinition:
    if (trigger := find_trigger(editor, table, name)) is None:
        editor.find(table)
        raise sql_error("42704", f'table "{table}" has no trigger "{name}" that calls a function')
    return trigger


# -- CREATE TRIGGER --------


def _read_events(parser: DefinitionParser) -> TriggerDefinition:
    name = parser.name()
    if parser.take("instead of"):
        raise unsupported("INSTEAD OF with a function", "write its statements between BEGIN and END")
    timing = parser.expect("before", "after")
    events: list[str] = []
    columns: list[str] = []
    while not events or parser.take("or"):
        events.append(parser.expect(*(one for one in (*ROW_EVENTS, "truncate") if one not in events)))
        if events[-1] == "update" and parser.take("of"):
            columns = parser.listed(parser.name)
    parser.expect("on")
    return TriggerDefinition(name, parser.table_name(), timing, tuple(events), tuple(columns), zone=ZONE.get())


def _read_trigger(parser: DefinitionParser, *, is_constraint: bool) -> TriggerDefinition:
    def read_argument() -> str:
        if parser.is_string:
            return parser.string()
        if parser.word.isdigit():
            return str(parser.integer())
        return parser.name() if parser.is_name else parser.next()

    trigger = _read_events(parser)
    if is_constraint:
        trigger = replace(trigger, is_constraint=True, **parser.timing())
    elif parser.take("referencing"):
        while side := parser.take("old table", "new table"):
            parser.take("as")
            trigger = replace(trigger, **{side.replace(" ", "_"): parser.name()})
    if parser.take("for each", "for"):
        trigger = replace(trigger, is_for_rows=parser.expect("row", "statement") == "row")
    if parser.take("when"):
        trigger = replace(trigger, condition=parser.enclosed_text())
    parser.expect("execute function", "execute procedure")
    parser.take("pg_catalog .")
    function = folded(parser.table_name())
    arguments = [] if parser.take("( )") else parser.enclosed(read_argument)
    return replace(trigger, function=function, arguments=tuple(arguments))


def _check_clauses(trigger: TriggerDefinition) -> None:
    events = trigger.events
    if trigger.is_constraint and (trigger.timing != "after" or not trigger.is_for_rows):
        raise sql_error("42601", "a constraint trigger must be AFTER and FOR EACH ROW")
    if "truncate" in events and trigger.is_for_rows:
        raise sql_error("0A000", "TRUNCATE FOR EACH ROW triggers are not supported")
    if not (trigger.old_table or trigger.new_table):
        return
    if trigger.timing != "after":
        raise sql_error("42P17", "transition table name can only be specified for an AFTER trigger")
    if len(events) > 1 or trigger.columns or "truncate" in events:
        raise unsupported("a transition table with several events, a list of columns or TRUNCATE")
    if (trigger.old_table and "insert" in events) or (trigger.new_table and "delete" in events):
        raise sql_error("42P17", f"{events[0].upper()} does not have that transition table")


def create_trigger(editor: Editor, parser: DefinitionParser, *, replaces: bool, is_constraint: bool) -> None:
    """Run CREATE TRIGGER, in the syntax of PostgreSQL."""
    trigger = _read_trigger(parser, is_constraint=is_constraint)
    _check_clauses(trigger)
    old = find_trigger(editor, trigger.table, trigger.name)
    table = editor.find(trigger.table)
    editor.refuse_materialized(table.name)
    require_plain_rows(table)
    if "temp" in (editor.schema_of(table.name), editor.schema_of(FUNCTION_PREFIX + trigger.function)):
        raise unsupported("a trigger function that is temporary, or is for a temporary table,")
    trigger = replace(trigger, table=table.name, columns=tuple(column_in(table, one).name for one in trigger.columns))
    check_trigger(editor, trigger)
    editor.require_format_3("a trigger with a function")
    if old is None:
        # A table that `backup undo` creates again must not find the names of its guards taken.
        keys = (blake2b(f"{table.name} {trigger.name} {n}".encode(), digest_size=6).hexdigest() for n in count())
        taken = {one.key for one in editor.catalog.routines.triggers}
        store_trigger(editor, replace(trigger, key=next(key for key in keys if key not in taken)))
    elif replaces:
        store_trigger(editor, replace(trigger, key=old.key, comment=old.comment))
    else:
        raise _exists(old)


def _exists(trigger: TriggerDefinition) -> Exception:
    return sql_error("42710", f'trigger "{trigger.name}" for relation "{trigger.table}" already exists')


# -- changes --------


def _named_trigger(editor: Editor, parser: DefinitionParser) -> TriggerDefinition:
    name = parser.name()
    parser.expect("on")
    return _required_trigger(editor, parser.table_name(), name)


def alter_trigger(editor: Editor, parser: DefinitionParser) -> None:
    """Run ALTER TRIGGER."""
    trigger = _named_trigger(editor, parser)
    parser.expect("rename to")
    if other := find_trigger(editor, trigger.table, name := parser.name()):
        raise _exists(other)
    store_trigger(editor, replace(trigger, name=name))


def comment_on_trigger(editor: Editor, parser: DefinitionParser) -> None:
    """Run COMMENT ON TRIGGER."""
    trigger = _named_trigger(editor, parser)
    comment = "" if parser.expect("is null", "is") == "is null" else parser.string()
    store_trigger(editor, replace(trigger, comment=comment))


def switch_triggers(editor: Editor, table: str, parser: DefinitionParser, switch: str) -> None:
    """Run ENABLE TRIGGER or DISABLE TRIGGER."""
    catalog = editor.catalog
    which = parser.take("all", "user")
    if which and switch == "disable trigger":
        has_keys = any(catalog.referrers(table)) or any(one.parent for one in editor.find(table).constraints)
        if which == "all" and has_keys:
            raise unsupported("DISABLE TRIGGER ALL, which would disable foreign keys,", "use DISABLE TRIGGER USER")
        if not all(HELPER.fullmatch(one.name) for one in catalog.attached(table, "trigger")):
            raise unsupported("disabling a trigger with BEGIN and END", "drop it")
    for trigger in catalog.routines.on_table(table) if which else [_required_trigger(editor, table, parser.name())]:
        store_trigger(editor, replace(trigger, state=SWITCHES[switch]))


def refuse_pending_events(editor: Editor, table: str) -> None:
    """Refuse to alter, empty or drop a table whose deferred triggers still need its rows."""
    if any(folded(one.table.name) == folded(table) for one in pending_kinds(editor.tx.trigger_events)):
        text = f'cannot change "{table}" because it has pending trigger events; run SET CONSTRAINTS ALL IMMEDIATE first'
        raise sql_error("55006", text)


def _using_column(editor: Editor, table: str, column: str) -> list[TriggerDefinition]:
    """As in PostgreSQL, only UPDATE OF and WHEN count. The body of a function is just a text."""
    found = []
    for trigger in editor.catalog.routines.on_table(table):
        fields = (field for used in condition_of(trigger).names.values() for field in used)
        if folded(column) in (*map(folded, trigger.columns), *fields):
            found.append(trigger)
    return found


def drop_with_column(editor: Editor, table: str, column: str, *, cascades: bool) -> None:
    """Drop the triggers that depend on a column."""
    for trigger in _using_column(editor, table, column):
        if not cascades:
            raise refuse_dependent(f'"{column}"', f'the trigger "{trigger.name}"')
        remove_trigger(editor, trigger)


def refuse_new_type(editor: Editor, table: str, column: str) -> None:
    """Raise PostgreSQL's error for a column that a trigger depends on. django-pgtrigger reads its text."""
    for trigger in _using_column(editor, table, column):
        detail = f'trigger {trigger.name} on table {table} depends on column "{column}"'
        raise sql_error("0A000", f"cannot alter type of a column used in a trigger definition\nDETAIL:  {detail}")


def rename_column(editor: Editor, table: str, old: str, new: str) -> None:
    """Follow the new name of a column."""
    for trigger in _using_column(editor, table, old):
        tokens = Tokens(trigger.condition, TYPED_SOURCE)
        for place in range(1, len(tokens)):
            if tokens[place - 1] == "." and tokens.name(place) == folded(old):
                tokens.texts[place] = quoted(new)
        columns = tuple(new if folded(one) == folded(old) else one for one in trigger.columns)
        store_trigger(editor, replace(trigger, columns=columns, condition=tokens.text()))
