"""Parses expressions, with the precedence that operators have in PostgreSQL."""

from abc import ABC, abstractmethod
from dataclasses import replace
from decimal import Decimal, InvalidOperation
from typing import Final

from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.bit_strings import cast_to_bits, number_and_length
from quorate.sqlbase.syntax.nodes import Constant, FunctionCall, Operation, Term
from quorate.sqlbase.syntax.reader import TYPE_NAMES, Reader, unsupported
from quorate.sqlbase.syntax.strict_rules import has_strict_rules
from quorate.sqlbase.values import ALIAS_TYPES, DYNAMIC, INT4, VECTOR_TYPES, SqlType, sql_error

_OR, _AND, _NOT, _IS, _COMPARISON, _PREDICATE, _OTHER, _SUM, _PRODUCT, _POWER, _AT, _COLLATE, _SIGN, _SUFFIX = range(14)
_PREDICATES: Final = ("between", "in", "like", "ilike", "similar", "glob", "regexp", "match")
_OF_POSTGRESQL: Final = (
    "#> #>> #- # @> <@ @@ @ @?? && ? ?? ??| ??& ~ ~* !~ !~* ~~ ~~* !~~ !~~*"
    " <-> <<-> <<<-> <->> <->>> %> %>> <% <<% <<= >>= ^@"
)
_RANKS: Final = {
    word: rank
    for rank, words in {
        _OR: "or",
        _AND: "and",
        _IS: "is isnull notnull",
        _COMPARISON: "= == <> != < <= > >=",
        _PREDICATE: " ".join(("not", *_PREDICATES)),
        _OTHER: "operator || -> ->> & | << >> " + _OF_POSTGRESQL,
        _SUM: "+ -",
        _PRODUCT: "* / %",
        _POWER: "^",
        _AT: "at",
        _COLLATE: "collate",
        _SUFFIX: ":: [",
    }.items()
    for word in words.split()
}
_SYNONYMS: Final = {"==": "=", "!=": "<>", "like": "~~", "ilike": "~~*"}
_CONSTANTS: Final = {"null": None, "true": True, "false": False}
_CLOCKS: Final = {
    "current_timestamp": "timestamptz",
    "localtimestamp": "timestamp",
    "current_date": "date",
    "current_time": "time",
    "localtime": "time",
}
_FRAME_WORDS: Final = (
    *("rows", "range", "groups", "between", "and", "unbounded", "preceding", "following", "current row"),
    *("exclude", "group", "ties", "no others"),
)
_WITHOUT_PARENTHESES: Final = ("current_user", "session_user", "current_role", "user", "current_catalog")
_SESSION_WORDS: Final = (*_WITHOUT_PARENTHESES, "current_schema")
ONE_BYTE: Final = "char of one byte"
_UNITS: Final = ("year", "month", "day", "hour", "minute", "second")
_INTERVAL_PARTS: Final = ("years", "months", "weeks", "days", "hours", "mins", "secs")
QUERY_STARTS: Final = ("select", "with", "values")
_RESERVED_WORDS: Final = (
    "select from where group having window order limit offset fetch for union intersect except on using returning as"
    " when then else end and or into do"
)
RESERVED: Final = frozenset(_RESERVED_WORDS.split())


def _negated(term: Term, is_negated: object) -> Term:
    return Operation("not", [term]) if is_negated else term


def refuse_bit_string(term: Term) -> None:
    """With the strict rules, refuse X'1F' where PostgreSQL would show or count its bits. Otherwise it is bytea."""
    if isinstance(term, Operation) and term.name == "||" and isinstance(term.operands[0], Constant):
        term = term.operands[1]
    if isinstance(term, Constant) and isinstance(term.value, bytes) and has_strict_rules():
        raise unsupported("a bit string", r"for bytes, write CAST('\x1f' AS bytea)")


def _leave_path_as_text(operands: list[Term]) -> None:
    """A function reads its path in any spelling, and stored indexes have the call without a conversion."""
    for operand in operands:
        if isinstance(operand, nodes.Cast) and operand.type.name == "jsonpath":
            operand.type = SqlType("text")


def _as_one_byte(term: Term) -> nodes.Cast:
    """Convert to the internal type "char". For a letter that is the same as char(1), which schemas can store."""
    if isinstance(term, Constant) and isinstance(term.value, str) and term.value.isascii() and term.value.isalpha():
        return nodes.Cast(term, SqlType("bpchar", (1,)), "char", announced=SqlType("char"))
    return nodes.Cast(FunctionCall(ONE_BYTE, [term]), SqlType("text"), announced=SqlType("char"))


def _is_one_byte(term: Term) -> bool:
    return isinstance(term, nodes.Cast) and isinstance(term.term, FunctionCall) and term.term.name == ONE_BYTE


class TermParser(Reader, ABC):
    """The half of `Parser` that knows no clauses."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        # The position or name of each value that the caller gives → the number of its `Parameter`.
        self.parameters: dict[int | str, int] = {}
        # How many values a sequence of parameters needs, and how many placeholders there are.
        self.position_count = self.mark_count = 0
        # The terms whose plus sign was dropped.
        self.after_plus: list[Term] = []

    @abstractmethod
    def query(self) -> nodes.Query:
        """Read a query."""

    @abstractmethod
    def _query_after(self, first: nodes.Query) -> nodes.Query: ...

    def expression(self, rank_min: int = _OR) -> Term:
        """Read an expression, up to an operator of a lower rank."""
        term = self._operand()
        while (rank := _RANKS.get(word := self.words[self.place], -1)) >= rank_min:
            if (word == "not" and self.peek() not in _PREDICATES) or (word == "at" and self.peek() != "time"):
                break
            if word == "operator" and self.peek() != "(":
                break
            term = self._continued(term, word, rank)
        if word in _UNITS and isinstance(term, nodes.Cast) and term.type.name == "interval":  # it is not an alias
            raise unsupported(f"{word.upper()} after this interval", f"write n * INTERVAL '1 {word}'")
        return term

    def _continued(self, left: Term, word: str, rank: int) -> Term:
        if rank <= _AND:
            term = left if isinstance(left, Operation) and left.name == word else Operation(word, [left])
            while self.take(word):
                term.operands.append(self.expression(rank + 1))
            return term
        if rank == _IS:
            return self._test(left)
        if rank == _PREDICATE:
            return self._predicate(left)
        if rank in (_AT, _COLLATE, _SUFFIX):
            return self._suffix(left)
        if self.take("operator ("):
            self.take("pg_catalog .")
            if (word := self.next()) not in _RANKS or word.isalpha():
                raise sql_error("42883", f"operator does not exist: {word}")
            self.expect(")")
        else:
            self.place += 1
        name = _SYNONYMS.get(word, word).replace("??", "?") + (self.take("|", "&") if word == "?" else "")
        if word == "@":  # only before an operand is `@?` the absolute value of a parameter
            name += self.expect("?")
        return self._binary(name, left, rank)

    def _binary(self, name: str, left: Term, rank: int) -> Term:
        if not (quantifier := self.take("any (", "some (", "all (")):
            operands = [left, self.expression(rank + 1)]
            if name in ("@?", "@@"):
                _leave_path_as_text(operands)
            return Operation(name, operands)
        right = nodes.Subquery(self.query()) if self.word in QUERY_STARTS else self.expression()
        if self.word != ")" and isinstance(right, nodes.Subquery) and right.use == "value":
            right.query = self._query_after(right.query)
        self.expect(")")
        return nodes.Quantified(name, left, right, quantifier == "all (")

    def _test(self, left: Term) -> Term:
        word = self.expect("is not", "is", "isnull", "notnull")
        if word.endswith("null") or self.take("null", "unknown"):
            return Operation("is not null" if "not" in word else "is null", [left])
        if truth := self.take("true", "false"):  # the test ends here, whatever operator follows
            return Operation(word, [left, Constant(_CONSTANTS[truth])])
        if self.word == "json" and self.peek() != "(" and self.take("json"):
            shape, needs_unique_keys = self.json_test()
            return _negated(
                Operation("pg_is_json", [left, Constant(shape), Constant(needs_unique_keys)]), "not" in word
            )
        is_negated = ("not" in word) != bool(self.take("distinct from"))
        return Operation("is not" if is_negated else "is", [left, self.expression(_COMPARISON)])

    def _predicate(self, left: Term) -> Term:
        is_negated, word = self.take("not"), self.expect("similar to", "between symmetric", *_PREDICATES)
        term: Term
        if word == "in":
            if self.word != "(":
                raise self.error("a list in parentheses; for a list in one parameter, write = ANY(?)")
            items = [] if self.take("( )") else self._parenthesized()
            if len(items) == 1 and isinstance(items[0], nodes.Subquery) and items[0].use == "value":
                return _negated(nodes.Quantified("=", left, items[0], is_all=False), is_negated)
            term = Operation("in", [left, *items])
        elif word.startswith("between"):
            low, _, high = self.expression(_OTHER), self.expect("and"), self.expression(_OTHER)
            spans = [(low, high), (high, low)][: 1 + word.endswith("symmetric")]
            both = [[Operation(">=", [left, start]), Operation("<=", [left, end])] for start, end in spans]
            term = Operation("or", [Operation("and", [*one]) for one in both])
        elif word == "similar to":
            term = Operation("~", [left, FunctionCall("similar_to_escape", [self.expression(_OTHER), *self._escape()])])
        else:
            term = self._binary("!" * bool(is_negated) + _SYNONYMS.get(word, word), left, _PREDICATE)
            if isinstance(term, Operation):
                term.operands += self._escape()
            return term
        return _negated(term, is_negated)

    def _escape(self) -> list[Term]:
        return [self.expression(_OTHER)] if self.take("escape") else []

    def _suffix(self, left: Term) -> Term:
        word = self.expect("::", "collate", "at time zone", "[")
        if word == "::":
            return self._any_cast(left)
        if word == "collate":
            self.take("pg_catalog .")
            return nodes.Collate(left, self.name())
        if word != "[":
            return FunctionCall("timezone", [self.expression(_COLLATE), left])
        bounds, is_slice = list[Term](), False
        while not bounds or self.take("["):
            # `a[:n]` has a named parameter, but `a[:f(n)]` and `a[:CASE WHEN …]` can only be slices.
            lacks_start = self.word == ":" or (self.word.startswith(":") and self.peek() in ("(", "when"))
            bounds += [
                Constant(1),
                nodes.Cast(Constant(1), INT4, nodes.ARRAY_START) if lacks_start else self.expression(),
            ]
            if self.word.startswith(":"):
                self.take_colon()
                bounds[-2:] = [bounds[-1], Constant(2**31 - 1) if self.word == "]" else self.expression()]
                is_slice = True
            self.expect("]")
        return Operation("array_slice", [left, *bounds]) if is_slice else Operation("subscript", [left, *bounds[1::2]])

    def _any_cast(self, term: Term) -> Term:
        if self.take("bit ("):
            length = self.integer()
            self.expect(")")
            return cast_to_bits(term, length)
        cast = self._cast(term)
        if cast.type.name in ("int4", "int8") and isinstance(term, FunctionCall) and (bits := number_and_length(term)):
            cast.term = bits[0]
        return cast

    def _cast(self, term: Term) -> nodes.Cast:
        start, target = self.place, self.type()
        if target.name in ("text", "bpchar"):
            refuse_bit_string(term)
        if _is_one_byte(term) and target.name not in ("text", "bpchar"):
            raise unsupported(f'a cast from "char" to {target}', "use ascii()")
        if self.words[self.place - 1] == '"char"':
            return _as_one_byte(term)
        spelled = self.words[start + 2 if self.words[start].strip('"') == "pg_catalog" else start].strip('"')
        if spelled in ("oid", *ALIAS_TYPES, *VECTOR_TYPES):  # no column can have these types
            target = SqlType(spelled).array if target.is_array else SqlType(spelled)
        if spelled == "name":
            return nodes.Cast(term, target, announced=SqlType("name[]" if target.is_array else "name"))
        name = Reader(self.source(start)).table_name() if target.element == DYNAMIC else ""
        is_varchar = not {"varchar", "varying"}.isdisjoint(self.words[start : self.place])
        return nodes.Cast(term, target, name, is_varchar=is_varchar, has_schema=self.words[start + 1] == ".")

    def _parenthesized(self) -> list[Term]:
        self.place += 1
        items: list[Term] = (
            [nodes.Subquery(self.query())] if self.word in QUERY_STARTS else self.listed(self.expression)
        )
        if self.word != ")" and isinstance(items[0], nodes.Subquery):
            items[0].query = self._query_after(items[0].query)
        self.expect(")")
        return items

    def _operand(self) -> Term:
        word = self.words[self.place]
        if word == "?":
            return self._parameter()
        if word == "(":
            items = self._parenthesized()
            if self.take("."):
                return FunctionCall(f"{self.name()} of a record", items)
            return items[0] if len(items) == 1 else Operation("row", items)
        if self.is_name:
            return (None if word[0] == '"' else self._keyword(word)) or self._named()
        if self.take("-", "+", "~", "!!", "@"):
            term = self.expression(_SIGN if word in "+-" else _SUM)
            if word == "-" and isinstance(term, Constant) and type(term.value) is int:
                return Constant(-term.value, term.has_plus)
            may_be_text = isinstance(term, nodes.Parameter) or (
                isinstance(term, Constant) and isinstance(term.value, str)
            )
            if word == "+" and not may_be_text:
                self.after_plus.append(term)
                if isinstance(term, Constant | nodes.Reference):
                    term.has_plus = True
                return term
            return Operation(word, [term])
        return nodes.Star() if self.take("*") else self._literal(word)

    def _literal(self, word: str) -> Term:
        if self.is_string:
            return Constant(self.string())
        if word.startswith(("?", ":", "$")) and word[1:].replace("_", "a").isalnum():
            parameter = self._parameter()
            return FunctionCall(f"{self.name()} of a record", [parameter]) if self.take(".") else parameter
        try:
            value = bytes.fromhex(word[2:-1]) if word.startswith("x'") else Decimal(word)
        except ValueError, InvalidOperation:
            raise self.error() from None
        self.place += 1
        return Constant(int(value) if word.isdigit() else value)

    def _parameter(self) -> Term:
        label = self.next()[1:]
        self.mark_count += 1
        key = int(label) - 1 if label.isdigit() else label or self.position_count
        if isinstance(key, int):
            if key < 0:
                raise sql_error("42P02", "parameters are numbered from 1")
            self.position_count = max(self.position_count, key + 1)
        return nodes.Parameter(self.parameters.setdefault(key, len(self.parameters)))

    def _keyword(self, word: str) -> Term | None:
        """Read what begins with a word that is not a name."""
        if word in RESERVED:
            raise self.error()
        start, term = self.place, None
        self.place += 1
        if word in _CONSTANTS:
            return Constant(_CONSTANTS[word])
        if word in _CLOCKS:
            digits = self.enclosed(self.integer) if self.word == "(" else []
            return nodes.Cast(FunctionCall("now", []), SqlType(_CLOCKS[word], tuple(digits)), word)
        if word in ("not", "default"):
            return Operation(word, [self.expression(_NOT)] if word == "not" else [])
        if word == "case":
            term = self._case()
        elif word == "array" and self.word == "[":
            term = self._array()
        elif word in ("interval", "date", "time", "timestamp", "timestamptz") and self._has_bare_value():
            term = nodes.Cast(Constant(None) if self.take("null") else self._parameter(), SqlType(word))
        elif self.is_string or (word in TYPE_NAMES and self._has_literal_after_type()):
            self.place = start
            term = self._typed_literal()
        elif self.take("(") and (term := self._special_call(word)):
            self.expect(")")
        else:
            self.place = start
        return term

    def _has_bare_value(self) -> bool:
        """Return whether NULL or a parameter follows. Before an operand, `?` is the operator of jsonb."""
        return self.word == "null" or (self.word == "?" and not self.peek().startswith(("'", "?", "&")))

    def _has_literal_after_type(self) -> bool:
        """Return whether the rest of a type and a text follow, as in `numeric(4, 1) '2.5'`."""
        start = self.place
        self.take("precision", "varying")
        if self.take("("):
            while self.word.isdigit() or self.word == ",":
                self.place += 1
            if not self.take(")"):
                self.place = start
        self.take("with time zone", "without time zone")
        has_literal = self.is_string
        self.place = start
        return has_literal

    def _typed_literal(self) -> Term:
        term = self._cast(value := Constant(None))
        if (
            term.type.name == "bpchar" and self.words[self.place - 1] != ")"
        ):  # unlike in a cast, the length is not 1 by default
            term.type = SqlType("bpchar")
        value.value = self.string()
        if value.value.lstrip("+-").isdigit() and (unit := self.take(*_UNITS)):
            value.value += f" {unit}"
        return term

    def _array(self) -> Term:
        self.expect("[")
        items = [] if self.word == "]" else self.listed(self._array if self.word == "[" else self.expression)
        self.expect("]")
        return Operation("array", items)

    def _case(self) -> Term:
        subject, branches = None if self.word == "when" else self.expression(), []
        while self.take("when"):
            condition, _ = self.expression(), self.expect("then")
            branches.append((condition, self.expression()))
        otherwise = self.expression() if self.take("else") else Constant(None)
        self.expect("end" if branches else "when")
        return nodes.Case(subject, branches, otherwise)

    def _special_call(self, name: str) -> Term | None:
        """Read what stands in the parentheses of a function that has keywords there."""
        if name in ("exists", "array"):
            return nodes.Subquery(self.query(), name)
        if name == "cast":
            term, _ = self.expression(), self.expect("as")
            return self._any_cast(term)
        if name == "row":
            return Operation(name, self.listed(self.expression))
        if name == "raise":
            action = self.expect("ignore", "rollback", "abort", "fail")
            return Operation(name, [Constant(action), *([self.expression()] if self.take(",") else [])])
        arguments: list[Term] = []
        if name == "extract":
            part = Constant(self.name()) if self.is_name else self.expression()
            self.expect("from")
            arguments = [part, self.expression()]
        elif name == "position":
            part, _ = self.expression(_OTHER), self.expect("in")
            arguments = [self.expression(), part]
        elif name == "trim":
            name = {"leading": "ltrim", "trailing": "rtrim"}.get(self.take("leading", "trailing", "both"), "btrim")
            arguments = [] if self.word == "from" else self.listed(self.expression)
            arguments[:0] = self.listed(self.expression) if self.take("from") else []
        elif name in ("substring", "overlay"):
            arguments = [self.expression()]
            arguments += [Constant(1)] * (self.word == "for")
            arguments += [self.expression() for word in ("placing", "from", "for", *",,,") if self.take(word)]
        elif name == "make_interval" and self.peek() == "=>":
            given = dict(self.listed(self._interval_part))
            arguments = [given.get(part, Constant(0)) for part in _INTERVAL_PARTS]
        if name in ("position", "substring", "overlay"):
            refuse_bit_string(arguments[0])
        return FunctionCall(name, arguments) if arguments else None

    def _interval_part(self) -> tuple[str, Term]:
        part, _ = self.expect(*_INTERVAL_PARTS), self.expect("=>")
        return part, self.expression()

    def _named(self) -> Term:
        has_schema = self.peek() == self.peek(3) == "." and self.word in ("public", '"public"')
        table, name = "", self.name()
        while self.take("."):
            if self.take("*"):
                return nodes.Star(name)
            table, name = name, self.name()
        if self.word != "(":
            return nodes.Reference(table, name, not table and self.words[self.place - 1] in _SESSION_WORDS, has_schema)
        # PostgreSQL takes these two keywords as functions only in quotes or after a schema. Bare, they are SQLite's.
        is_bare = not table and self.words[self.place - 1] == name
        call = self._call(name)
        call.schema = table
        if name == "char" and not is_bare and len(call.arguments) == 1:
            return replace(_as_one_byte(call.arguments[0]), name=name)
        if name == "time" and not is_bare and len(call.arguments) == 2:
            raise unsupported("the function time with a precision", "write CAST(value AS time(0))")
        if is_bare and name in _WITHOUT_PARENTHESES:
            return replace(call, is_foreign=True)
        return call

    def _call(self, name: str) -> FunctionCall:
        self.expect("(")
        is_distinct = self.take("distinct", "all") == "distinct"
        call = FunctionCall(name, [] if self.word == ")" else self.listed(self.expression), is_distinct, self._order())
        if self.word == "=>" or self.has(": ="):
            raise unsupported("an argument by its name", "give the arguments in their order")
        self.expect(")")
        if name == "age" and len(call.arguments) == 1:
            call.arguments.insert(0, nodes.Cast(FunctionCall("now", []), SqlType("date"), "current_date"))
        if name.startswith("jsonb_path_"):
            _leave_path_as_text(call.arguments)
        if name in ("nextval", "currval", "setval"):
            match call.arguments:  # they look up the name themselves, without the cost of the catalog
                case [nodes.Cast(Constant(str()), SqlType("regclass")) as sequence, *_]:
                    sequence.type = SqlType("text")
        if name in ("length", "get_bit", "set_bit") and call.arguments:
            refuse_bit_string(call.arguments[0])
        if self.take("within group ("):  # the sorted values become the last arguments
            call.order, _ = self._order(), self.expect(")")
            call.name += " within group"
            call.arguments += [key.term for key in call.order]
        if self.take("filter ( where"):
            call.condition, _ = self.expression(), self.expect(")")
        if self.take("over"):
            call.window = self._window() if self.word == "(" else nodes.Window(self.name())
        return call

    def _order(self) -> list[nodes.SortKey]:
        return self.listed(self._sort_key) if self.take("order by") else []

    def _sort_key(self) -> nodes.SortKey:
        term, is_descending = self.expression(), self.take("asc", "desc") == "desc"
        nulls = self.take("nulls first", "nulls last")
        return nodes.SortKey(term, is_descending, nulls == "nulls first" if nulls else is_descending)

    def _window(self) -> nodes.Window:
        self.expect("(")
        window = nodes.Window("" if self.word in ("partition", "order", ")", *_FRAME_WORDS) else self.name())
        window.partition = self.listed(self.expression) if self.take("partition by") else []
        window.order = self._order()
        while not self.take(")"):
            window.frame.append(self.take(*_FRAME_WORDS) or self.expression(_OTHER))
        return window
