"""Terms of a given type. `queries.py` adds the forms that contain a query."""

from string import Formatter

from tests.contract.postgresql.generator import vocabulary
from tests.contract.postgresql.generator.fragments import Parameter, listed, optional, sql, words
from tests.contract.postgresql.generator.scopes import Forms, Operand
from tests.contract.postgresql.generator.spelling import plainly_quoted
from tests.contract.postgresql.generator.vocabulary import TYPES, entry_for

compound_term = Forms()
condition_form = Forms()


def literal(value):
    """Write a value without its type."""
    if isinstance(value, int):
        return str(value).lower()
    if isinstance(value, list):
        return "'{" + ",".join(map(str, value)).replace("None", "NULL") + "}'"
    return plainly_quoted(str(value))


def _typed_literal(value, datatype):
    if datatype in ("int", "bool", "text"):
        return literal(value)
    return f"CAST({literal(value)} AS {TYPES[datatype].sql})"


def constant(scope, datatype):
    if scope.dice.chance(0.05):
        return f"CAST(NULL AS {TYPES[datatype].sql})"
    value = scope.dice.choice(TYPES[datatype].values)
    written = _typed_literal(value, datatype)
    if scope.dice.chance(0.75):
        return written
    # psycopg sends a text without a type, and a small integer as a smallint.
    if datatype in ("int", "text", "json", "array", *vocabulary.EXTENSIONS):
        return sql("CAST({} AS {})", Parameter(value, literal(value)), TYPES[datatype].sql, simpler=[written])
    return sql("{}", Parameter(value, written), simpler=[written])


def leaf(scope, datatype):
    for operands, share in ((scope.outer, 0.25), (scope.own, 0.8)):
        fitting = [one for one in operands if one.type == datatype]
        if fitting and scope.dice.chance(share):
            return scope.dice.choice(fitting).sql
    return constant(scope, datatype)


def term(scope, datatype):
    form = compound_term if scope.term_depth > 0 and scope.dice.chance(0.4) else leaf
    return sql("{}", form(scope, datatype), simpler=[_typed_literal(TYPES[datatype].values[0], datatype)])


def condition(scope):
    return sql("{}", condition_form(scope), simpler=["true", "false"])


def where(scope, share=0.6):
    if scope.dice.chance(share):
        return optional("WHERE {}", condition(scope))
    return ""


def _fields(template):
    return [field for _, field, _, _ in Formatter().parse(template) if field is not None]


@compound_term.add(10)
def function(scope, datatype):
    template = entry_for(scope.dice, vocabulary.FUNCTIONS, datatype)
    common = datatype if template in vocabulary.FUNCTIONS["T"] else scope.any_type()
    types = [field.replace("T", common) for field in _fields(template)]
    if not set(types) <= {*scope.types, common}:
        return None
    operands = [term(scope.for_operand(), one) for one in types]
    return sql(template, *operands, simpler=[one for one, its in zip(operands, types, strict=True) if its == datatype])


@condition_form.add(4)
def predicate(scope):
    return function(scope, "bool")


@condition_form.add(6)
def search(scope):
    """Generate a condition that an index could serve."""
    if not scope.own:
        return None
    column = scope.dice.choice(scope.own)
    template = entry_for(scope.dice, vocabulary.SEARCHES, column.type)
    other = scope.dice.choice([constant, constant, leaf])
    return sql(template, *(column.sql if one == "column" else other(scope, column.type) for one in _fields(template)))


@condition_form.add(6)
def correlation(scope):
    pairs = [(own, outer) for own in scope.own for outer in scope.outer if own.type == outer.type]
    if not pairs:
        return None
    own, outer = scope.dice.choice(pairs)
    return sql("({} {} {})", own.sql, scope.dice.choice(["=", "=", "<", ">="]), outer.sql)


@condition_form.add(3)
def combination(scope):
    if scope.term_depth <= 0:
        return None
    sides = [condition(scope.for_operand()), condition(scope.for_operand())]
    return sql(scope.dice.choice(["({} AND {})", "({} OR {})", "(NOT {} OR {})"]), *sides, simpler=sides)


def varying(scope):
    """Return an operand that depends on a column. A constant would be a position in ORDER BY and GROUP BY."""
    column = scope.dice.choice(scope.own)
    if scope.dice.chance(0.75):
        return column
    name = scope.dice.choice(["coalesce", "nullif", "greatest"])
    value = _typed_literal(scope.dice.choice(TYPES[column.type].values), column.type)
    return Operand(sql("{}({}, {})", name, column.sql, value, simpler=[column.sql]), column.type)


def sort_keys(dice, keys):
    directions = ["", "", "DESC", "NULLS FIRST", "DESC NULLS LAST"]
    return listed(words(key, optional(dice.choice(directions))) for key in keys)


def _narrowed(call, datatype, through=None):
    """Return a call as an operand. Counts and sums are bigints, which not every function takes."""
    if datatype == "int":
        call = sql("CAST({} AS int)", call, simpler=[call])
    return Operand(call, datatype, through)


def _aggregate_call(scope, table):
    argument = varying(scope)
    template, datatype = entry_for(scope.dice, table, argument.type)
    call = sql(template, argument.sql, argument.sql)
    # In a subquery, an aggregate belongs to the query whose columns it has. So one without a column cannot go there.
    through = argument.through if _fields(template) else None
    if scope.dice.chance(0.2):
        columns = [one for one in scope.own if isinstance(one.sql, str)]  # FILTER cannot contain an aggregate
        call = words(call, optional("FILTER (WHERE {})", condition(scope.seeing(columns).local())))
        through = None
    return Operand(call, datatype.replace("T", argument.type), through)


def aggregate(scope):
    table = vocabulary.AGGREGATES if scope.dice.chance(0.7) else vocabulary.AGGREGATES_WITHOUT_WINDOW
    call = _aggregate_call(scope, table)
    return _narrowed(call.sql, call.type, call.through if scope.dice.chance(0.3) else None)


def window(scope, key):
    """Generate a window function. It tells rows of the same rank apart only if a unique key can order them."""
    dice = scope.dice
    order = [varying(scope).sql]
    calls = [_aggregate_call(scope, vocabulary.AGGREGATES), Operand(dice.choice(["rank()", "dense_rank()"]), "int")]
    units = ["GROUPS"]
    if key and dice.chance(0.6):
        order += key
        units.append("ROWS")
        value = varying(scope)
        template = dice.choice(["lag({})", "lead({}, 2, {})", "first_value({})", "last_value({})", "nth_value({}, 2)"])
        calls.append(Operand(sql(template, value.sql, leaf(scope, value.type)), value.type))
        calls.append(Operand(dice.choice(["row_number()", "ntile(3)"]), "int"))
    clauses = [sql("ORDER BY {}", sort_keys(dice, order))]
    if dice.chance(0.5):
        clauses.insert(0, optional("PARTITION BY {}", varying(scope).sql))
    if dice.chance(0.5):
        start = dice.choice(["UNBOUNDED PRECEDING", "1 PRECEDING", "CURRENT ROW"])
        end = dice.choice(["UNBOUNDED FOLLOWING", "1 FOLLOWING", "CURRENT ROW"])
        excluded = dice.choice(["", "", " EXCLUDE CURRENT ROW", " EXCLUDE TIES"])
        clauses.append(optional(f"{dice.choice(units)} BETWEEN {start} AND {end}{excluded}"))
    call = dice.choice(calls)
    return _narrowed(sql("{} OVER ({})", call.sql, words(*clauses)), call.type)
