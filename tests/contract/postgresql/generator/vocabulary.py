"""Types, functions, aggregates and indexes. A new one is a line in one of these tables.

In a template, `{int}` is any term of that type, and `{T}` is one type throughout. No template may fail for any operands,
because the plan decides for which rows it is computed. Neither may it show the scale of a decimal: the plan also decides
whether 1.0 or 1.00 stands for both in a group.
"""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple


class Type(NamedTuple):
    sql: str
    # A name has the same type in all tables and subqueries, so any two of them can be joined with USING.
    column_names: list
    # These are few, so that rows often match.
    values: list


TYPES = {
    "int": Type("integer", ["n", "up", "id", "code"], [1, 2, 3, 4, 0, -1, 10]),
    "bool": Type("boolean", ["flag", "done"], [True, False]),
    "text": Type("text", ["label", '"a;b"'], ["ash", "Ash", "birch", "Éva", "", "10", "9", "ash tree", "it's; --"]),
    "decimal": Type("numeric(12, 2)", ["price", "cost"], [*map(Decimal, ["1.00", "2", "0.10", "-2.5", "10.25", "9.99"])]),
    "wide": Type("numeric", ["amount", "total"], [*map(Decimal, ["1.0", "1.00", "2", "10", "-0.5", "9.000000000000000001"])]),
    "float": Type("float8", ["weight", "score"], [0.5, 1.0, 2.0, -1.25, 10.0]),  # their sums are exact in any order
    "span": Type("interval", ["took", "gap"], [timedelta(days=2), timedelta(hours=10), timedelta(hours=9), timedelta(0)]),
    "json": Type("jsonb", ["data", "extra"], ['{"a": 1}', '{"a": 1, "b": "ash"}', '{"a": [2]}', "[1, 2]", "{}", "null", "10", "9"]),
    "array": Type("integer[]", ["tags", "marks"], [[1], [1, 2], [2, 1], [], [10], [3, None]]),
    "date": Type("date", ["due", "born"], [date(2024, 1, 31), date(2024, 2, 1), date(1999, 12, 31)]),
    "time": Type("timestamptz", ["made", "seen"], [
        datetime(2024, 2, 1, tzinfo=UTC), datetime(2024, 1, 31, 23, 30, tzinfo=UTC), datetime(2024, 2, 1, 0, 0, 0, 500_000, UTC),
    ]),
    "pairs": Type("hstore", ["attrs", "meta"], ["a=>1", "b=>ash, a=>1", "a=>NULL", "", 'a=>""', '"ash tree"=>Éva, 9=>10', "ash=>9"]),
    # Each word has one spelling, because the plan decides which of several stands for their group.
    "caseless": Type("citext", ["mail", "nick"], ["ash", "BIRCH", "Éva", "", "10", "Ash Tree", "éb"]),
}  # fmt: skip
EXTENSIONS = {"pairs": "hstore", "caseless": "citext"}

# The types that become another one where they meet it, as in UNION and IN.
NARROWER = {"decimal": ["int"], "wide": ["int", "decimal"], "float": ["int"], "time": ["date"]}

COMPARISONS = ["=", "<>", "<", "<=", ">", ">="]

FUNCTIONS = {
    "T": [
        "coalesce({T}, {T})", "nullif({T}, {T})", "greatest({T}, {T})", "least({T}, {T})",
        "CASE WHEN {bool} THEN {T} ELSE {T} END", "CASE {int} WHEN {int} THEN {T} WHEN 2 THEN {T} END",
    ],
    "bool": [
        *(f"({{T}} {operator} {{T}})" for operator in COMPARISONS),
        "({bool} AND {bool})", "({bool} OR {bool})", "(NOT {bool})", "({bool} IS NOT TRUE)",
        "({T} IS NULL)", "({T} IS NOT NULL)", "({T} IS DISTINCT FROM {T})", "({T} BETWEEN {T} AND {T})",
        "({T} IN ({T}, {T}))", "({T} NOT IN ({T}, {T}))", "(({T}, {int}) < ({T}, {int}))",
        "(({int}, {T}) IN (({int}, {T}), ({int}, {T})))",
        "({int} < {decimal})", "({wide} = {int})", "({decimal} >= {wide})", "({date} < {time})",
        "({text} LIKE {text} || '%')", "({text} ~ '^[a-z]')", "({text} COLLATE \"C\" < {text})",
        "({json} @> {json})", "({array} && {array})", "({int} = ANY({array}))", "({int} <> ALL({array}))",
    ],
    "int": [
        "({int} + {int})", "({int} - {int})", "({int} * 2)", "({int} / 2)", "({int} % 3)", "abs({int})", "({bool})::int",
        "length({text})", "CAST({decimal} AS int)", "cardinality({array})", "({array})[1]", "(({date} - {date}) % 7)",
        "CAST(extract(day FROM {time}) AS int)", "({int} OPERATOR(pg_catalog.+) {int} OPERATOR(*) 2)",
    ],
    "text": [
        "({text} || {text})", "lower({text})", "upper({text})", "left({text}, 2)", "CAST({int} AS text)",
        "concat({text}, {int})", "({json} ->> 'a')", "jsonb_typeof({json})", "array_to_string({array}, ';')",
        "CAST(round({decimal}, 1) AS text)", "CAST({date} AS text)", "CAST({bool} AS text)",
    ],
    "decimal": ["({decimal} + {decimal})", "({decimal} - {int})", "round({decimal} / 3, 2)", "(- {decimal})", "coalesce({int}, {decimal})"],
    "wide": ["({wide} + {wide})", "({wide} * 1.5)", "abs({wide})", "CAST({int} AS numeric)", "coalesce({decimal}, {wide})"],
    "json": ["({json} -> 'a')", "jsonb_build_object('a', {int})", "jsonb_build_array({json}, {bool})", "to_jsonb({array})", "({json} || {json})"],
    "array": ["ARRAY[{int}, {int}]", "({array} || {array})", "array_remove({array}, {int})"],
    "pairs": [
        "({pairs} || {pairs})", "({pairs} - {pairs})", "delete({pairs}, 'a')", "slice({pairs}, akeys({pairs}))",
        "hstore('a', {pairs} -> 'b')", "hstore({caseless}, {caseless})", "hstore(hstore_to_matrix({pairs}))", "hstore(ROW({int}, {pairs}))",
    ],
    "float": ["({float} + {int})", "({float} / 2)", "coalesce({int}, {float})"],
    "span": ["({span} + {span})", "({time} - {time})", "({span} * 2)"],
    "date": ["({date} + {int})", "CAST({time} AS date)"],
    "time": ["({time} + INTERVAL '30 minutes')", "date_trunc('day', {time})", "coalesce({date}, {time})"],
}  # fmt: skip

# For each type of argument, the calls with the types of their results. Each `{}` is that argument.
_EXTREMES = [("min({})", "T"), ("max({})", "T")]
AGGREGATES = {
    "T": [("count(*)", "int"), ("count({})", "int")],
    "int": [*_EXTREMES, ("sum({})", "int")],
    "bool": [("bool_and({})", "bool"), ("bool_or({})", "bool")],
    **{name: [*_EXTREMES, ("sum({})", "T")] for name in ("decimal", "wide", "float", "span")},
    **dict.fromkeys(["text", "date", "time", "array", "caseless"], _EXTREMES),
}
AGGREGATES_WITHOUT_WINDOW = {
    "T": [("count(DISTINCT {})", "int")],
    "int": [("array_agg({} ORDER BY {} DESC)", "array"), ("sum(DISTINCT {})", "int"), ("avg({})", "wide")],
    "text": [("string_agg({}, ',' ORDER BY {})", "text"), ("string_agg(DISTINCT {}, ',' ORDER BY {})", "text")],
    "json": [("jsonb_agg({} ORDER BY {})", "json")],
    "wide": [("sum(DISTINCT {})", "T")],
}

# For each type of column, its indexes and the conditions that they serve. `{column}` is that column.
INDEXES = {
    "T": ["({column})", "({column} DESC, id)", "(n, {column})", "({column}) WHERE n > 1"],
    "int": ["(({column} % 3))"],
    "text": ["(lower({column}))", "USING gin ({column} gin_trgm_ops)", "USING gin (to_tsvector('english', {column}))", "({column} text_pattern_ops)"],
    "json": ["USING gin ({column})", "USING gin ({column} jsonb_path_ops)", "(({column} ->> 'a'))"],
    "array": ["USING gin ({column})"],
    "pairs": ["USING gin ({column})", "USING gist ({column})", "(({column} -> 'a'))"],
    "caseless": ["({column} citext_pattern_ops)", "({column} text_pattern_ops)", "USING gin ({column} gin_trgm_ops)"],
}  # fmt: skip
SEARCHES = {
    "T": [*(f"({{column}} {operator} {{T}})" for operator in COMPARISONS), "({column} IN ({T}, {T}))", "({column} IS NOT NULL)"],
    "int": ["({column} % 3 = 1)", "({column} > 1)", "({column} <= {int})", "({column} < 2.5)", "({column} <> {int})"],
    "text": [
        "(lower({column}) = {text})", "({column} LIKE 'as%')", "({column} ILIKE '%ASH%')",
        "(to_tsvector('english', {column}) @@ to_tsquery('english', 'ash | !tree'))",
    ],
    "json": ["({column} @> {json})", "({json} <@ {column})", "jsonb_exists({column}, 'a')", "({column} ->> 'a' = '1')"],
    "array": ["({column} @> {array})", "({column} && {array})", "({column} <@ {array})"],
    "pairs": ["({column} @> {pairs})", "({pairs} <@ {column})", "({column} ? 'a')", "({column} ?& akeys({pairs}))", "({column} ?| avals({pairs}))", "({column} -> 'a' = '1')"],
    "caseless": [
        "({column} = 'birch')", "({column} IN ('ASH', 'éVA'))", "({column} <= upper({caseless})::citext)", "({column} = upper({caseless}))",
        "({column} = unaccent('unaccent', {column}))",
        "({column} LIKE 'ASH%')", "({column}::text LIKE 'ash%')", "({column} ~ '^b')", "(strpos({column}, {caseless}) > 0)",
    ],
}  # fmt: skip


def entry_for(dice, table, datatype):
    """Choose among the entries of a table that are for this type or for all types."""
    if datatype in table and dice.chance(0.7):
        return dice.choice(table[datatype])
    return dice.choice(table["T"])
