"""Translates a script with the visible effects of Lua's compiler.

It calculates with constants in advance, and its list of constants cannot tell 0 from -0: whichever a function uses
first stands for both. And an operator reads a local variable only after its other operand was evaluated.
"""

import math
import struct
from io import BytesIO

from quorate.node.store.lua.translated.expressions import Field, Variable, listed
from quorate.node.store.lua.translated.runtime import ARITHMETIC
from quorate.node.store.lua.translated.statements import Statements
from quorate.node.store.lua.translated.tokens import Token
from quorate.node.store.lua.translated.writer import Operand, Usage


def zeros_of(bytecode: bytes) -> list[float]:
    """Return the zero among the constants of each function, in the order in which the functions begin."""
    data, zeros = BytesIO(bytecode[12:]), list[float]()

    def number(letter: str = "i") -> int:
        return int(struct.unpack(letter, data.read(struct.calcsize(letter)))[0])

    def function() -> None:
        zeros.append(0.0)
        data.read(number("N") + 12)  # source, lines and sizes
        data.read(4 * number())  # instructions
        for _ in range(number()):
            if (kind := number("B")) != 3:
                data.read(number("N") if kind == 4 else kind)  # a string, nil or a boolean
            elif (constant := struct.unpack("d", data.read(8))[0]) == 0:
                zeros[-1] = constant
        for _ in range(number()):
            function()
        data.read(4 * number())  # lines
        for extra_bytes in (8, 0):  # names of local variables and of upvalues
            for _ in range(number()):
                data.read(number("N") + extra_bytes)

    function()
    return zeros


class ExactStatements(Statements):
    """See the module docstring."""

    def __init__(self, zeros: list[float], tokens: list[Token], usage: Usage) -> None:
        super().__init__(tokens, usage)
        self._zeros = enumerate(zeros)
        self._function_number, self._zero = 0, 0.0

    def _function(self, names: list[str], *, has_rest: bool) -> tuple[str, int]:
        outer, (self._function_number, self._zero) = (self._function_number, self._zero), next(self._zeros)
        maker, upvalue_count = super()._function(names, has_rest=has_rest)
        self._function_number, self._zero = outer
        return maker, upvalue_count

    def _rest_table(self) -> str:
        return "None" if self._function_number in self.usage.spreading else "R.packed(rest)"

    def _closure(self, maker: str, upvalue_count: int) -> str:
        return f"R.allocate({200 + 100 * upvalue_count}) or {maker}"

    def _table(self, items: list[Operand], fields: list[Operand]) -> str:
        return f"R.construct([{listed(items)}],{sum(item.kind != 'many' for item in items)},({listed(fields)}))"

    def _constant(self, number: float) -> Operand:
        return Operand(f"({number or self._zero!r})".replace("inf", "1e999"), "float", number=number)

    def _simple(self) -> Operand:
        if (kind := self.next) == "...":
            self.usage.spreading.add(self._function_number)
        operand = super()._simple()
        return self._constant(float(operand.code)) if kind == "number" else operand

    def _unary(self, symbol: str, operand: Operand) -> Operand:
        if symbol == "-" and operand.number is not None:
            return self._constant(-operand.number)
        return super()._unary(symbol, operand)

    def _arithmetic(self, symbol: str, left: Operand, right: Operand) -> Operand:
        if left.number is not None and right.number is not None and (right.number or symbol not in "/%"):
            number = ARITHMETIC[symbol][0](left.number, right.number)
            if not math.isnan(number):
                return self._constant(number + 0.0 if symbol == "%" else number)
        return super()._arithmetic(symbol, self._late(left), right)

    def _ordering(self, symbol: str, left: Operand, right: Operand) -> Operand:
        return super()._ordering(symbol, self._late(left), right)

    def _equality(self, left: Operand, right: Operand, negation: str) -> Operand:
        return super()._equality(self._late(left), right, negation)

    def _late(self, operand: Operand) -> Operand:
        """Return a local variable as it is now. A closure may have changed it since it was read."""
        return operand if operand.variable is None else super().read(Variable(operand.variable, operand.label))

    def _copied(self, operand: Operand) -> Operand:
        return super()._copied(operand)._replace(variable=None)

    def read(self, place: Operand | Field | Variable) -> Operand:
        """Return the value at a place."""
        if isinstance(place, Variable) and place.number >= self.function.first_variable and self.is_boxed(place.number):
            return super().read(place)._replace(variable=place.number)
        return super().read(place._replace(table=self._late(place.table)) if isinstance(place, Field) else place)

    def write(self, place: Operand | Field | Variable, value: Operand) -> None:
        """Store a value at a place."""
        if isinstance(place, Field):
            place = Field(self._late(place.table), self._late(place.key))
        super().write(place, value)
