"""Translates a script to Python. Source: Lua 5.1 reference manual, section 2.4.

A function pays for its lines when it is called, a loop in each round, and a long branch when it is taken. A function
takes any number of arguments and returns a tuple.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, TypeAlias

from quorate.node.store.lua.translated.expressions import CALL_STEP_COUNT, Expressions, Field, Variable, listed
from quorate.node.store.lua.translated.tokens import Token, tokens_of
from quorate.node.store.lua.translated.writer import NIL, Function, Operand, Usage

_BLOCK_ENDS: Final = ("end", "else", "elseif", "until", "eof")
# A branch with at most this many steps is paid for even if it is not taken.
_SHORT_BRANCH_STEP_COUNT: Final = 4
# Compiling a function or a token takes as long as compiling this many bytes of Python.
_FUNCTION_BYTES: Final = 400
_TOKEN_BYTES: Final = 12


class Translation(NamedTuple):
    """A Python module whose function `f0` returns the script as a function."""

    code: str
    # For each of its lines, the line of the script.
    lines: list[int]
    # The work of compiling it, in bytes of Python.
    size_bytes: int


Dialect: TypeAlias = Callable[[list[Token], Usage], "Statements"]


def translate(source: bytes, dialect: Dialect) -> Translation:
    """Translate a script that has no syntax error. Raise CommandError if it is too complex. Complexity: O(bytes)."""
    tokens, usage = tokens_of(source), Usage()
    translation = dialect(tokens, usage).script()
    if usage.assigned or usage.captured or any(token.text == "arg" for token in tokens):
        return dialect(tokens, usage).script()
    return translation


class Statements(Expressions):
    """The translator of format 3."""

    def script(self) -> Translation:
        """Translate all tokens."""
        self.grow(_TOKEN_BYTES * len(self._tokens))
        self._function([], has_rest=False)
        code = "\n".join(" " * indent + code for indent, code, _ in self.finished)
        return Translation(code, [line for _, _, line in self.finished], self.size_bytes)

    def closure(self, *, is_method: bool = False) -> Operand:
        """Translate the parameters and the body of a function."""
        names, has_rest = ["self"] * is_method, False
        self.take()
        while not self.accept(")"):
            if self.accept("..."):
                has_rest = True
            elif not self.accept(","):
                names.append(self.take())
        maker, upvalue_count = self._function(names, has_rest=has_rest)
        self.take()
        return self.compute(self._closure(maker, upvalue_count), "", 24 + 6 * upvalue_count + len(names))

    def _closure(self, maker: str, _upvalue_count: int, /) -> str:
        return maker

    def _rest_table(self) -> str:
        return "R.fill(Table([*R.spread(rest)]), (b'n', float(len(rest))))"

    def _function(self, names: list[str], *, has_rest: bool) -> tuple[str, int]:
        """Translate a body. Return the call that makes a closure of it, and the number of its upvalues."""
        outer, kept_count, line = self.function, len(self.hidden), self.line
        function = self.function = Function(self.variable_count)
        self.functions.append(function)
        self.grow(_FUNCTION_BYTES)
        parameters = [self.declare(name) for name in names]
        with self._paid():
            self.emit("R.depth += 1")
            self.emit("if R.depth > DEPTH_MAX: R.overflow()")
            for variable in filter(self.is_boxed, parameters):
                self.initialize(variable, f"v{variable}")
            if has_rest and (variable := self.declare("arg")) in self.usage.named:  # as in Lua 5.0
                self.emit("R.charge(32)")
                self.initialize(variable, self._rest_table())
            self._block()
            self.emit("R.depth -= 1; return ()")
            function.step_count += len(function.names) // 8 + len(function.upvalues) // 4
        self.forget(kept_count)
        self.functions.pop()
        self.function = outer
        upvalues = ", ".join(f"v{variable}" for variable in function.upvalues)
        # Python compares functions that have the same name with each other, which would take quadratic time.
        number = len(self.finished) + 1 if self.functions else 0
        maker = f"f{number}({upvalues})"
        signature = "".join(f"v{variable}=None, " for variable in parameters)
        self.finished += (0, f"def {maker}:", line), (1, f"def g{number}({signature}*rest):", line)
        self.finished += *function.lines, (1, f"return g{number}", line)
        return maker, len(function.upvalues)

    @contextmanager
    def _paid(self, *, is_branch: bool = False) -> Iterator[None]:
        """Begin the lines that are added here with the payment for them."""
        function = self.function
        first, outer_count, function.step_count = len(function.lines), function.step_count, 0
        yield
        if is_branch and function.step_count <= _SHORT_BRANCH_STEP_COUNT:
            outer_count += function.step_count
        else:
            self.emit(f"R.credit -= {function.step_count}")
            if not is_branch:  # only loops and calls can go on without end
                self.emit("if R.credit < 0: R.settle()")
            count = 1 if is_branch else 2
            payment, function.lines[-count:] = function.lines[-count:], []
            function.lines[first:first] = payment
        function.step_count = outer_count

    @contextmanager
    def _loop(self) -> Iterator[None]:
        kept_count = len(self.hidden)
        self.indent("while True:", is_loop=True)
        with self._paid():
            yield
        self.dedent(is_loop=True)
        self.forget(kept_count)

    def _block(self) -> None:
        """Translate statements. Their variables stay in scope."""
        temporary_count = self.function.temporary_count
        while self.next not in _BLOCK_ENDS:
            self._statement()
            self.function.temporary_count = temporary_count

    def _scope(self) -> None:
        kept_count = len(self.hidden)
        self._block()
        self.forget(kept_count)

    def _statement(self) -> None:
        if self.next in ("name", "("):
            self._assignment_or_call()
            return
        match self.take():
            case "local":
                self._local()
            case "if":
                self._if()
            case "for":
                self._for()
            case "while":
                with self._loop():
                    self.emit(f"if not ({self.value().truth}): break")
                    self._do()
            case "repeat":
                with self._loop():
                    self._block()
                    self.take()
                    self.emit(f"if {self.value().truth}: break")
            case "do":
                self._scope()
                self.take()
            case "function":
                place, is_method = self.name(), False
                while self.next in (".", ":"):
                    is_method = self.take() == ":"
                    place = self.member(self.read(place))
                self.write(place, self.closure(is_method=is_method))
            case "return":
                values = [] if self.next in (*_BLOCK_ENDS, ";") else self.expressions()
                code = values[0].code if values and values[0].kind == "many" else f"({listed(values)})"
                self.emit(f"R.depth -= 1; return {code}", 1 + len(values) // 2)
            case "break":
                self.emit("break")

    def _do(self) -> None:
        self.take()
        self._block()
        self.take()

    def _adjusted(self, values: list[Operand], count: int) -> list[Operand]:
        """Return exactly this many values."""
        if values and values[-1].kind == "many":
            many = values.pop().code
            values += [
                self.compute(f"{many}[{at}] if len({many}) > {at} else None") for at in range(count - len(values))
            ]
        return (values + [NIL] * count)[:count]

    def _names(self) -> list[str]:
        names = [self.take()]
        while self.accept(","):
            names.append(self.take())
        return names

    def _local(self) -> None:
        if self.accept("function"):
            variable = self.declare(self.take())
            self.initialize(variable, "None")
            self.write(Variable(variable, ""), self.closure())
            return
        names = self._names()
        values = self._adjusted(self.expressions() if self.accept("=") else [], len(names))
        for name, value in zip(names, values, strict=True):
            self.initialize(self.declare(name), value.code)

    def _copied(self, operand: Operand) -> Operand:
        """Return an operand that an assignment cannot change."""
        return operand._replace(code=self.compute(operand.code).code) if operand.code[0] == "v" else operand

    def _assignment_or_call(self) -> None:
        places = [self.suffixed()]
        if isinstance(places[0], Operand):
            return
        while self.accept(","):
            places.append(self.suffixed())
        self.take()
        values = self._adjusted(self.expressions(), len(places))
        if len(places) > 1:
            values = [self._copied(value) for value in values]
            places = [
                Field(self._copied(place.table), self._copied(place.key)) if isinstance(place, Field) else place
                for place in places
            ]
        for place, value in zip(reversed(places), reversed(values), strict=True):
            self.write(place, value)

    def _branch(self, header: str, first_line: str = "") -> None:
        self.indent(header)
        with self._paid(is_branch=True):
            if first_line:
                self.emit(first_line)
            self._scope()
        self.dedent()

    def _if(self) -> None:
        condition = self.value().truth
        self.take()
        is_open, first = self.temporary(), len(self.function.lines)
        self._branch(f"if {condition}:")
        if self.next == "elseif":
            # A flag keeps a long chain flat, because Python limits the nesting.
            self.emit(f"else: {is_open} = True")
            self.function.lines.insert(first + 1, (self.function.indent + 1, f"{is_open} = False", self.line))
            while self.accept("elseif"):
                self.indent(f"if {is_open}:")
                with self._paid(is_branch=True):
                    condition = self.value().truth
                    self.take()
                    self._branch(f"if {condition}:", f"{is_open} = False")
                self.dedent()
            if self.accept("else"):
                self._branch(f"if {is_open}:")
        elif self.accept("else"):
            self._branch("else:")
        self.take()

    def _for(self) -> None:
        names = self._names()
        if self.take() == "=":
            bounds = [self.single(bound) for bound in self.expressions()]
            first, last, step = [*bounds, Operand("1.0", "float")][:3]
            counter, limit, stride = self.temporary(), self.temporary(), self.temporary()
            self.emit(f"{counter}, {limit}, {stride} = R.bounds({first.code}, {last.code}, {step.code})", 8)
            with self._loop():
                self.emit(f"{counter} += {stride}", 0)
                test = f"{counter} <= {limit} if {stride} > 0.0 else {counter} >= {limit}"
                self.emit(f"if not ({test}): break" if len(bounds) == 3 else f"if not {counter} <= {limit}: break", 0)
                self.counters.add(variable := self.declare(names[0]))
                self.initialize(variable, counter)
                self._do()
            return
        function, state, control = [self.compute(value.code).code for value in self._adjusted(self.expressions(), 3)]
        self.emit(f"{function} = R.callee({function})", 2)
        with self._loop():
            results = self.compute(f"{function}({state}, {control})", "many", CALL_STEP_COUNT)
            values = self._adjusted([results], len(names))
            self.emit(f"if ({control} := {values[0].code}) is None: break")
            for name, value in zip(names, values, strict=True):
                self.initialize(self.declare(name), value.code)
            self._do()
