"""How far a restore that replaces production moves a sequence."""

import pytest

from quorate.base.common.restored_copies import Origin
from quorate.node.backups import Repository
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.sequences import Move, plan_move, read_used_values
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_postgresql_reach import SECOND_US, Site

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


@pytest.mark.parametrize(
    ("round_count", "unarchived_s", "shows_rates"), [(0, 3_600, False), (0, 0, True), (9, 3_600, True)]
)
def test_a_base_backup_without_later_wal_shows_no_rate_for_the_time_since(round_count, unarchived_s, shows_rates):
    site = Site(Repository(Memory()))
    backup = site.back_up(is_new=True)
    site.round(round_count)
    moment = backup.postgresql.moment
    origin = Origin(
        repository="",
        backup=backup.number,
        system_id=moment.system.id,
        version=moment.system.version,
        lsn=moment.lsn,
        time_us=moment.time_us,
    )

    used = read_used_values(Archive(site.repository), origin, moment.time_us + unarchived_s * SECOND_US, print)

    assert used.shows_rates == shows_rates
