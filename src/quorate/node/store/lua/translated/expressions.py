"""Translates expressions, one operation per line. Source: Lua 5.1 reference manual, section 2.5.

A line either takes constant time, or calls a method of `Runtime` that pays for its work.
"""

from abc import ABC, abstractmethod
from math import isfinite
from typing import Final, NamedTuple

from quorate.node.store.lua.translated.values import SHORT_BYTES_MAX, parse_number
from quorate.node.store.lua.translated.writer import NIL, Operand, Writer

_PRECEDENCE: Final = {
    symbol: level
    for level, symbols in enumerate(("or", "and", "< > <= >= ~= ==", "..", "+ -", "* / %", "", "^"), 1)
    for symbol in symbols.split()
}
_UNARY_PRECEDENCE: Final = 7
_CONSTANTS: Final = {"nil": NIL, "true": Operand("True", "bool"), "false": Operand("False", "bool")}
_GLOBALS: Final = Operand("G")
CALL_STEP_COUNT: Final = 6


class Field(NamedTuple):
    """A place in a table."""

    table: Operand
    key: Operand
    label: str = ""


class Variable(NamedTuple):
    """A local variable or an upvalue."""

    number: int
    label: str


def string(text: str) -> Operand:
    """Return a constant."""
    return Operand(repr(text.encode("latin-1")), "bytes")


def listed(operands: list[Operand]) -> str:
    """Return the items of a Python list or call, each with its comma."""
    return "".join(f"*R.spread({item.code})," if item.kind == "many" else f"{item.code}," for item in operands)


def _is_short_string(operand: Operand) -> bool:
    return operand.kind == "bytes" and operand.is_literal and len(operand.code) <= SHORT_BYTES_MAX


def _are_numbers(*operands: Operand) -> str:
    return " is ".join([*(f"type({operand.code})" for operand in operands if operand.kind != "float"), "float"])


class Expressions(Writer, ABC):
    """Each method translates what its name says at the next token."""

    @abstractmethod
    def closure(self, *, is_method: bool = False) -> Operand:
        """Translate the parameters and the body of a function."""

    def single(self, operand: Operand) -> Operand:
        """Return the first of several values."""
        return self.compute(f"{operand.code}[0] if {operand.code} else None") if operand.kind == "many" else operand

    def value(self, above: int = 0) -> Operand:
        """Translate an expression, and keep one value."""
        return self.single(self.expression(above))

    def expressions(self) -> list[Operand]:
        """Translate a list. Only its last item can be several values."""
        operands = [self.expression()]
        while self.accept(","):
            operands[-1] = self.single(operands[-1])
            operands.append(self.expression())
        return operands

    def expression(self, above: int = 0) -> Operand:
        """Translate an expression whose operators have a precedence above the given one."""
        is_unary = self.next in ("not", "-", "#")
        left = self._unary(self.take(), self.value(_UNARY_PRECEDENCE)) if is_unary else self._simple()
        while (level := _PRECEDENCE.get(self.next, 0)) > above:
            symbol, left = self.take(), self.single(left)
            if symbol in ("and", "or"):
                left = self._logical(symbol, left)
            elif symbol == "..":
                parts = [left, self.value(level)]
                while self.accept(".."):
                    parts.append(self.value(level))
                labels = tuple(part.label for part in parts)
                left = self.compute(f"R.concatenate([{listed(parts)}], {labels!r})", "", 6 + 2 * len(parts))
            elif symbol in ("==", "~="):
                left = self._equality(left, self.value(level), "" if symbol == "==" else "not ")
            elif level == _PRECEDENCE["<"]:
                left = self._ordering(symbol, left, self.value(level))
            else:
                left = self._arithmetic(symbol, left, self.value(level - (symbol == "^")))
        return left

    def _unary(self, symbol: str, operand: Operand) -> Operand:
        code = operand.code
        if symbol == "not":
            return self.compute(f"not ({operand.truth})", "bool")
        if symbol == "#":
            return self.compute(f"R.length({code}, {operand.label!r})", "float", 4)
        if operand.kind == "float":
            return self.compute(f"-{code}", "float")
        return self.compute(f"-{code} if type({code}) is float else R.negate({code}, {operand.label!r})")

    def _logical(self, symbol: str, left: Operand) -> Operand:
        result = self.compute(left.code)
        self.indent(f"if {left.truth}:" if symbol == "and" else f"if not ({left.truth}):")
        right = self.value(_PRECEDENCE[symbol])
        self.emit(f"{result.code} = {right.code}", 0)
        self.dedent()
        return Operand(result.code, "bool" if left.kind == right.kind == "bool" else "")

    def _equality(self, left: Operand, right: Operand, negation: str) -> Operand:
        for constant, other in ((right, left), (left, right)):
            if constant.code in ("None", "True", "False") and not other.is_literal:
                return self.compute(f"{other.code} is {negation}{constant.code}", "bool")
            if constant.kind == "float" or _is_short_string(constant):  # in Python, True is equal to 1
                test = f"type({other.code}) is {constant.kind} and {other.code} == {constant.code}"
                return self.compute(f"{negation}({test})", "bool")
        return self.compute(f"{negation}R.equals({left.code}, {right.code})", "bool", 3)

    def _ordering(self, symbol: str, left: Operand, right: Operand) -> Operand:
        low, high = (left, right) if symbol[0] == "<" else (right, left)
        code = f"{left.code} {symbol} {right.code}"
        if not left.kind == right.kind == "float":
            code += f" if {_are_numbers(left, right)} else R.is_less({low.code}, {high.code}, {len(symbol) == 2})"
        return self.compute(code, "bool")

    def _arithmetic(self, symbol: str, left: Operand, right: Operand) -> Operand:
        kind = "float" if left.kind == right.kind == "float" else ""
        general = f"R.calculate({symbol!r}, {left.code}, {right.code}, {left.label!r}, {right.label!r})"
        if symbol in "%^":
            return self.compute(general, kind)
        code = f"{left.code} {symbol} {right.code}"
        conditions = [_are_numbers(left, right)] * (not kind) + [right.code] * (symbol == "/")
        return self.compute(f"{code} if {' and '.join(conditions)} else {general}" if conditions else code, kind)

    def _simple(self) -> Operand:
        match self.next:
            case "number":
                number = parse_number(self.take().encode())
                assert number is not None, "the syntax was checked"
                return Operand(repr(number) if isfinite(number) else "1e999", "float")
            case "string":
                return string(self.take())
            case "nil" | "true" | "false":
                return _CONSTANTS[self.take()]
            case "...":
                self.take()
                return Operand("rest", "many")
            case "function":
                self.take()
                return self.closure()
            case "{":
                return self._constructor()
        return self.read(self.suffixed())

    def _constructor(self) -> Operand:
        items: list[Operand] = []
        fields: list[Operand] = []
        self.take()
        while not self.accept("}"):
            if items:
                items[-1] = self.single(items[-1])
            if self.accept("["):
                key = self.value()
                self.take()
            elif self.next == "name" and self.after_next() == "=":
                key = string(self.take())
            else:
                key = None
            if key is None:
                items.append(self.expression())
            else:
                self.take()
                fields += key, self.value()
            _ = self.accept(",") or self.accept(";")
        return self.compute(self._table(items, fields), "", 20 + 4 * len(items) + 2 * len(fields))

    def _table(self, items: list[Operand], fields: list[Operand]) -> str:
        code = f"Table([{listed(items)}])"
        return f"R.fill({code}, ({listed(fields)}))" if fields else code

    def name(self) -> Field | Variable:
        """Translate the name of a variable."""
        name = self.take()
        number, shown = self.resolve(name), name[:SHORT_BYTES_MAX]
        if number is None:
            return Field(_GLOBALS, string(name), f"global '{shown}'")
        return Variable(number, f"{'local' if number >= self.function.first_variable else 'upvalue'} '{shown}'")

    def member(self, table: Operand, word: str = "field") -> Field:
        """Translate the name after a dot or colon."""
        name = self.take()
        return Field(table, string(name), f"{word} '{name[:SHORT_BYTES_MAX]}'")

    def suffixed(self) -> Operand | Field | Variable:
        """Translate a name or parentheses with the indexes and calls after them. A place is not read yet."""
        place: Operand | Field | Variable
        if self.accept("("):
            place = self.value()
            self.take()
        else:
            place = self.name()
        while self.next in (".", "[", ":", "(", "{", "string"):
            operand = self.single(self.read(place))
            if self.accept("."):
                place = self.member(operand)
            elif self.accept("["):
                key = self.value()
                place = Field(operand, key, f"field {key.code[1:]}" if _is_short_string(key) else "field '?'")
                self.take()
            elif self.accept(":"):
                place = self._call(self.read(self.member(operand, "method")), [operand])
            else:
                place = self._call(operand, [])
        return place

    def _call(self, function: Operand, arguments: list[Operand]) -> Operand:
        if not self.accept("("):
            line = self.line
            arguments.append(self._simple())
        else:
            line = self.line
            arguments += [] if self.next == ")" else self.expressions()
            self.take()
        callee = f"{function.code} if callable({function.code}) else R.callee({function.code}, {function.label!r})"
        last_line, self.line = self.line, line
        results = self.compute(f"({callee})({listed(arguments)})", "many", CALL_STEP_COUNT + len(arguments) // 2)
        self.line = last_line
        return results

    def read(self, place: Operand | Field | Variable) -> Operand:
        """Return the value at a place."""
        if isinstance(place, Operand):
            return place
        if isinstance(place, Variable):
            number = place.number
            if self.is_boxed(number):
                return Operand(self.compute(f"v{number}[0]").code, "", place.label)
            is_number = number in self.counters and number not in self.usage.assigned
            return Operand(f"v{number}", "float" if is_number else "", place.label)
        table, key, name = place.table, place.key, self.temporary()
        general = f"{name} = R.get({table.code}, {key.code}, {table.label!r})"
        if table is _GLOBALS and _is_short_string(key):
            self.emit(f"{name} = G.hash.get({key.code}) or R.get(G, {key.code})")
        elif _is_short_string(key) and not table.is_literal:
            lookup = f"({name} := {table.code}.hash.get({key.code}))"
            self.emit(f"if type({table.code}) is not Table or {lookup} is None: {general}", 2)
        else:
            self.emit(general, 5)
        return Operand(name, "", place.label)

    def write(self, place: Operand | Field | Variable, value: Operand) -> None:
        """Store a value at a place."""
        assert not isinstance(place, Operand), "the syntax was checked"
        if isinstance(place, Field):
            self.emit(f"R.set({place.table.code}, {place.key.code}, {value.code}, {place.table.label!r})", 8)
        else:
            self.usage.assigned.add(place.number)
            self.emit(f"v{place.number}{'[0]' * self.is_boxed(place.number)} = {value.code}")
