"""How far a restore that replaces production moves a sequence."""

import pytest

from quorate.node.backups.postgresql.sequences import Move, plan_move

BIG = (1 << 63) - 1


@pytest.mark.parametrize(
    ("value", "increment", "limit", "span", "ratio", "move"),
    [
        (100, 1, BIG, None, 5, (1_100, True)),
        (100, 1, BIG, (33, 231), 0, (1_231, True)),
        (100, 1, BIG, (100, 1_100), 3, (7_100, True)),
        (100, 10, BIG, (100, 205), 0, (10_210, True)),
        (-100, -1, -BIG, (-231, -33), 0, (-1_231, True)),
        (7, 1, 32_767, (7, 30_000), 0, (3_283, False)),
        (32_767, 1, 32_767, None, 0, (32_767, False)),
        (40_000, 1, 32_767, None, 0, (40_000, False)),
    ],
)
def test_it_passes_the_archived_values_and_a_margin_within_a_tenth_of_its_room(
    value, increment, limit, span, ratio, move
):
    assert plan_move(value=value, increment=increment, limit=limit, span=span, ratio=ratio) == Move(*move)
