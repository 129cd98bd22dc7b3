"""The time zone of a connection. The library computes in UTC, so the compiler writes any other zone into statements."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from quorate.sql.typed.syntax import literal
from quorate.sqlcore.values import library
from quorate.sqlcore.values.signatures import SIGNATURES, Signature
from quorate.sqlcore.values.types import SqlType

ZONE: Final = ContextVar("zone", default="")
"""That of the statement that is being compiled, as SQL. Empty for UTC."""
_INSTANT: Final = "timestamptz"


@contextmanager
def in_zone(name: str) -> Iterator[None]:
    """Compile for a zone during a block."""
    token = ZONE.set(name and literal(name))
    try:
        yield
    finally:
        ZONE.reset(token)


def local_cast(template: str, source: SqlType, target: SqlType) -> str:
    """Return the template of a cast, given that for UTC."""
    zone, before, after = ZONE.get(), source.element.name, target.element.name
    if before == _INSTANT and after in ("timestamp", "date", "time"):
        return template.format(f"pg_zone_shift({{0}}, {zone}, 1)")
    if after == _INSTANT and before in ("timestamp", "date"):
        return f"pg_zone_shift({template}, {zone}, 0)"
    if target.name == _INSTANT and before in ("unknown", "text"):
        return template.format(f"pg_zone_read({{0}}, {zone})")
    if source.name == _INSTANT and after == "text":
        return str(library.cast_template(SqlType("text"), target, "explicit")).format(f"pg_zone_show({{0}}, {zone})")
    return template


def local_call(name: str, form: Signature, texts: list[str]) -> str | None:
    """Return a call whose result depends on the zone; None for any other."""
    zone, kinds = ZONE.get(), form.arguments
    if _INSTANT not in kinds:
        is_made = (name, len(texts)) == ("make_timestamptz", 6)
        return form.template.format(all=", ".join([*texts, zone])) if is_made else None
    instant = texts[kinds.index(_INSTANT)]
    if name in ("+", "-") and "interval" in kinds:
        return f"pg_zone_add({instant}, {texts[kinds.index('interval')]}, {zone}, {name}1)"
    if name == "date_trunc" and len(texts) == 2:
        return _form(name, *kinds, "text").template.format(all=", ".join([*texts, zone]))
    if name in ("extract", "date_part", "date", "age", "to_char"):
        local = [
            f"pg_zone_shift({one}, {zone}, 1)" if kind == _INSTANT else one
            for one, kind in zip(texts, kinds, strict=True)
        ]
        if name in ("extract", "date_part"):
            local[1] = f"pg_zone_shift({instant}, iif(lower({texts[0]}) = 'epoch', 'UTC', {zone}), 1)"
        # The form without a zone refuses the fields that would show one.
        plain = _form(name, *(one.removesuffix("tz") for one in kinds))
        return plain.template.format(*local, all=", ".join(local), types=literal(",".join(plain.arguments)))
    return None


def _form(name: str, *kinds: str) -> Signature:
    return next(one for one in SIGNATURES[name] if one.arguments == kinds)
