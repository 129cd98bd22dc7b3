"""The binary formats of tsvector, tsquery and hstore. A value is read into its text, which the type then checks."""

import struct
from typing import Any, Final

from quorate.sql.typed.wire.fields import WireReader, packed_fields, utf8
from quorate.sqlbase.values import FORMS, hstores, search_queries, search_vectors

_WEIGHT_SHIFT: Final = 14
_OPERAND: Final = 1
_OPERATOR: Final = 2
_SIGNS: Final = {1: "!", 2: "&", 3: "|", 4: "<"}
_CODES: Final = {sign: code for code, sign in _SIGNS.items()}


def write_tsvector(form: str) -> bytes:
    """Return each lexeme with its positions, whose highest bits are the weights."""
    entries = []
    for lexeme, positions in search_vectors.read_vector(form).items():
        numbers = [weight << _WEIGHT_SHIFT | position for position, weight in positions.items()]
        entries.append(lexeme.encode() + struct.pack(f"!xH{len(numbers)}H", len(numbers), *numbers))
    return len(entries).to_bytes(4) + b"".join(entries)


def read_tsvector(data: WireReader) -> Any:
    """Do the opposite of `write_tsvector`."""
    entries = []
    for _ in range(data.unsigned(4)):
        lexeme = search_vectors.quoted_lexeme(data.string())
        pairs = [divmod(number, 1 << _WEIGHT_SHIFT) for number in data.numbers(2)]
        places = ",".join(f"{position}{search_vectors.WEIGHTS[weight]}" for weight, position in pairs)
        entries.append(f"{lexeme}:{places}" if places else lexeme)
    return FORMS["tsvector"].parse(" ".join(entries))


def write_tsquery(form: str) -> bytes:
    """Return each operator before its right operand, and that before the left one."""
    items = []
    for item in reversed(search_queries.read_query(form)):
        if not item.operator:
            weights = sum(1 << search_vectors.WEIGHTS.index(letter) for letter in item.weights)
            items.append(bytes([_OPERAND, weights, item.is_prefix]) + item.lexeme.encode() + b"\0")
        elif item.operator == "<":
            items.append(bytes([_OPERATOR, _CODES["<"]]) + item.distance.to_bytes(2))
        else:
            items.append(bytes([_OPERATOR, _CODES[item.operator]]))
    return len(items).to_bytes(4) + b"".join(items)


def read_tsquery(data: WireReader) -> Any:
    """Do the opposite of `write_tsquery`."""
    return FORMS["tsquery"].parse(_query_text(data) if data.unsigned(4) else "")


def _query_text(data: WireReader) -> str:
    if data.unsigned(1) == _OPERAND:
        weights, is_prefix = data.take(2)
        flags = "".join(letter for bit, letter in enumerate(search_vectors.WEIGHTS) if weights >> bit & 1)
        return f"{search_vectors.quoted_lexeme(data.string())}:{flags}{'*' if is_prefix else ''}"
    sign = _SIGNS[data.unsigned(1)]
    if sign == "<":
        sign = f"<{data.unsigned(2)}>"
    right = _query_text(data)
    return f"!{right}" if sign == "!" else f"({_query_text(data)} {sign} {right})"


def write_hstore(form: str) -> bytes:
    """Return the number of pairs, and their keys and values."""
    pairs = hstores.dict_of_hstore(form)
    texts = [text for pair in pairs.items() for text in pair]
    return len(pairs).to_bytes(4) + packed_fields([None if text is None else text.encode() for text in texts])


def read_hstore(data: WireReader) -> Any:
    """Do the opposite of `write_hstore`."""
    pairs = [f"{_in_quotes(data.take(data.signed(4)))}=>{_in_quotes(data.field())}" for _ in range(data.unsigned(4))]
    return FORMS["hstore"].parse(",".join(pairs))


def _in_quotes(field: bytes | None) -> str:
    if field is None:
        return "NULL"
    return '"' + utf8(field).replace("\\", "\\\\").replace('"', '\\"') + '"'
