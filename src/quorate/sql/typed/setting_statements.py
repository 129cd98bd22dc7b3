"""Reads and runs SET, RESET and SHOW."""

from typing import Final

from quorate.sql.concurrent.options import LEVELS
from quorate.sql.dbapi.results import Outcome
from quorate.sql.typed.known_settings import KNOWN_SETTINGS
from quorate.sql.typed.settings import SessionSettings
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import FORMS, TEXT, quote_ident, sql_error

_PHRASES: Final = {
    "time zone": "timezone",
    "transaction isolation level": "transaction_isolation",
    "session authorization": "session_authorization",
    "names": "client_encoding",
    "schema": "search_path",
    "role": "role",
}
_MODES: Final = {
    **{f"isolation level {one}": ("isolation", one) for one in (*LEVELS, "read uncommitted")},
    "read only": ("read_only", "on"),
    "read write": ("read_only", "off"),
    "deferrable": ("deferrable", "on"),
    "not deferrable": ("deferrable", "off"),
}


def run_setting(settings: SessionSettings, text: str) -> Outcome:
    """Run one of the three statements."""
    reader = Reader(text)
    verb = reader.expect("set session characteristics as transaction", "set", "reset", "show")
    if verb == "set":
        name, value, is_local = read_assignment(reader)
        settings.change(name, value, is_local=is_local)
    elif verb in ("reset", "show"):
        name = _phrase(reader) or _name(reader)
        reader.expect_end()
        if verb == "show":
            return _show(settings, name.lower())
        if name == "all":
            settings.reset_all()
        else:
            settings.change(name, None, is_local=False)
    else:
        modes = [reader.expect(*_MODES)]
        while reader.take(",") or reader.word:
            modes.append(reader.expect(*_MODES))
        for name, value in map(_MODES.__getitem__, modes):
            settings.change(f"default_transaction_{name}", value, is_local=False)
    return Outcome((), ())


def _show(settings: SessionSettings, name: str) -> Outcome:
    if name == "all":
        rows = [(KNOWN_SETTINGS[key].name, settings.show(key), None) for key in sorted(KNOWN_SETTINGS)]
        return Outcome(rows, tuple((column, TEXT.name) for column in ("name", "setting", "description")))
    title = KNOWN_SETTINGS[name].name if name in KNOWN_SETTINGS else name
    return Outcome([(settings.show(name),)], ((title, TEXT.name),))


def _phrase(reader: Reader) -> str:
    """Read the keywords that stand for a setting, if any follow."""
    return "" if reader.peek() in (".", "=", "to") else _PHRASES.get(reader.take(*_PHRASES), "")


def _name(reader: Reader) -> str:
    name = reader.name()
    while reader.take("."):
        name += "." + reader.name()
    return name.lower()


def read_assignment(reader: Reader) -> tuple[str, str | None, bool]:
    """Read what follows SET. Return the name, the value or None for the default, and whether it says LOCAL."""
    is_local = reader.peek() not in (".", "authorization") and reader.take("local", "session") == "local"
    if not (name := _phrase(reader)):
        name = _name(reader)
        reader.expect("=", "to")
    if reader.take("default") or (name == "timezone" and reader.take("local")):
        value = None
    elif name == "timezone" and reader.take("interval"):
        interval = FORMS["interval"]
        assert interval.decode is not None, "an interval becomes a timedelta"
        value = str(interval.decode(interval.parse(reader.string())).total_seconds() / 3600)
        reader.take("hour to minute")
    else:
        items = reader.listed(lambda: _item(reader))
        if len(items) > 1 and name not in ("search_path", "datestyle"):
            raise sql_error("22023", f"SET {name} takes only one argument")
        value = ", ".join(map(quote_ident, items) if name == "search_path" else items)
    reader.expect_end()
    return name, value, is_local


def _item(reader: Reader) -> str:
    if reader.is_string:
        return reader.string()
    if reader.is_name and reader.word != "null":
        return reader.name()
    sign = reader.take("-", "+").strip("+")
    if not reader.word.lstrip(".")[:1].isdigit():
        raise reader.error("a value")
    number = sign + reader.next()
    return str(int(number)) if len(number) < 10 and number.lstrip("-").isdigit() else number
