"""The type `citext`: text that is compared and searched in lower case. Any other function takes it as text."""

from typing import Final

from quorate.sqlbase.values.dictionary import text_key
from quorate.sqlbase.values.forms import CASTS, FORMS, ValueForm, add_casts, same
from quorate.sqlbase.values.letters import lower
from quorate.sqlbase.values.signatures import SIGNATURES, declare

_OPERATORS: Final = ("~", "!~", "~~", "!~~")
# As in the extension, the flag `c` restores the case, and a plain text is searched as an escaped regular expression.
_FLAGS: Final = "('i' || {%d})"
_ESCAPED: Final = r"pg_regexp_replace({1}, '([^a-zA-Z_0-9])', '\\\1', 'g')"

FORMS["citext"] = ValueForm(same, sort_key=lambda text: text_key(lower(text)))
add_casts("citext", "text", "implicit")
add_casts("text", "citext", "assignment")
for _source in ("bpchar", "bool", "inet"):
    CASTS[_source, "citext"] = CASTS[_source, "text"]._replace(context="assignment")

for _operator in _OPERATORS:
    for _form in SIGNATURES[f"{_operator}*"]:
        if _form.arguments[0] == "text":
            SIGNATURES[_operator].append(_form._replace(arguments=("citext", *_form.arguments[1:])))
        if _form.arguments == ("text", "text"):  # a literal takes the type of the pattern
            SIGNATURES[_operator].append(_form._replace(arguments=("citext", "citext")))

for _name in ("regexp_match", "regexp_matches", "regexp_replace", "regexp_split_to_array", "regexp_split_to_table"):
    _form = SIGNATURES[_name][0]
    _types = ", ".join(["citext", "citext", *_form.arguments[2:]])
    _places = ", ".join(f"{{{at}}}" for at in range(len(_form.arguments)))
    for _more, _flags in (("", "'i'"), (", text", _FLAGS % len(_form.arguments))):
        declare(
            f"{_name}({_types}{_more}) -> {_form.result}", _form.template.format(all=f"{_places}, {_flags}"), _form.role
        )

declare("strpos(citext, citext) -> int4", "instr(pg_lower({0}), pg_lower({1}))")
declare("replace(citext, citext, citext) -> text", f"pg_regexp_replace({{0}}, {_ESCAPED}, {{2}}, 'gi')")
declare(
    "split_part(citext, citext, int4) -> text",
    f"(pg_regexp_split({{0}}, {_ESCAPED}, 'i') ->> nullif(max({{2}} - 1, -1), -1))",
)
declare(
    "translate(citext, citext, text) -> text", "pg_translate(pg_translate({0}, pg_lower({1}), {2}), pg_upper({1}), {2})"
)
