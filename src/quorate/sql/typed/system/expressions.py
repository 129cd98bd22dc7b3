"""Prints the expressions of definitions as PostgreSQL does, with its parentheses and its implicit casts.

Migration tools compare these texts with their models. The rules are those that PostgreSQL 15 shows, and the tests
compare them. An expression with any other form is shown as it was written, which has the same meaning.
"""

import sqlite3
from collections.abc import Mapping, Sequence
from decimal import Decimal
from enum import Enum, auto
from typing import Final, NamedTuple

from quorate.sql.typed.local_times import ZONE_OF_LITERALS, in_zone
from quorate.sql.typed.namespaces import Source
from quorate.sql.typed.operands import INTEGERS, common_name
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sql.typed.system.type_names import type_text
from quorate.sql.typed.terms import compile_term
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import Reader, literal, unsupported
from quorate.sqlbase.syntax.relations import Relation, Relations
from quorate.sqlbase.values import BOOL, DYNAMIC, FORMS, TEXT, UNKNOWN, SqlType, labels_of, quote_ident, session_times

LINE: Final = "\0"
"""Stands for a new line until a text is complete, because those in literals must not be indented."""
_COMPARISONS: Final = {
    **{one: one for one in ("=", "<>", "<", "<=", ">", ">=")},
    "is not": "IS DISTINCT FROM",
}
_FLOATS: Final = ("float4", "float8")
_NUMBERS: Final = {*INTEGERS, *_FLOATS, "numeric"}
# PostgreSQL has operators for each pair of types in one of these, and so needs no cast.
_FAMILIES: Final = ({*INTEGERS}, {*_FLOATS}, {"date", "timestamp", "timestamptz"})
_WITH_CONFIGURATION: Final = (
    "to_tsvector",
    "to_tsquery",
    "plainto_tsquery",
    "phraseto_tsquery",
    "websearch_to_tsquery",
)
_RANGES: Final = {
    "int4range": "int4",
    "int8range": "int8",
    "numrange": "numeric",
    "daterange": "date",
    "tsrange": "timestamp",
    "tstzrange": "timestamptz",
}
_SIDES: Final = {"btrim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}
_CLOCKS: Final = ("current_timestamp", "localtimestamp", "current_date", "current_time", "localtime")


class Shape(Enum):
    """What decides about the parentheses of a pretty text."""

    ATOM = auto()
    PRODUCT = auto()
    SUM = auto()
    OPERATOR = auto()
    QUANTIFIED = auto()
    NOT = auto()
    AND = auto()
    OR = auto()


_ARITHMETIC: Final = {"+": Shape.SUM, "-": Shape.SUM, "*": Shape.PRODUCT, "/": Shape.PRODUCT, "%": Shape.PRODUCT}
_VALUES: Final = (Shape.PRODUCT, Shape.SUM, Shape.OPERATOR)


class Piece(NamedTuple):
    """A printed term."""

    text: str
    # As in pg_type. If it is unknown, the text is a literal or NULL that still lacks its cast.
    type: str
    shape: Shape = Shape.ATOM


def expression_text(
    source: str, tables: Mapping[str, Relation], relations: Relations, target: str, *, is_pretty: bool
) -> str:
    """Return an expression on a table, or on OLD and NEW. A literal gets the target as its type."""
    try:
        term = Parser(source).expression()
        unit = Unit(relations, compile_term, compile_query, is_stored=True)
        with in_zone(""):
            scope = Scope(unit, None, [Source.of(one, name, name) for name, one in tables.items()])
            printer = TermPrinter(scope, relations.enums(), Reader(source).words, is_pretty=is_pretty)
            piece = printer.piece(term)
        return with_lines(printer.converted(piece, target).text if piece.type == UNKNOWN.name else piece.text)
    except sqlite3.Error:
        return source if is_pretty else f"({source})"


def indented(text: str, width: int) -> str:
    """Indent all lines but the first."""
    return text.replace(LINE, LINE + " " * width)


def with_lines(text: str) -> str:
    """Complete a text."""
    return "\n".join(one.rstrip(" ") for one in text.split(LINE))


def _constant_text(text: str, kind: SqlType) -> str:
    """A constant has a cast, unless its spelling alone gives it that type."""
    if kind.name in FORMS and text.lower() not in ("now", "today", "tomorrow", "yesterday"):
        if kind.name == "timestamptz" and (zone := ZONE_OF_LITERALS.get("")):
            text = session_times.zone_read(text, Reader(zone).string())
        text = FORMS[kind.name].show(FORMS[kind.name].parse(text))
    if kind == BOOL:
        return "true" if text.startswith("t") else "false"
    if text[:1].isdigit() and (kind.name == "int4" or (kind.name == "numeric" and "." in text)):
        return f"{text}::{type_text(kind)}" if kind.modifiers else text
    return f"{literal(text)}::{type_text(kind)}"


def common_type(pieces: Sequence[Piece]) -> str:
    """Return the type of CASE and its relatives."""
    known = [one.type for one in pieces if one.type != UNKNOWN.name] or [TEXT.name]
    if len({*known}) == 1 or {*known} <= {"varchar", "bpchar", TEXT.name}:
        return known[0]
    if (name := common_name(*known)) is None:
        raise unsupported("printing these types")
    return name


def _compared_types(*pieces: Piece) -> tuple[str, str]:
    left, right = (one.type for one in pieces)
    if any({left, right} <= family for family in _FAMILIES):
        return left, right
    if UNKNOWN.name not in (left, right) and (left in _FLOATS or right in _FLOATS):
        return (left, "float8") if left in _FLOATS else ("float8", right)
    name = common_type(pieces)
    if {left, right} == {"varchar", "bpchar"}:
        name = "bpchar"
    elif name == "varchar" or TEXT.name in (left, right):
        name = TEXT.name
    return name, name


class TermPrinter:
    """Prints the terms of one scope."""

    def __init__(
        self, scope: Scope, enums: Mapping[str, tuple[str, ...]], words: list[str], *, is_pretty: bool
    ) -> None:
        # Those of the source. They tell whether a call was written with keywords, which the tree does not.
        self._words = words
        self._scope = scope
        self._enums = {labels: name for name, labels in enums.items() if labels}
        self._is_pretty = is_pretty

    def _type(self, term: nodes.Term) -> str:
        value = self._scope.value(term)
        if value.type == DYNAMIC:
            raise unsupported("printing a value without a fixed type")
        name = self._enums.get(labels_of(value.collation), "varchar" if value.is_varchar else value.type.element.name)
        return f"{name}[]" if value.type.is_array else name

    def _grouped(self, text: str, kind: str, shape: Shape = Shape.OPERATOR) -> Piece:
        return Piece(text if self._is_pretty else f"({text})", kind, shape)

    def _operand(self, piece: Piece, *bare: Shape) -> str:
        return f"({piece.text})" if self._is_pretty and piece.shape not in (Shape.ATOM, *bare) else piece.text

    def converted(self, piece: Piece, name: str, modifiers: tuple[int, ...] = ()) -> Piece:
        """Return a term with a cast, unless it has that type."""
        kind = SqlType(name, modifiers)
        if piece.type == name and not modifiers:
            return piece
        if piece.type == UNKNOWN.name and piece.text != "NULL":
            return Piece(_constant_text(Reader(piece.text).string(), kind), name)
        text = self._operand(piece) if self._is_pretty or piece.text == "NULL" else f"({piece.text})"
        return Piece(f"{text}::{type_text(kind)}", name)

    def _listed(self, pieces: Sequence[Piece], kind: str) -> str:
        return ", ".join(self.converted(one, kind).text for one in pieces)

    def piece(self, term: nodes.Term) -> Piece:
        """Print a term, or raise an error for a rare form."""
        match term:
            case nodes.Constant(None | str() as value):
                return Piece(literal(value), UNKNOWN.name)
            case nodes.Constant(int() | Decimal() as number):
                return Piece(_constant_text(str(number), SqlType(self._type(term))), self._type(term))
            case nodes.Reference():
                name = self._scope.value(term).name
                is_call = term.is_keyword and not self._scope.own_columns(name)
                row = f"{term.table}." if len(self._scope.sources) > 1 and term.table else ""
                return Piece(name.upper() if is_call else row + quote_ident(name), self._type(term))
            case nodes.Star(table):
                return Piece(f"{table}.*", "record")
            case nodes.Case():
                return self._case(term)
            case nodes.Cast():
                return self._cast(term)
            case nodes.FunctionCall():
                return self._call(term)
            case nodes.Operation():
                return self._operation(term)
            case nodes.Quantified(operator, left, right, is_all) if operator in _COMPARISONS:
                return self._quantified(self.piece(left), f"{operator} {'ALL' if is_all else 'ANY'}", self.piece(right))
        raise unsupported("printing this expression")

    def _cast(self, term: nodes.Cast) -> Piece:
        name = self._type(term)
        if term.name in _CLOCKS:
            return Piece(term.name.upper() + "".join(f"({one})" for one in term.type.modifiers), name)
        if isinstance(term.term, nodes.Operation) and term.term.name == "array" and term.type.is_array:
            if term.type.modifiers or not term.term.operands:
                inner = ", ".join(self.piece(one).text for one in term.term.operands)
                return Piece(f"ARRAY[{inner}]::{type_text(SqlType(name, term.type.modifiers))}", name)
            return self._array(term.term.operands, name.removesuffix("[]"))
        return self.converted(self.piece(term.term), name, term.type.modifiers)

    def _case(self, term: nodes.Case) -> Piece:
        otherwise, *results = map(self.piece, [term.otherwise, *(result for _, result in term.branches)])
        kind = common_type([otherwise, *results])
        lines = ["", f"CASE {self.piece(term.subject).text}" if term.subject else "CASE"]
        for (condition, _), result in zip(term.branches, results, strict=True):
            test = self._compared([term.subject, condition])[1] if term.subject else self.piece(condition)
            lines.append(f"    WHEN {test.text} THEN {self.converted(result, kind).text}")
        lines += [f"    ELSE {self.converted(otherwise, kind).text}", "END"]
        return Piece(LINE.join(indented(one, 4) for one in lines), kind)

    def _array(self, items: list[nodes.Term], kind: str = "") -> Piece:
        pieces = list(map(self.piece, items))
        if any(one.type.endswith("[]") for one in pieces):
            raise unsupported("printing nested arrays")
        kind = kind or common_type(pieces)
        return Piece(f"ARRAY[{self._listed(pieces, kind)}]", f"{kind}[]")

    def _arguments(self, term: nodes.Term, operands: list[nodes.Term]) -> list[Piece]:
        """Return the arguments of a call with the types that its form takes."""
        pieces = list(map(self.piece, operands))
        if (call := self._scope.value(term).call) is None or len(call[1]) != len(pieces):
            raise unsupported("printing this call")
        declared = call[0].arguments + call[0].arguments[-1:] * len(pieces)
        for place, (piece, value) in enumerate(zip(pieces, call[1], strict=True)):
            is_open = declared[place] in ("any", "array", "element")
            # For the compiler, text also stands for varchar and for enums.
            if not is_open or (piece.type == UNKNOWN.name and value.type.element != TEXT):
                pieces[place] = self.converted(piece, value.type.name)
        return pieces

    def _call(self, term: nodes.FunctionCall) -> Piece:
        name = term.name
        if name in ("coalesce", "greatest", "least"):
            pieces = list(map(self.piece, term.arguments))
            return Piece(f"{name.upper()}({self._listed(pieces, common_type(pieces))})", common_type(pieces))
        if name in _RANGES:  # only an exclusion constraint can have one
            kinds = (_RANGES[name], _RANGES[name], TEXT.name)
            bounds = map(self.converted, map(self.piece, term.arguments), kinds)
            return Piece(f"{name}({', '.join(one.text for one in bounds)})", name)
        if name == "nullif":
            left, right = self._compared(term.arguments)
            return Piece(f"NULLIF({left.text}, {right.text})", left.type)
        if name == "extract" and isinstance(field := term.arguments[0], nodes.Constant) and str(field.value).isalpha():
            return Piece(f"EXTRACT({field.value!s} FROM {self.piece(term.arguments[1]).text})", self._type(term))
        if " " in name:
            raise unsupported("printing this call")
        texts = [one.text for one in self._arguments(term, term.arguments)]
        if name == "timezone" and name not in self._words:
            zone, moment = map(self._operand, self._arguments(term, term.arguments))
            return Piece(f"({moment} AT TIME ZONE {zone})", self._type(term))
        if name in _SIDES and name not in self._words:
            trimmed = self.piece(term.arguments[0])
            text = texts[0] if trimmed.type == UNKNOWN.name else trimmed.text
            return Piece(f"TRIM({' '.join([_SIDES[name], *texts[1:]])} FROM {text})", self._type(term))
        match term.arguments:
            case [nodes.Constant(str(first)) | nodes.Cast(nodes.Constant(str(first))), *others]:
                if name in ("nextval", "currval"):
                    texts[0] = f"{literal(quote_ident(Reader(first).table_name()))}::regclass"
                elif name in _WITH_CONFIGURATION and others:
                    texts[0] = f"{literal(first.removeprefix('pg_catalog.'))}::regconfig"
        return Piece(f"{quote_ident(name)}({', '.join(texts)})", self._type(term))

    def _operation(self, term: nodes.Operation) -> Piece:
        match term.name, term.operands:
            case "-", [nodes.Constant(Decimal() as number)]:
                return self.piece(nodes.Constant(number.copy_negate()))
            case "subscript", [nodes.Reference() as array, place]:
                return Piece(f"{self.piece(array).text}[{self.piece(place).text}]", self._type(term))
            case "array", items:
                return self._array(items)
            case "not", [nodes.Operation("in", [left, *items])]:
                return self._membership(left, items, "<>", "ALL")
            case "in", [left, *items]:
                return self._membership(left, items, "=", "ANY")
            case "and" | "or" | "not", _:
                return self._logic(term)
            case "is null" | "is not null", [inner]:
                return self._grouped(f"{self._operand(self.piece(inner))} {term.name.upper()}", BOOL.name)
            case "is" | "is not", [inner, nodes.Constant(bool(truth))]:
                test = f"{term.name} {truth}".upper()
                return self._grouped(f"{self._operand(self.piece(inner))} {test}", BOOL.name)
        return self._operator(term)

    def _logic(self, term: nodes.Operation) -> Piece:
        pieces = [self.converted(self.piece(one), BOOL.name) for one in term.operands]
        shape = Shape[term.name.upper()]
        if shape is Shape.NOT:
            return self._grouped(f"NOT {self._operand(pieces[0], *_VALUES)}", BOOL.name, shape)
        if len(pieces) == 1:
            return pieces[0]
        texts = [self._operand(one, *_VALUES, Shape.NOT, Shape.AND, shape) for one in pieces]
        return self._grouped(f" {shape.name} ".join(texts), BOOL.name, shape)

    def _compared(self, operands: list[nodes.Term]) -> list[Piece]:
        pieces = list(map(self.piece, operands))
        return list(map(self.converted, pieces, _compared_types(*pieces)))

    def _operator(self, term: nodes.Operation) -> Piece:
        name = term.name
        if name == "is":
            return self._logic(nodes.Operation("not", [nodes.Operation("is not", term.operands)]))
        if (name[-1].isalpha() and name not in _COMPARISONS) or len(term.operands) > 2:
            raise unsupported("printing this operator")
        kind = BOOL.name if name in _COMPARISONS else self._type(term)
        if len(term.operands) == 1:
            return self._grouped(f"{name} {self._operand(self.piece(term.operands[0]))}", kind)
        if name in _COMPARISONS or (name in ("+", "-", "*", "/") and {*map(self._type, term.operands)} <= _NUMBERS):
            left, right = self._compared(term.operands)
        else:
            left, right = self._arguments(nodes.Operation(name.removeprefix("!"), term.operands), term.operands)
        shape = _ARITHMETIC.get(name, Shape.OPERATOR)
        tighter = [Shape.PRODUCT] if shape is Shape.SUM else []
        alike = [shape] if name in _ARITHMETIC else []
        texts = self._operand(left, *tighter, *alike), _COMPARISONS.get(name, name), self._operand(right, *tighter)
        return self._grouped(" ".join(texts), kind, shape)

    def _membership(self, left: nodes.Term, items: list[nodes.Term], operator: str, quantifier: str) -> Piece:
        if len(items) == 1:
            return self._operator(nodes.Operation(operator, [left, *items]))
        kind = common_type(list(map(self.piece, [left, *items])))
        return self._quantified(self.piece(left), f"{operator} {quantifier}", self._array(items, kind))

    def _quantified(self, left: Piece, operator: str, array: Piece) -> Piece:
        own, other = _compared_types(left, array._replace(type=array.type.removesuffix("[]")))
        right = self._operand(self.converted(array, f"{other}[]"))
        text = f"{self._operand(self.converted(left, own))} {operator} ({right})"
        return self._grouped(text, BOOL.name, Shape.QUANTIFIED)
