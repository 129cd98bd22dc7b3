"""Case, patterns and parts of text."""

from quorate.sql.typed.fast.natives import Native, derived, unless
from quorate.sql.typed.fast.numbers import BOUNDS
from quorate.sql.typed.fast.rules import Application, rule


def _in_case(name: str, text: Native) -> str:
    sql = text.guarded
    return unless((f"length({sql}) <> octet_length({sql})",), f"{name}({sql})", f"pg_{name}({sql})")


@rule("upper lower", "text")
def _case(call: Application) -> Native:
    return Native(_in_case(call.name, call.operands[0]))


@rule("~~ ~~*", "text text", "text text text", "bpchar text", "bpchar text text")
def _like(call: Application) -> Native | None:
    text, *pattern = call.operands
    if not all(one.is_constant for one in pattern):
        return None
    glob = f"pg_glob_of_like({', '.join(one.exact for one in pattern)})"
    if call.name == "~~":
        return Native(f"({text.guarded} GLOB {glob})")
    return Native(f"({_in_case('lower', text)} GLOB pg_lower({glob}))")


@rule("substr substring", "text int4", "text int4 int4")
def _substring(call: Application) -> Native:
    texts = [one.quick for one in call.operands]
    return derived(f"substr({', '.join(texts)})", call.operands, *(f"{one} < 1" for one in texts[1:]))


@rule("left right", "text int4")
def _end(call: Application) -> Native:
    text, count = (one.quick for one in call.operands)
    sql = f"substr({text}, 1, {count})" if call.name == "left" else f"substr({text}, 0 - {count})"
    return derived(sql, call.operands, f"{count} < 1")


@rule("replace", "text text text")
def _replace(call: Application) -> Native:
    text, old, new = (one.guarded for one in call.operands)
    doubts = (f"octet_length({text}) * octet_length({new}) > 1e8", f"octet_length({old}) = 0")
    return Native(unless(doubts, f"replace({text}, {old}, {new})", call.exact))


@rule("concat", "any any")
@rule("||", "text any", "any text")
def _concatenation(call: Application) -> Native | None:
    if not all(one.name in ("text", "numeric", "date", *BOUNDS) for one in call.types):
        return None
    texts = [one.quick for one in call.operands]
    return derived(f"concat({', '.join(texts)})" if call.name == "concat" else f"({' || '.join(texts)})", call.operands)


@rule("cast", "text text", "numeric text", "date text")
def _as_text(call: Application) -> Native:
    sql = call.operands[0].quick
    # The empty text keeps the collation of a column away.
    return derived(f"({sql} || '')", call.operands, *(f"length({sql}) > {one}" for one in call.result.modifiers))
