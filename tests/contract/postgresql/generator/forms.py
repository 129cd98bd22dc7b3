"""Whole rows, tests of JSON, and locks of tables."""

from tests.contract.postgresql.generator.fragments import sql, words
from tests.contract.postgresql.generator.scopes import columns_of
from tests.contract.postgresql.generator.spelling import plainly_quoted
from tests.contract.postgresql.generator.terms import where
from tests.contract.postgresql.generator.vocabulary import COMPARISONS

TABLE_MODES = (
    *("ACCESS SHARE", "ROW SHARE", "ROW EXCLUSIVE", "SHARE UPDATE EXCLUSIVE"),
    *("SHARE", "SHARE ROW EXCLUSIVE", "EXCLUSIVE", "ACCESS EXCLUSIVE"),
)
# These exclude each other only in Quorate; the manual lists this difference.
STRICTER_PAIRS = ({"SHARE"}, {"ACCESS SHARE", "EXCLUSIVE"})
_SCALARS = [
    "1",
    "-0.5e3",
    "01",
    "1.",
    "NaN",
    "null",
    "True",
    '"é"',
    '"\\u0000"',
    '"\\ud800"',
    '"\\x"',
    '"\t"',
    "",
    " 2\n",
]


def whole_rows(scope):
    dice = scope.dice
    table = dice.choice(scope.tables)
    origin = dice.choice([table.name, f"(SELECT * FROM {table.name})", "w"])
    join = dice.choice(["JOIN", "LEFT JOIN", "RIGHT JOIN"])
    row = dice.choice(["x", "y", "x.*", "y.*"])
    shown = dice.choice(
        [
            f"row_to_json({row}), to_jsonb({row}), CAST({row} AS text)",
            f"{row} IS NULL, {row} IS NOT NULL, x.* IS DISTINCT FROM y.*, x {dice.choice(COMPARISONS)} y",
            f"json_agg({row} ORDER BY x.id, y.id), count({row}), count(DISTINCT {row})",
            f"x.id, jsonb_agg({row}) OVER (ORDER BY x, y)",
            f"(SELECT json_build_object('n', count(*), 'row', {row}) FROM w WHERE w <= {row})",
        ]
    )
    rows = scope.seeing(columns_of(table, "x") + columns_of(table, "y"))
    start = f"WITH w AS (SELECT * FROM {table.name}) SELECT {shown} FROM {origin} x {join} {origin} y ON x.up = y.id"
    return words(start, where(rows))


def _document(dice, depth):
    if depth == 0 or dice.chance(0.3):
        return dice.choice(_SCALARS) if dice.chance(0.4) else "7"
    items = [_document(dice, depth - 1) for _ in dice.times(0, 3)]
    if dice.chance(0.4):
        return f"[{','.join(items)}]"
    keys = ["a", "b", "A", "\\u0061"]
    return " {" + ", ".join(f'"{dice.choice(keys)}": {one}' for one in items) + "}"


def json_test(dice):
    value = dice.choice(
        ["{}", "CAST({} AS varchar)", "convert_to({}, 'UTF8')", "nullif({}, '7')", "to_jsonb({}::text)"]
    )
    shape = dice.choice(["", "", "VALUE", "SCALAR", "ARRAY", "OBJECT"])
    keys = dice.choice(["", "WITH UNIQUE", "WITH UNIQUE KEYS", "WITHOUT UNIQUE KEYS"])
    return words(sql(value, plainly_quoted(_document(dice, 2))), dice.choice(["IS JSON", "IS NOT JSON"]), shape, keys)
