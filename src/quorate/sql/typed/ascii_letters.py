"""Compiles the calls whose result depends on the collation "C", in which only ASCII has letters, digits and case."""

import re
from collections.abc import Sequence
from typing import Final

from quorate.sql.typed.operands import Value
from quorate.sqlbase.values import SIGNATURES, Signature

_OF_CASE: Final = {"lower": "lower({0})", "upper": "upper({0})", "initcap": "pg_ascii_initcap({0})"}
# A literal without classes, codes and references, whose characters are all in ASCII.
_IS_PLAIN_PATTERN: Final = re.compile(r"\A'(?:(?!\[:|\\\w|')[ -~])*+'").fullmatch


def ascii_call(name: str, form: Signature, given: Sequence[Value]) -> str:
    """Return the text of a call for that collation, or the empty text if it is the usual one."""
    texts = [one.sql for one in given]
    if name in _OF_CASE:
        return _OF_CASE[name].format(*texts)
    if form in SIGNATURES["~~*"] + SIGNATURES["!~~*"]:
        test = f"(lower({texts[0]}) GLOB lower(pg_glob_of_like({', '.join(texts[1:])})))"
        return test if form in SIGNATURES["~~*"] else f"(NOT {test})"
    has_pattern = name in ("~", "~*") or "regex" in name or (name, form.arguments) == ("substring", ("text", "text"))
    if has_pattern and not _IS_PLAIN_PATTERN(texts[1]):
        texts[1] = f"pg_ascii_pattern({texts[1]})"
        return form.template.format(*texts, all=", ".join(texts))
    return ""
