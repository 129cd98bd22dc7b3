"""Parses the bodies of routines. What the interpreter lacks is refused here, and so when it is defined."""

import re
from collections import ChainMap
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Final

from quorate.sql.typed.routines import program
from quorate.sql.typed.routines.conditions import OPTIONS, UNCAUGHT, code_of
from quorate.sql.typed.routines.fragments import TRIGGER_ARGUMENTS, Fragment, expression
from quorate.sql.typed.routines.program import Block, Instruction, Place
from quorate.sqlbase.core import POSTGRESQL, folded, lex, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.bit_strings import without_bit_literals
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.syntax.reader import Reader, literal, require_spelling, unsupported
from quorate.sqlbase.syntax.routine_model import FunctionDefinition
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error

ROW_VERBS: Final = ("select", "with", "values", "insert", "update", "delete", "(")
_UTILITIES: Final = (
    "create",
    "alter",
    "drop",
    "truncate",
    "comment",
    "set",
    "reset",
    "lock",
    "refresh",
    "analyze",
    "do",
)
_LACKING: Final = (
    *("open", "fetch", "move", "close", "commit", "rollback", "call", "return next", "return query", "get stacked"),
    *("notify", "listen", "unlisten", "grant", "revoke", "merge", "copy", "explain", "show", "savepoint", "vacuum"),
    *("begin", "release", "reindex", "cluster", "prepare", "set transaction", "create virtual"),
)
_LEVELS: Final = ("exception", "warning", "notice", "info", "log", "debug")
_NESTING: Final = {"(": 1, "[": 1, ")": -1, "]": -1}


@lru_cache(1024)
def program_of(function: FunctionDefinition) -> Block:
    """Return the body of a function."""
    statements = plain_statements(without_bit_literals(function.body))
    if function.language == "plpgsql":
        parser = _BodyParser(_with_spaced_ranges("; ".join(one.text for one in statements)), function)
        block = parser.block()
        parser.expect_end()
        return block
    body: list[Instruction] = []
    for text, verb in statements:
        body.append(program.SqlStatement(Fragment(text), may_drop_rows=True) if verb in ROW_VERBS else utility(text))
    if function.result is not None:
        if not statements or statements[-1].verb not in ROW_VERBS:
            raise sql_error("42P13", f"the last statement of the function {function.name} must return a value")
        body[-1] = program.Jump("return", Fragment(statements[-1].text, row_count_max=1))
    return Block([], body)


def utility(text: str) -> program.Utility:
    """Return a statement that is neither a query nor a write, if a routine may run it."""
    reader = Reader(text)
    _refuse_lacking(reader)
    if reader.word not in _UTILITIES:
        raise reader.error()
    return program.Utility(text)


def _names_after_as(text: str) -> list[str]:
    """Return what may be variables in the query of CREATE TABLE AS. No other definition sees any in PostgreSQL."""
    parser = Parser(text)
    if parser.word != "create" or "table" not in parser.words[:4]:
        return []
    depth = 0
    while parser.word and (depth or not parser.take("as")):
        depth += _NESTING.get(parser.next(), 0)
    if not parser.word:
        return []
    return [folded(one.table or one.column) for one in walk(parser.query()) if isinstance(one, nodes.Reference)]


def _refuse_lacking(reader: Reader) -> None:
    if phrase := reader.take(*_LACKING):
        raise unsupported(f"{phrase.upper()} in a function or a DO block")


def _with_spaced_ranges(text: str) -> str:
    """Put spaces around `..`. The lexer of SQL reads `1..10` as two decimals."""
    places = [one.end - 1 for one in lex(text, POSTGRESQL) if text.startswith("..", one.end - 1)]
    for place in reversed(places):
        text = f"{text[:place]} . . {text[place + 2 :]}"
    return text


class _BodyParser(Reader):
    """The parser of one body in PL/pgSQL."""

    def __init__(self, text: str, function: FunctionDefinition) -> None:
        super().__init__(text)
        self._returns_value = function.is_for_triggers or function.result is not None
        names = ["found", *(folded(one.name) for one in function.arguments)]
        if function.is_for_triggers:
            names += ["new", "old"]
        # Whether each visible variable is a constant.
        self._is_constant = ChainMap(dict.fromkeys(names, False))
        self._spellings = {folded(one.name): one.name for one in function.arguments}
        self._loop_depth = 0

    def _new_name(self) -> str:
        name = self.name()
        require_spelling(name, self._spellings.setdefault(folded(name), name))
        return name

    def _text_until(self, *phrases: str) -> str:
        """Read SQL up to a semicolon, or up to a phrase outside of parentheses."""
        start = self.place
        depth = 0
        while self.word != ";" and (depth or not any(map(self.has, phrases))):
            depth += _NESTING.get(self.next(), 0)
        return self.source(start)

    def _expression(self, *ends: str) -> Fragment:
        return expression(self._text_until(*ends))

    @contextmanager
    def _scope(self, names: Iterable[str] = ()) -> Iterator[None]:
        self._is_constant = self._is_constant.new_child(dict.fromkeys(names, False))
        yield
        self._is_constant = self._is_constant.parents

    def _place(self) -> Place:
        name = folded(self.name())
        if name not in self._is_constant:
            raise sql_error("42601", f'"{name}" is not a known variable')
        if self._is_constant[name]:
            raise sql_error("22005", f'variable "{name}" is declared CONSTANT')
        return Place(name, folded(self.name())) if self.take(".") else Place(name)

    # -- blocks --------

    def block(self) -> Block:
        if self.word in ("<<", "#"):
            raise unsupported("a label or an option in PL/pgSQL")
        block = Block([], [])
        with self._scope():
            while self.take("declare"):
                while self.word not in ("begin", "declare"):
                    block.declarations.append(self._declaration())
            self.expect("begin")
            block.body = self._body()
            if self.take("exception"):
                while self.take("when"):
                    block.handlers.append(self._handler())
        self.expect("end")
        return block

    def _declaration(self) -> program.Declaration:
        spelled = self._new_name()
        name = folded(spelled)
        if name in self._is_constant.maps[0]:
            raise sql_error("42601", f'duplicate declaration of "{name}"')
        self._is_constant[name] = bool(self.take("constant"))
        declaration = program.Declaration(spelled, self._text_until("not null", "default", ": =", "="))
        if lacking := {"alias", "cursor", "refcursor", "collate"}.intersection(Reader(declaration.type).words):
            raise unsupported(f"{min(lacking).upper()} in a declaration")
        declaration.is_required = bool(self.take("not null"))
        if self.take("default", ": =", "="):
            declaration.value = self._expression()
        elif declaration.is_required:
            raise sql_error("22004", f'variable "{name}" must have a default value, since it is declared NOT NULL')
        self.expect(";")
        return declaration

    def _handler(self) -> program.Handler:
        codes = [self._caught_code()]
        while self.expect("or", "then") == "or":
            codes.append(self._caught_code())
        return program.Handler(codes, self._body())

    def _caught_code(self) -> str:
        if self.take("others"):
            return ""
        condition = self.string() if self.take("sqlstate") else self.name()
        if code_of(condition).startswith(UNCAUGHT):
            raise unsupported(f"a handler for {condition}", "handle that error in the application")
        return code_of(condition).removesuffix("000")

    def _body(self) -> list[Instruction]:
        body = []
        while self.word not in ("end", "else", "elsif", "elseif", "when", "exception"):
            if not self.take("null"):
                body.append(self._instruction())
            self.expect(";")
        return body

    def _instruction(self) -> Instruction:
        if self.word in ("declare", "begin", "<<"):
            return self.block()
        if self.peek() in (":", "=", ".", "["):
            return self._assignment()
        _refuse_lacking(self)
        readers = {
            "if": self._if,
            "case": self._case,
            "while": lambda: program.WhileLoop(self._expression("loop"), self._loop_body()),
            "for": self._for,
            "foreach": self._foreach,
            "exit": lambda: self._jump("exit"),
            "continue": lambda: self._jump("continue"),
            "return": self._return,
            "raise": self._raise,
            "assert": self._assert,
            "get": self._diagnostics,
            "perform": self._perform,
            "execute": self._execute,
        }
        if word := self.take(*readers):
            return readers[word]()
        if self.word == "loop":
            return program.WhileLoop(expression("true"), self._loop_body())
        return self._sql() if self.word in ROW_VERBS else self._utility()

    def _utility(self) -> Instruction:
        text = self._text_until()
        for name in _names_after_as(text):
            if name in self._is_constant:
                raise unsupported(f'the variable "{name}" in CREATE TABLE AS', "create the table, and then use INSERT")
        return utility(text)

    def _assignment(self) -> Instruction:
        place = self._place()
        if self.word in ("[", "."):
            raise unsupported("an assignment to a part of a value", "assign the whole value")
        self.expect(": =", "=")
        return program.Assignment(place, self._expression())

    def _diagnostics(self) -> Instruction:
        self.expect("diagnostics", "current diagnostics")
        place = self._place()
        self.expect(": =", "=")
        if not self.take("row_count"):
            raise unsupported("GET DIAGNOSTICS of anything but ROW_COUNT")
        return program.Assignment(place, expression(quoted(program.ROW_COUNT)))

    # -- branches and loops --------

    def _if(self) -> Instruction:
        branches: list[tuple[Fragment, list[Instruction]]] = []
        while not branches or self.take("elsif", "elseif"):
            condition = self._expression("then")
            self.expect("then")
            branches.append((condition, self._body()))
        otherwise = self._body() if self.take("else") else []
        self.expect("end if")
        return program.Branches(branches, otherwise)

    def _case(self) -> Instruction:
        subject = None if self.word == "when" else self._expression("when")
        branches = []
        while self.take("when"):
            condition = self._text_until("then")
            if subject is not None:
                condition = f"{quoted(program.SUBJECT)} IN ({condition})"
            self.expect("then")
            branches.append((expression(condition), self._body()))
        otherwise = self._body() if self.take("else") else None
        self.expect("end case")
        return program.Branches(branches, otherwise, subject)

    def _loop_body(self) -> list[Instruction]:
        self.expect("loop")
        self._loop_depth += 1
        body = self._body()
        self._loop_depth -= 1
        self.expect("end loop")
        return body

    def _for(self) -> Instruction:
        start = self.place
        self._text_until(". .", "loop")
        has_bounds = self.word == "."
        self.place = start
        if has_bounds:
            return self._for_numbers()
        places = self.listed(self._place)
        self.expect("in")
        source = self._dynamic() if self.take("execute") else Fragment(self._text_until("loop"))
        return program.ForLoop(places, source, self._loop_body())

    def _for_numbers(self) -> Instruction:
        spelled = self._new_name()
        name = folded(spelled)
        is_reversed = self.expect("in reverse", "in") == "in reverse"
        first = self._expression(". .")
        self.expect(". .")
        last = self._expression("by", "loop")
        step = self._expression("loop") if self.take("by") else expression("1")
        with self._scope([name]):
            return program.ForLoop([Place(spelled)], program.Numbers(first, last, step, is_reversed), self._loop_body())

    def _foreach(self) -> Instruction:
        place = self._place()
        if not self.take("in array"):
            raise unsupported("FOREACH with SLICE or several variables")
        array = self._text_until("loop")
        if folded(array) == "tg_argv":
            array = quoted(TRIGGER_ARGUMENTS)
        return program.ForLoop([place], program.Elements(expression(array)), self._loop_body())

    def _jump(self, kind: str) -> Instruction:
        if not self._loop_depth:
            raise sql_error("42601", f"{kind.upper()} cannot be used outside a loop")
        if self.take("when"):
            return program.Branches([(self._expression(), [program.Jump(kind)])], [])
        return program.Jump(kind)

    def _return(self) -> Instruction:
        if self._returns_value:
            return program.Jump("return", self._expression())
        if self.word != ";":
            raise sql_error("42804", "RETURN cannot have a parameter in a function that returns void")
        return program.Jump("return")

    # -- errors --------

    def _raise(self) -> Instruction:
        level = self.take(*_LEVELS) or "exception"
        options = {}
        message = []
        if self.is_string:
            message = self._message()
        elif self.word not in ("using", ";"):
            condition = self.string() if self.take("sqlstate") else self.name()
            code_of(condition)
            options["errcode"] = expression(literal(condition))
        while self.take("using", ","):
            if (name := self.expect(*OPTIONS)) in options or (message and name == "message"):
                raise sql_error("42601", f"RAISE option already specified: {name.upper()}")
            self.expect(": =", "=")
            options[name] = self._expression(",")
        return program.Raise(level, options, message)

    def _message(self) -> list[str | Fragment]:
        parts: list[str | Fragment] = []
        for piece in re.split(r"(%%?)", self.string()):
            if piece != "%":
                parts.append(piece.replace("%%", "%"))
            elif self.take(","):
                parts.append(self._expression(",", "using"))
            else:
                raise sql_error("42601", "too few parameters specified for RAISE")
        if self.word == ",":
            raise sql_error("42601", "too many parameters specified for RAISE")
        return parts

    def _assert(self) -> Instruction:
        condition = self._expression(",")
        message = self._text_until() if self.take(",") else "NULL"
        options = {
            "errcode": expression("'assert_failure'"),
            "message": expression(f"coalesce(CAST({message} AS text), 'assertion failed')"),
        }
        return program.Branches([(condition, [])], [program.Raise("exception", options)])

    # -- SQL --------

    def _sql(self) -> Instruction:
        start = self.place
        self._text_until("into")
        if self.words[self.place - 1] == "insert":
            self.next()
            self._text_until("into")
        before = self.source(start)
        if not self.take("into"):
            return program.SqlStatement(Fragment(before))
        is_strict = bool(self.take("strict"))
        into = self.listed(self._place)
        fragment = Fragment(f"{before} {self._text_until()}", row_count_max=2 if is_strict else 1)
        return program.SqlStatement(fragment, into, is_strict)

    def _perform(self) -> Instruction:
        columns = "1 " if self.word == "from" else ""
        return program.SqlStatement(expression(columns + self._text_until()), may_drop_rows=True)

    def _dynamic(self) -> program.DynamicSql:
        return program.DynamicSql(self._expression("into", "using", "loop"), self._parameters_after_using())

    def _parameters_after_using(self) -> list[Fragment]:
        return self.listed(lambda: self._expression(",", "into", "loop")) if self.take("using") else []

    def _execute(self) -> Instruction:
        source = self._dynamic()
        statement = program.SqlStatement(source, may_drop_rows=True)
        if self.take("into"):
            statement.is_strict = bool(self.take("strict"))
            statement.into = self.listed(self._place)
            source.parameters += self._parameters_after_using()
        return statement
