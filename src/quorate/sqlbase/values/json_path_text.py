"""Prints a valid JSON path as PostgreSQL does, which keeps neither its spaces nor its parentheses."""

from typing import Final, NamedTuple

from quorate.sqlbase.values.json_text import parsed, printed
from quorate.sqlbase.values.types import sql_error

# From the weakest to the strongest.
_OPERATORS: Final = (("||",), ("&&",), ("==", "!=", "<>", "<", "<=", ">", ">=", "starts", "like_regex"))
_REGEX_RANK: Final = len(_OPERATORS)
_VALUE_RANK: Final = _REGEX_RANK + 1


class _Part(NamedTuple):
    text: str
    rank: int = _VALUE_RANK

    def below(self, rank: int) -> str:
        return f"({self.text})" if self.rank <= rank else self.text


def path_text(tokens: list[str]) -> str:
    """Return the text for the tokens of a path."""
    rest = ["", *reversed(tokens)]
    _take(rest, "lax")
    return _expression(rest).below(_REGEX_RANK)


def _take(rest: list[str], *words: str) -> str:
    return rest.pop() if rest[-1] in words else ""


def _expression(rest: list[str], rank: int = 0) -> _Part:
    if rank == len(_OPERATORS):
        return _value(rest)
    left = _expression(rest, rank + 1)
    while sign := _take(rest, *_OPERATORS[rank]):
        if _take(rest, "with"):
            sign = "starts with"
        text = f"{left.below(rank)} {sign.replace('<>', '!=')} {_expression(rest, rank + 1).below(rank)}"
        if _take(rest, "flag") and (flags := rest.pop()) != '""':
            text += f" flag {flags}"
        left = _Part(text, _REGEX_RANK if sign == "like_regex" else rank)
    return left


def _start(rest: list[str]) -> _Part:
    word = rest.pop()
    if word == "!":
        return _Part(f"!({_start(rest).text})")
    if word == "exists":
        return _Part(f"exists ({_start(rest).text})")
    if word == "(":
        inner = _expression(rest)
        rest.pop()
        return _Part(f"({inner.text}) is {rest.pop()}") if _take(rest, "is") else inner
    if word in ("$", "@"):
        return _Part(word)
    return _Part(f"${_name(word[1:])}" if word.startswith("$") else printed(parsed(word)))


def _value(rest: list[str]) -> _Part:
    part = _start(rest)
    while sign := _take(rest, ".", "[", "?"):
        if part.rank != _VALUE_RANK or part.text[0] not in "$@":
            raise sql_error("0A000", f"a jsonpath with a step after {part.text:.80} is not supported as a value")
        part = _Part(part.text + sign + _step(sign, rest))
    return part


def _step(sign: str, rest: list[str]) -> str:
    if sign == "?":
        return f"({_start(rest).text})"
    if sign == "[":
        return "".join(iter(rest.pop, "]")).replace("to", " to ") + "]"
    word = rest.pop()
    if _take(rest, "("):
        return f"{word}({rest.pop()}"
    if word.startswith("*"):
        return word
    return _name(word)


def _name(word: str) -> str:
    return printed(parsed(word) if word.startswith('"') else word)
