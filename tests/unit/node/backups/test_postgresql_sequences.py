"""How far a restore that replaces production moves a sequence."""

import struct
from pathlib import Path

import pytest

from quorate.base.common.restored_copies import Origin
from quorate.cli.backup_options import open_replacements
from quorate.node.backups import Repository, open_objects
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.formats import WalPiece
from quorate.node.backups.postgresql.sequences import Move, plan_move, read_used_values
from quorate.node.process.lineage import successor_location
from quorate.node.process.succession_notices import FOLDER
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_postgresql_reach import SECOND_US, Site

BIG = (1 << 63) - 1


def origin_at(backup):
    moment = backup.postgresql.moment
    return Origin(
        repository="",
        backup=backup.number,
        system_id=moment.system.id,
        version=moment.system.version,
        lsn=moment.lsn,
        time_us=moment.time_us,
    )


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

    used = read_used_values(
        Archive(site.repository), origin_at(backup), moment.time_us + unarchived_s * SECOND_US, print
    )

    assert used.shows_rates == shows_rates


def test_the_wal_of_each_cluster_that_has_replaced_the_old_one_is_read_and_that_of_a_drill_is_not(tmp_path):
    """Otherwise a second restore gives the numbers of the first restored cluster again."""

    def new_cluster(location, value, *, after_s=0):
        site = Site(Repository(open_objects(location)))
        site.time_us += after_s * SECOND_US
        backup = site.back_up(is_new=True)
        file, row = struct.pack("=III", 1663, 5, 7), struct.pack("=24xq8x?", value, True)
        content = b"\x0f\0\0crc!\0\x40\0\0%b\0\0\0\0\xff\x35%b%b" % (file, file, row)
        start_lsn = backup.postgresql.moment.lsn + 100
        piece = WalPiece(backup.number, *site.system, 2, start_lsn, start_lsn + len(content), 5)
        site.repository.write(str(piece), content)
        return site, backup

    def replace(location, time_s):
        Path(location, FOLDER).mkdir()
        Path(location, FOLDER, str((time_s + 1) * SECOND_US)).touch()
        return successor_location(location, time_s)

    old, backup = new_cluster(str(tmp_path), 100)
    new_cluster(successor_location(str(tmp_path), 1_000), 900_000)
    new_cluster(first := replace(str(tmp_path), 2_000), 5_000, after_s=60)
    last, _backup = new_cluster(replace(first, 3_000), 8_000, after_s=120)

    replacements = open_replacements(str(tmp_path), "")
    used = read_used_values(Archive(old.repository), origin_at(backup), last.last.time_us, print, replacements)

    assert (used.spans, used.unarchived_ratio) == ({(5, 7): (100, 8_000)}, 0)
