"""Blocks, WAL and moments of PostgreSQL in a repository, and what a prune does with them. No server runs here."""

import io
import random
import tarfile

import pytest
from msgspec.structs import replace

from quorate.cli.backup_reach import with_postgresql
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups import Repository, Timeline, open_objects
from quorate.node.backups.expiry import remove_expired
from quorate.node.backups.postgresql.archive import Archive, timeline_of_file
from quorate.node.backups.postgresql.blocks import BLOCK_BYTES, read_blocks, reusable_blocks, split_tar, store_blocks
from quorate.node.backups.postgresql.formats import BaseBackup, Moment, MomentName, System, WalPiece
from quorate.node.backups.postgresql.stopped import StoppedCopy, trusted, warning_of, warning_of_untrusted
from quorate.node.backups.repository import Backup, Image, Segment
from quorate.node.server import exports
from quorate.postgresql.positions import History, Position
from quorate.postgresql.supervisor.home import Home, Note
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES

pytestmark = pytest.mark.real

SYSTEM = System(7_000_000_000_000_000_001, 15)
HISTORY = History(2, (Position(1, 0),))
DAY_US = 86_400_000_000


def moment_at(lsn, *, time_us, index=1, history=HISTORY):
    return Moment(
        system=SYSTEM,
        history=history,
        lsn=lsn,
        name=f"at_{lsn}",
        indexes={"group.1": index},
        time_us=time_us,
        commit_us=time_us,
        cluster_id="c1",
        settings={"max_prepared_transactions": "5"},
    )


def add_wal(repository, number, start_lsn, end_lsn, timeline=2, system=SYSTEM):
    """Each byte is the number of its timeline."""
    piece = WalPiece(number, *system, timeline, start_lsn, end_lsn)
    repository.write(str(piece), bytes([timeline]) * (end_lsn - start_lsn))


def add_backup(repository, number, *, day=None, has_base=True):
    """Its WAL begins at 100 times its number, and its first moment is 10 later."""
    time_us, first_lsn = (day or number) * DAY_US, 100 * number
    cluster = exports.Description("c", "h", time_us, exports.Layout(1, {}, {}, {}, {}), {1: ""}, False, SYSTEM.id)
    backup = Backup(number, cluster, [Image("group.1", 0, 10 * number, 0, time_us)], [], key=repository.keys.current)
    if has_base:
        blocks, size_bytes = store_blocks(repository, number, [b"base %d" % number], {})
        add_wal(repository, number, first_lsn, first_lsn + 10)
        moment = moment_at(first_lsn + 10, time_us=time_us, index=10 * number)
        backup.postgresql = BaseBackup(blocks=blocks, size_bytes=size_bytes, first_lsn=first_lsn, moment=moment)
    repository.add(backup)
    return backup


def add_moment(repository, number, start_lsn, moment):
    add_wal(repository, number, start_lsn, moment.lsn, moment.history.timeline)
    repository.write(str(MomentName(number, moment.history.timeline, moment.lsn, moment.time_us)), moment)
    return moment


def wal_of(repository, backup, moment):
    archive = Archive(repository)
    return [*map(archive.read_piece, archive.pieces(backup, moment))]


def add_log(repository, since, position, time_us):
    repository.write(str(Segment(position, time_us, since, 0, 0, "group.1")), [])


@pytest.fixture
def repository(tmp_path):
    return Repository(open_objects(str(tmp_path)))


def tar_of(files):
    with tarfile.open(fileobj=(stream := io.BytesIO()), mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return stream.getvalue()


@pytest.mark.slow
def test_files_that_grow_appear_or_change_leave_the_blocks_of_the_others_alone():
    rng = random.Random(1)
    files = {f"base/5/{number}": rng.randbytes(8_192) for number in range(600)}
    files |= {"base/5/large": rng.randbytes(4 * BLOCK_BYTES + 5), "base/5/last": b"x"}
    changed = {"new": b"first"} | files | {"base/5/3": files["base/5/3"] * 2}
    changed["base/5/large"] = b"!" + files["base/5/large"][1:] + b"more"
    before, after = (list(split_tar(io.BytesIO(tar_of(content)))) for content in (files, changed))
    assert b"".join(after) == tar_of(changed)
    # The two ends of the tar file, the header of the large file, and the two ends of that file.
    assert len(set(after) - set(before)) <= 5 <= len(after) - 5
    assert max(map(len, after)) <= BLOCK_BYTES + (1 << 20)


def test_a_block_that_is_missing_or_cannot_be_read_is_not_used_again(repository, tmp_path):
    backup = add_backup(repository, 1)
    [(name, _size)] = backup.postgresql.blocks
    assert store_blocks(repository, 2, [b"base 1"], reusable_blocks(repository, backup))[0] == backup.postgresql.blocks
    assert reusable_blocks(repository, replace(backup, key="another")) == {}
    (tmp_path / "blocks" / name).write_bytes(b"damaged")
    assert reusable_blocks(repository, backup) == {}
    (tmp_path / "blocks" / name).unlink()
    blocks, _size = store_blocks(repository, 2, [b"base 1"], reusable_blocks(repository, backup))
    assert list(read_blocks(repository, blocks)) == [b"base 1"]


def test_a_segment_has_the_name_of_the_last_timeline_that_begins_in_it():
    forks = (
        Position(1, 5),
        Position(2, SEGMENT_BYTES + 5),
        Position(4, SEGMENT_BYTES + 9),
        Position(5, 3 * SEGMENT_BYTES),
    )
    assert [timeline_of_file(History(9, forks), number * SEGMENT_BYTES + 7) for number in range(4)] == [2, 5, 5, 9]


def test_wal_of_a_stray_timeline_of_another_system_or_beyond_a_fork_is_never_replayed(repository):
    backup = add_backup(repository, 1)
    add_wal(repository, 1, 110, 150)
    add_wal(repository, 1, 110, 190, timeline=3)
    add_wal(repository, 1, 110, 190, timeline=4, system=System(SYSTEM.id + 1, 15))
    moment = moment_at(160, time_us=DAY_US, history=History(4, (*HISTORY.forks, Position(2, 130))))
    with pytest.raises(Corrupt, match="missing from the repository at 0/82"):
        Archive(repository).pieces(backup, moment)
    add_wal(repository, 1, 120, 170, timeline=4)
    assert b"".join(content for _lsn, content in wal_of(repository, backup, moment)) == b"\2" * 30 + b"\4" * 30
    assert Archive(repository).highest_timeline() == 4


def test_a_restore_ends_at_the_last_moment_that_is_early_enough_and_has_its_log(repository):
    first = add_backup(repository, 1).postgresql.moment
    second, third, _without_log = (
        add_moment(repository, 1, 100 + 10 * step, moment_at(110 + 10 * step, time_us=DAY_US + step, index=10 + step))
        for step in (1, 2, 5)
    )
    add_log(repository, 10, 14, DAY_US + 4)
    timeline = Timeline(repository)
    points = [timeline.latest(), timeline.before(DAY_US + 2), timeline.before(DAY_US + 1), timeline.of_backup(1)]
    points.append(timeline.before(DAY_US + 4, ("group.1", 12)))
    assert [timeline.with_postgresql(point).moment for point in points] == [third, second, first, first, second]
    assert timeline.with_postgresql(points[0]).stop_index("group.1") == 13


def test_a_restore_of_a_time_before_postgresql_was_added_is_refused(repository, capsys):
    cluster = exports.Description("c", "h", DAY_US, exports.Layout(1, {}, {}, {}, {}), {1: ""})
    repository.add(Backup(1, cluster, [Image("group.1", 0, 10, 0, DAY_US)], [], key=repository.keys.current))

    def report_of(number):
        timeline = Timeline(repository)
        with_postgresql(timeline, timeline.of_backup(number))
        return capsys.readouterr().out

    assert report_of(1) == ""
    add_backup(repository, 2)
    with pytest.raises(UsageError, match=r"this state has no PostgreSQL.*--without-postgresql"):
        report_of(1)
    assert report_of(2) == ""
    repository.add(Backup(3, cluster, [Image("group.1", 0, 30, 0, DAY_US)], [], key=repository.keys.current))
    with pytest.raises(UsageError, match="The nearest backup with PostgreSQL is number 2"):
        report_of(3)  # the cluster has lost its record


def test_a_moment_from_the_time_of_the_next_backup_is_not_given_up(repository):
    """The status has called it restorable."""
    add_backup(repository, 1)
    add_backup(repository, 2)
    later = add_moment(repository, 1, 110, moment_at(250, time_us=2 * DAY_US + 1, index=21))
    add_log(repository, 10, 21, 2 * DAY_US + 2)
    timeline = Timeline(repository)
    assert timeline.with_postgresql(timeline.latest()).moment == later


def test_missing_wal_is_reported_and_no_earlier_state_is_taken_in_silence(repository, tmp_path):
    add_backup(repository, 1)
    add_moment(repository, 1, 110, moment_at(120, time_us=DAY_US + 1, index=10))
    last = add_moment(repository, 1, 120, moment_at(130, time_us=DAY_US + 2, index=10))
    (tmp_path / str(WalPiece(1, *SYSTEM, 2, 110, 120))).unlink()
    timeline = Timeline(repository)
    assert timeline.with_postgresql(timeline.latest()).moment == last
    assert "WAL of backup 1 is missing" in str(list(timeline.problems()))
    with pytest.raises(Corrupt, match="WAL of backup 1 is missing"):
        timeline.require_complete()


def owners(repository):
    return [sorted({int(name.partition("-")[0]) for name in repository.objects.names(folder)}) for folder in FOLDERS]


FOLDERS = ("backups", "blocks", "wal", "moments")


def add_days(repository, days):
    for number, day in enumerate(days, 1):
        backup = add_backup(repository, number, day=day)
        add_moment(repository, number, 100 * number + 10, moment_at(100 * number + 20, time_us=backup.cluster.time_us))


def test_wal_and_moments_go_only_with_their_backup_and_never_from_one_in_progress(repository):
    add_days(repository, [1, 2, 3])
    store_blocks(repository, 4, [b"in progress"], {})
    add_wal(repository, 4, 0, 10, system=System(1, 18))  # after an upgrade, its positions may be lower
    assert remove_expired(repository, 3 * DAY_US, 86_400) == 1
    assert owners(repository) == [[2, 3], [2, 3, 4], [2, 3, 4], [2, 3]]


def test_a_clock_that_is_a_month_ahead_expires_no_more_wal_than_a_right_one(repository):
    add_days(repository, [1, 2, 3, 34])
    remove_expired(repository, 34 * DAY_US, 2 * 86_400)
    assert owners(repository) == [[2, 3, 4]] * 4


def test_later_backups_without_postgresql_do_not_replace_the_last_one_with_it(repository):
    add_days(repository, [1, 2])
    for number in (3, 4):
        add_backup(repository, number, has_base=False)
    remove_expired(repository, 4 * DAY_US, 0)
    assert owners(repository) == [[2, 3, 4], [2], [2], [2]]
    with pytest.raises(UsageError, match="backup 4 lacks PostgreSQL"):
        Timeline(repository).with_postgresql(Timeline(repository).latest())


def test_no_wal_goes_while_a_later_backup_cannot_be_read(repository, tmp_path):
    add_days(repository, [1, 2, 3])
    (tmp_path / "backups" / "3").write_bytes(b"damaged")
    with pytest.raises(Corrupt):
        remove_expired(repository, 3 * DAY_US, 0)
    assert owners(repository) == [[1, 2, 3]] * 4


def test_a_restore_test_counts_only_for_the_postgresql_that_it_has_had(repository):
    repository.note_test(DAY_US)
    assert repository.tested_us(DAY_US, SYSTEM.id) == 0
    repository.note_test(DAY_US + 1, SYSTEM.id)
    assert [repository.tested_us(DAY_US, SYSTEM.id + other) for other in (0, 1)] == [DAY_US + 1, 0]


def test_a_survivor_that_was_the_primary_is_not_dated_by_its_own_last_commit(tmp_path):
    """It goes on committing while it is cut off, and the others may have elected a successor long before."""
    copies = [StoppedCopy(Position(4, 100), 3, tmp_path, SYSTEM)]
    assert "after its last commit" in warning_of(copies, [1, 2, 3])
    Home(tmp_path / "postgresql").save_note(Note(promoted_timeline=4))
    assert "It was the primary. If it was cut off, and the nodes [1, 2]" in warning_of(copies, [1, 2, 3])
    assert warning_of([*copies, copies[0]._replace(node=1)], [1, 2, 3]) == ""


def test_a_copy_that_was_promoted_by_hand_is_saved_only_if_there_is_no_other(tmp_path):
    honest = StoppedCopy(Position(4, 100), 1, tmp_path, SYSTEM)
    promoted = StoppedCopy(Position(5, 90), 2, tmp_path, SYSTEM, has_own_wal=True)
    assert (trusted([honest, promoted]), trusted([promoted])) == ([honest], [promoted])
    assert "that copy is not used" in warning_of_untrusted(promoted, honest)
    assert "it may lack commits" in warning_of_untrusted(promoted, promoted)


def test_a_copy_that_was_put_back_makes_no_majority(tmp_path):
    behind = StoppedCopy(Position(4, 100), 1, tmp_path, SYSTEM)
    put_back = StoppedCopy(Position(4, 90), 2, tmp_path, SYSTEM, is_put_back=True)
    assert "The nodes [2, 3] may have acknowledged commits" in warning_of(trusted([behind, put_back]), [1, 2, 3])
    assert "so it is not used" in warning_of_untrusted(put_back, behind)
    assert "so it may lack acknowledged commits" in warning_of_untrusted(put_back, put_back)
