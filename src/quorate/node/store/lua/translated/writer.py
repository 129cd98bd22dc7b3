"""The state of a translation: the position in the tokens, the variables in scope, and the lines of Python.

Names in the Python code: `v1` is a variable of the script, `t1` a temporary value, `f1` makes a closure, and `R` is the
`Runtime`. The script contributes no text to that code except literals, which Python's `repr` has written.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.base.common.reply import CommandError
from quorate.node.store.lua.translated.tokens import Token

# Below the limits of Python's compiler, which differ between versions.
_INDENT_MAX: Final = 90
_LOOP_DEPTH_MAX: Final = 18
_CODE_BYTES_MAX: Final = 1_200_000


def too_complex(problem: str) -> CommandError:
    """Return the error for a script that exceeds a limit of the translation."""
    return CommandError("TOOLARGE", f"the script is too complex: {problem}; split it into smaller ones")


class Operand(NamedTuple):
    """A Python name or literal. No expression of the script can change its value."""

    code: str
    # "float", "bytes" or "bool" if it is known; "many" for a tuple of values.
    kind: str = ""
    # What error messages call it, such as "local 'x'".
    label: str = ""
    # For `exact`: its value if it is a constant number / the local variable that it was copied from.
    number: float | None = None
    variable: int | None = None

    @property
    def is_literal(self) -> bool:
        """Whether it is a constant."""
        return self.code[0] not in "tv" and self.kind != "many"

    @property
    def truth(self) -> str:
        """A condition that holds unless the value is nil or false."""
        if self.is_literal or self.kind in ("float", "bytes"):
            return str(self.code not in ("None", "False"))
        return self.code if self.kind == "bool" else f"{self.code} is not None and {self.code} is not False"


NIL: Final = Operand("None")


@dataclass(slots=True)
class Usage:
    """What a script does with its variables, by their numbers. A first translation finds this out for the second."""

    named: set[int] = field(default_factory=set)
    assigned: set[int] = field(default_factory=set)
    captured: set[int] = field(default_factory=set)
    # For `exact`: the numbers of the functions that use `...`.
    spreading: set[int] = field(default_factory=set)


@dataclass(slots=True)
class Function:
    """A function that is being translated."""

    # Its variables have this number or a higher one, and those of the enclosing functions a lower one.
    first_variable: int
    # Indentation, code and line of the script.
    lines: list[tuple[int, str, int]] = field(default_factory=list)
    upvalues: dict[int, None] = field(default_factory=dict)
    indent: int = 2
    loop_depth: int = 0
    temporary_count: int = 0
    # The names in its frame, which Python clears in each call.
    names: set[str] = field(default_factory=set)
    # The steps of the current block that nothing pays for yet.
    step_count: int = 0


class Writer:
    """Reads tokens and writes lines."""

    def __init__(self, tokens: list[Token], usage: Usage) -> None:
        self._tokens = tokens
        self._at = 0
        self.size_bytes = 0
        self.next = tokens[0].kind
        self.line = 1
        self.usage = usage
        self.variable_count = 0
        # The variables in scope by name, and the names that they hide.
        self._visible: dict[str, int | None] = {}
        self.hidden: list[tuple[str, int | None]] = []
        # The variables that begin as numbers.
        self.counters: set[int] = set()
        self.functions: list[Function] = []
        self.function = Function(0)
        self.finished: list[tuple[int, str, int]] = []

    def take(self) -> str:
        """Return the text of the next token, and pass it."""
        _, text, self.line = self._tokens[self._at]
        self._at += 1
        self.next = self._tokens[self._at].kind
        return text

    def accept(self, kind: str) -> bool:
        """Pass the next token if it is of this kind."""
        if self.next != kind:
            return False
        self.take()
        return True

    def after_next(self) -> str:
        """Return the kind of the token after the next one."""
        return self._tokens[self._at + 1].kind

    def emit(self, code: str, step_count: int = 1) -> None:
        """Add a line that costs this many steps."""
        function = self.function
        function.lines.append((function.indent, code, self.line))
        function.step_count += step_count
        self.grow(len(code) + function.indent + 8)

    def grow(self, size_bytes: int) -> None:
        """Count work for Python's compiler."""
        self.size_bytes += size_bytes
        if self.size_bytes > _CODE_BYTES_MAX:
            raise too_complex("it has too many operations")

    def indent(self, header: str, *, is_loop: bool = False) -> None:
        """Begin a Python block."""
        self.emit(header)
        self.function.indent += 1
        self.function.loop_depth += is_loop
        if self.function.indent > _INDENT_MAX or self.function.loop_depth > _LOOP_DEPTH_MAX:
            raise too_complex(f"a function may nest {_LOOP_DEPTH_MAX} loops, and about {_INDENT_MAX} blocks")

    def dedent(self, *, is_loop: bool = False) -> None:
        """End a Python block."""
        if self.function.lines[-1][0] < self.function.indent:
            self.emit("pass", 0)
        self.function.indent -= 1
        self.function.loop_depth -= is_loop

    def temporary(self) -> str:
        """Return a name that is free until the end of the statement."""
        self.function.temporary_count += 1
        self.function.names.add(name := f"t{self.function.temporary_count}")
        return name

    def compute(self, code: str, kind: str = "", step_count: int = 1) -> Operand:
        """Evaluate a Python expression now."""
        name = self.temporary()
        self.emit(f"{name} = {code}", step_count)
        return Operand(name, kind)

    def is_boxed(self, variable: int) -> bool:
        """Return whether closures share a variable that changes. It is then a list with one item."""
        return variable in self.usage.captured and variable in self.usage.assigned

    def declare(self, name: str) -> int:
        """Bring a new variable into scope, and return its number."""
        self.hidden.append((name, self._visible.get(name)))
        self._visible[name] = variable = self.variable_count
        self.variable_count += 1
        self.function.names.add(f"v{variable}")
        return variable

    def initialize(self, variable: int, code: str) -> None:
        """Give a variable its first value."""
        self.emit(f"v{variable} = [{code}]" if self.is_boxed(variable) else f"v{variable} = {code}")

    def forget(self, kept_count: int) -> None:
        """End the scope of the variables that were declared since `hidden` had this length."""
        while len(self.hidden) > kept_count:
            name, self._visible[name] = self.hidden.pop()

    def resolve(self, name: str) -> int | None:
        """Return the number of a variable; None for a global one."""
        variable = self._visible.get(name)
        if variable is not None:
            self.usage.named.add(variable)
            for function in reversed(self.functions):
                if variable >= function.first_variable or variable in function.upvalues:
                    break
                function.upvalues[variable] = None
                self.usage.captured.add(variable)
        return variable
