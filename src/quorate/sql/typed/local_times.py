"""The time zone of a connection. The library computes in UTC, so the compiler writes any other zone into statements."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.values import INT4, SIGNATURES, TEXT, Signature, SqlType, library, pictures

ZONE: Final = ContextVar("zone", default="")
"""That of the statement that is being compiled, as SQL. Empty for UTC."""
ZONE_OF_LITERALS: Final = ContextVar[str]("zone of literals")
_OF_OFFSET: Final = {"'timezone'": "{}", "'timezone_hour'": "({} / 3600)", "'timezone_minute'": "({} / 60 % 60)"}
_INSTANT: Final = "timestamptz"
_TEXTS: Final = ("text", "bpchar", "citext", "name")


@contextmanager
def in_zone(name: str) -> Iterator[None]:
    """Compile for a zone during a block."""
    token = ZONE.set(name and literal(name))
    try:
        yield
    finally:
        ZONE.reset(token)


@contextmanager
def with_literals_in(zone: str) -> Iterator[None]:
    """Read times in quotes in another zone, given as SQL. PostgreSQL reads those of a view when it is defined."""
    token = ZONE_OF_LITERALS.set(zone)
    try:
        yield
    finally:
        ZONE_OF_LITERALS.reset(token)


def local_cast(template: str, source: SqlType, target: SqlType) -> str:
    """Return the template of a cast, given that for UTC."""
    zone, before, after = ZONE.get(), source.element.name, target.element.name
    if before == "unknown":
        zone = ZONE_OF_LITERALS.get(zone)
    if not zone:
        return template
    if before == _INSTANT and after in ("timestamp", "date", "time"):
        return template.format(f"pg_zone_shift({{0}}, {zone}, 1)")
    if after == _INSTANT and before in ("timestamp", "date"):
        return f"pg_zone_shift({template}, {zone}, 0)"
    if after == _INSTANT and before in ("unknown", *_TEXTS):
        text = _text_like(target)
        return _cast(text, target).format(f"pg_zone_read({_cast(source, text)}, {zone})")
    if before == _INSTANT and after in _TEXTS:
        return _cast(_text_like(source), target).format(f"pg_zone_show({{0}}, {zone})")
    return template


def _cast(source: SqlType, target: SqlType) -> str:
    return str(library.cast_template(source, target, "explicit"))


def _text_like(kind: SqlType) -> SqlType:
    return TEXT.array if kind.is_array else TEXT


def printed(function: str, result: str, sql: str, kind: SqlType) -> tuple[str, SqlType] | None:
    """Return an argument as text, if it is a time that a function would print in UTC."""
    if kind.element.name != _INSTANT or result not in ("text", "json", "jsonb") or function in ("to_char", "pg_typeof"):
        return None
    return f"pg_zone_show({sql}, {ZONE.get()}, {result != 'text':d})", _text_like(kind)


def local_call(name: str, form: Signature, texts: list[str]) -> str | None:
    """Return a call whose result depends on the zone; None for any other."""
    zone, kinds = ZONE.get(), form.arguments
    if name == "generate_series" and _INSTANT in kinds:
        return f"pg_zone_series({', '.join(texts)}, {zone})"
    if name == "to_timestamp" and TEXT.name in kinds:
        return f"pg_zone_shift({form.template.format(all=', '.join(texts))}, {zone}, 0)"
    if _INSTANT not in kinds:
        is_made = (name, len(texts)) == ("make_timestamptz", 6)
        return form.template.format(all=", ".join([*texts, zone])) if is_made else None
    instant = texts[kinds.index(_INSTANT)]
    if name in ("+", "-") and "interval" in kinds:
        return f"pg_zone_add({instant}, {texts[kinds.index('interval')]}, {zone}, {name}1)"
    if name == "date_trunc" and len(texts) == 2:
        return _form(name, *kinds, "text").template.format(all=", ".join([*texts, zone]))
    if name in ("extract", "date_part") and (field := _OF_OFFSET.get(texts[0].lower())):
        offset_s = f"pg_zone_offset({instant}, {zone})"
        return _cast(INT4, SqlType(form.result)).format(field.format(offset_s))
    if name in ("extract", "date_part", "date", "age", "to_char"):
        local = [
            f"pg_zone_shift({one}, {zone}, 1)" if kind == _INSTANT else one
            for one, kind in zip(texts, kinds, strict=True)
        ]
        if name in ("extract", "date_part"):
            local[1] = f"pg_zone_shift({instant}, iif(lower({texts[0]}) = 'epoch', 'UTC', {zone}), 1)"
        if name == "to_char" and (not texts[1].startswith("'") or pictures.shows_zone(texts[1])):
            local[1] = f"pg_zone_picture({texts[1]}, {instant}, {zone})"
        # The form without a zone refuses the fields that would show one.
        plain = _form(name, *(one.removesuffix("tz") for one in kinds))
        return plain.template.format(*local, all=", ".join(local), types=literal(",".join(plain.arguments)))
    return None


def _form(name: str, *kinds: str) -> Signature:
    return next(one for one in SIGNATURES[name] if one.arguments == kinds)
