"""Bit strings that are cast to an integer at once, as in `(B'10' || n::bit(6))::bit(8)::int` for a UUID.

There is no such type. But all lengths are known, so the parser can put the arithmetic of integers in its place.
"""

import re
from typing import Final

from quorate.sqlbase.core import POSTGRESQL, lex
from quorate.sqlbase.syntax.nodes import Cast, Constant, FunctionCall, Operation, Parameter, Term
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import INT4

BITS: Final = "bit string"
"""The name of a call with a number and a length. The compiler refuses one that no cast has taken."""
_LENGTH_MAX: Final = 31


def refused_bits() -> Exception:
    """Return the error for any other use."""
    return unsupported("a bit string", "use an integer or bytea")


def without_bit_literals(body: str) -> str:
    """Replace each B'…' in the body of a routine. Other statements cannot have them."""
    for token in reversed(list(lex(body, POSTGRESQL))):
        if found := re.fullmatch(r"[bB]'([01]+)'", token.text):
            body = f"{body[: token.start]} CAST({int(found[1], 2)} AS bit({len(found[1])})){body[token.end :]}"
    return body


def number_and_length(term: Term) -> tuple[Term, int] | None:
    """Return those of a term that is a bit string."""
    match term:
        case FunctionCall(name, [number, Constant(int(length))]) if name == BITS:
            return number, length
        case Operation("||", [left, right]) if (low := number_and_length(right)) and (high := number_and_length(left)):
            if high[1] + low[1] <= _LENGTH_MAX:
                return Operation("|", [Operation("<<", [high[0], Constant(low[1])]), low[0]]), high[1] + low[1]
    return None


def cast_to_bits(term: Term, length: int) -> Term:
    """An integer keeps its last bits. A bit string keeps its first ones, or gets zeros after them."""
    may_be_text = isinstance(term, Parameter) or (isinstance(term, Constant) and not isinstance(term.value, int))
    if may_be_text or not 0 < length <= _LENGTH_MAX:
        raise refused_bits()
    number: Term = Cast(Operation("&", [term, Constant((1 << length) - 1)]), INT4)
    if bits := number_and_length(term):
        number = Operation("<<" if length > bits[1] else ">>", [bits[0], Constant(abs(length - bits[1]))])
    return FunctionCall(BITS, [number, Constant(length)])
