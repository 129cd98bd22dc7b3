"""What the supervisor assumes about PostgreSQL, tried on one server without a node or a port."""

import contextlib
import dataclasses
import json
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from msgspec.structs import replace

from quorate.base.runtime import free_address, make_certificates
from quorate.kernel.errors import ForeignData, Refused, Stopped
from quorate.postgresql.channel import Setup
from quorate.postgresql.collations import icu_order
from quorate.postgresql.health import limits
from quorate.postgresql.health.needs import NEEDS_RESTART, Needs
from quorate.postgresql.positions import History, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Entry, Readiness, Record, Vote
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Login, Session, SqlFailed, password_of
from quorate.postgresql.supervisor import analysis, lease_renewal, router, watch
from quorate.postgresql.supervisor.clock import AwakeClock
from quorate.postgresql.supervisor.fence import Fence
from quorate.postgresql.supervisor.home import Home, Note
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.inventory import Inventory
from quorate.postgresql.supervisor.port_process import PortProcess
from quorate.postgresql.supervisor.primary import Primary
from quorate.postgresql.supervisor.repair import create
from quorate.postgresql.supervisor.subscriptions import admit_subscriptions, make_subscriptions_synchronous
from quorate.postgresql.supervisor.tuning import follow_settings
from quorate.postgresql.supervisor.wal_files import read_history, segment_name
from quorate.postgresql.versions import find_versions
from tests.contract.supervisor.rig import SETTINGS, WAIT_S, send, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

SECRET = "secret"
CLOCK = AwakeClock()
# A process that only has to sync what another has written opens the file by its name, and ends the server without it.
NO_UNFLUSHED_WAL = {"wal_writer_flush_after": "0"}


class Member:
    """Takes the steps that the election would choose."""

    def __init__(self, directory, programs):
        self.programs, self.home = programs, Home(directory / "postgresql")
        self.record = Record(secret=SECRET, members=(1,))
        unused = dict.fromkeys(("listen", "host", "programs", "app_password", "certificate", "key", "authority"), "")
        setup = Setup(
            node=1,
            home=str(self.home.path),
            server=str(free_address()),
            session_count_max=5,
            suspect_after_s=2,
            free_bytes_min=0,
            settings=SETTINGS | {"wal_keep_size": "0"},
            **unused,
        )
        self.instance = Instance(setup, self.home, SECRET, CLOCK)
        self.primary = None

    def position(self, *, is_only_member=False):
        """Return the one with which it would vote."""
        return Fence(self.instance).apply(stops_server=True, is_only_member=is_only_member).position

    def start(self, **settings):
        self.instance.setup = replace(self.instance.setup, cluster_settings=settings)
        self.instance.start(self.programs)

    def promote(self, is_wanted=lambda: True, members=(1,), **settings):
        position = self.position(is_only_member=True)
        self.start(**settings)
        self.record = replace(self.record, epoch=self.record.epoch + 1)
        self.primary = Primary(self.instance, self.record)
        self.primary.promote(position, members, is_wanted=is_wanted, beat=lambda: None)

    def look(self, standbys=(), *, is_space_tight=False):
        """Do the chores of a primary, and raise the first error."""
        primary = self.primary
        primary.own_roles.undo_changes()
        primary.maybe_begin_checkpoint()
        if self.record.is_serving:
            admit_subscriptions(self.instance)
        primary.keep_slots(self.record, standbys, is_space_tight=is_space_tight)
        primary.follow_standbys(self.record, standbys, is_space_tight=is_space_tight)
        primary.beat()
        make_subscriptions_synchronous(self.instance.sql)
        primary.analyze(self.record)

    def rows(self, statements, role=OWN_ROLE):
        with Session(Login(self.instance.login.address, role, password_of(role, SECRET)), WAIT_S) as session:
            return session.rows(statements)

    def run_single_user(self):
        (self.home.data / "standby.signal").unlink(missing_ok=True)
        self.programs.run("postgres", "--single", "-D", self.home.data, "postgres", given=b"CREATE TABLE by_hand ()\n")

    def reset(self, *options):
        self.programs.run("pg_resetwal", "--force", *options, "-D", self.home.data)


@pytest.fixture(scope="module")
def first_copy(programs):
    programs = Programs(programs and Path(programs))
    with tempfile.TemporaryDirectory(prefix="quorate-one-") as name:
        Path(name).chmod(0o755)
        first = Member(Path(name), programs)
        [version] = find_versions(str(programs.directory))
        create(first.instance, programs, version, SECRET)
        yield first


@pytest.fixture
def member(first_copy):
    """A primary."""
    with tempfile.TemporaryDirectory(prefix="quorate-one-") as name:
        Path(name).chmod(0o755)
        shutil.copytree(first_copy.home.path, Path(name, "postgresql"))
        member = Member(Path(name), first_copy.programs)
        try:
            member.promote()
            yield member
        finally:
            member.instance.kill()


def test_a_standby_aims_at_the_next_timeline_before_it_gets_a_source(member, monkeypatch):
    """Otherwise it would receive its last segment twice, once on each timeline."""
    monkeypatch.setattr(limits, "NEW_TIMELINE_S", WAIT_S)
    member.instance.stop(WAIT_S)
    fork = member.position()
    member.start()
    wait_until(lambda: member.instance.readiness() is Readiness.READY)
    history = History(fork.timeline + 2, (*read_history(member.home.wal, fork.timeline).forks, fork))

    member.instance.aim_at(history)

    assert f"new target timeline is {history.timeline}" in (member.home.path / "postgresql.log").read_text()


@pytest.mark.long
def test_the_first_database_sorts_as_people_expect(first_copy):
    with tempfile.TemporaryDirectory(prefix="quorate-one-") as name:
        Path(name).chmod(0o755)
        founder = Member(Path(name), first_copy.programs)
        founder.instance.setup = replace(founder.instance.setup, app_password=stored_password("app"))
        [version] = find_versions(str(founder.programs.directory))
        create(founder.instance, founder.programs, version, SECRET)
        question = b"SELECT string_agg(word, ' ' ORDER BY word) FROM unnest(ARRAY['Zebra', 'apple']) AS word\n"
        (founder.home.data / "standby.signal").unlink(missing_ok=True)

        printed = founder.programs.run("postgres", "--single", "-D", founder.home.data, "app", given=question)

    assert '"apple Zebra"' in printed


def refusal_of(member, **settings):
    member.instance.setup = replace(member.instance.setup, cluster_settings=settings)
    follow_settings(member.instance)
    assert member.instance.settings.tuned.cluster == settings
    return member.instance.settings.tuned.refusal


@pytest.mark.parametrize("name", ["session_preload_libraries", "local_preload_libraries"])
def test_a_setting_is_refused_if_it_fails_only_the_logins_of_applications(member, name):
    assert "absent" in refusal_of(member, **{name: "absent"})
    assert not refusal_of(member, session_preload_libraries="auto_explain")
    assert "auto_explain" in refusal_of(member, session_preload_libraries="auto_explain", dynamic_library_path="/none")


def test_a_library_that_has_vanished_stops_neither_a_change_of_settings_nor_single_user_mode(member):
    member.instance.stop(WAIT_S)
    member.promote(session_preload_libraries="absent")

    assert not refusal_of(member, session_preload_libraries="absent", work_mem="5MB")
    member.instance.run_single_user(b"CREATE ROLE repaired\n")

    member.promote()
    assert member.rows("SELECT to_regrole('repaired')") == [["repaired"]]


def test_the_epoch_can_end_while_the_postmaster_of_a_stopped_primary_frees_its_buffers(member, monkeypatch):
    before = parse_lsn(member.rows("SELECT pg_current_wal_flush_lsn()")[0][0])

    with monkeypatch.context() as slow_exit:
        slow_exit.setattr(Instance, "is_running", True)
        member.instance.stop(5, waits_for_exit=False)

    assert not member.instance.was_started, "its end would count as a crash"
    assert member.home.control().checkpoint_lsn >= before
    assert member.position().lsn > before
    member.promote()
    assert member.instance.was_started


def test_a_watch_can_ask_for_more_than_a_jumbo_frame(member):
    with Session(dataclasses.replace(member.instance.login, is_replication=True), WAIT_S) as session:
        rows = session.rows(watch._LARGE_ANSWER)

    assert sum(len(value) for row in rows for value in row) > 2 * 9_000


def test_a_server_tells_which_epoch_its_supervisor_follows(member):
    assert member.rows(lease_renewal._EPOCH_OF_STANDBY) == [["0"]]

    member.instance.logins.source(
        replace(member.record, epoch=12, primary=2, nodes={2: Entry("", "127.0.0.2:1")}), "name"
    )

    assert member.rows(lease_renewal._EPOCH_OF_STANDBY) == [["12"]]


def instance_with_tls(tmp_path):
    make_certificates(tmp_path, ["postgresql"])
    files = {"certificate": "postgresql.pem", "key": "postgresql.key", "authority": "ca.pem"}
    plain = Member(tmp_path, None).instance
    setup = replace(plain.setup, **{key: str(tmp_path / name) for key, name in files.items()})
    server = Instance(setup, plain.home, SECRET, CLOCK)
    server.logins.install_certificates()
    return server


def test_the_port_gets_a_renewed_certificate_whichever_step_installs_it(tmp_path, monkeypatch):
    monkeypatch.setattr(router, "LeaseRenewal", lambda *_: None)
    monkeypatch.setattr(PortProcess, "_start", lambda _self: (None, None))
    monkeypatch.setattr(PortProcess, "_run", lambda _self: None)
    monkeypatch.setattr(PortProcess, "_send", lambda _self, message: sent.append(message))
    server, sent = instance_with_tls(tmp_path), []
    server.setup = replace(server.setup, listen="127.0.0.1:1")
    routes = router.Router(SimpleNamespace(public=str, send=None), server)
    routes.update_setup()
    assert sent == []

    make_certificates(tmp_path, ["postgresql"], renews=True)
    shutil.rmtree(server.home.path)
    Fence(server).apply(stops_server=True, is_only_member=False)
    server.logins.require_certificates()
    routes.update_setup()

    assert [Path(setup.certificate).read_text() for setup in sent] == [(tmp_path / "postgresql.pem").read_text()]


def test_a_start_during_a_renewal_keeps_the_former_certificate(tmp_path):
    server = instance_with_tls(tmp_path)
    former = (server.home.path / "server.pem").read_text()
    (tmp_path / "postgresql.pem").write_text("half copied")

    server.logins.require_certificates()

    assert (server.home.path / "server.pem").read_text() == former


def test_a_clone_into_a_deleted_folder_has_the_certificate_of_the_authority(tmp_path):
    server = instance_with_tls(tmp_path)
    shutil.rmtree(server.home.path)
    Fence(server).apply(stops_server=True, is_only_member=False)

    source = server.logins.source(Record(secret=SECRET, primary=2, nodes={2: Entry("", "127.0.0.2:1")}), "name")

    assert Path(re.search("sslrootcert='(.*?)'", source)[1]).read_text() == (tmp_path / "ca.pem").read_text()


def test_a_copy_keeps_its_vote_wherever_a_promotion_is_interrupted(member):
    assert member.position().timeline == 3
    for _ in range(2):  # with the control file of a crashed primary, and of a standby
        with pytest.raises(Stopped):
            member.promote(is_wanted=lambda: False)
        assert member.position().timeline == 3
        with pytest.raises(Stopped):
            member.promote(is_wanted=lambda: not member.instance.may_be_primary)
        assert member.position() is not None
        member.start()
        wait_until(lambda: member.instance.readiness() is Readiness.READY)
        member.instance.stop(WAIT_S)
        if member.position().timeline != 3:  # the promotion was faster than the fence
            break

    member.promote()
    member.instance.stop(WAIT_S)
    assert member.position().timeline == member.record.epoch
    note = json.loads((member.home.path / "copy.json").read_text())
    del note["is_standby"]
    (member.home.path / "copy.json").write_text(json.dumps(note))
    assert member.position().timeline == member.record.epoch


def test_a_copy_is_promoted_although_its_wal_ends_with_a_lock_that_stops_logins(member):
    """VACUUM FULL takes that lock. Every copy replays it, so no member could ever serve again."""
    with Session(member.instance.login, WAIT_S) as locker:
        locker.rows("BEGIN; LOCK pg_authid; SELECT pg_switch_wal()")
        member.instance.kill()
    position, deadline_s = member.position(), time.monotonic() + WAIT_S
    member.start()
    wait_until(lambda: member.instance.readiness() is Readiness.READY)
    primary = Primary(member.instance, replace(member.record, epoch=member.record.epoch + 1))

    primary.promote(position, (1,), is_wanted=lambda: time.monotonic() < deadline_s, beat=lambda: None)

    assert member.rows("SELECT pg_is_in_recovery()") == [["f"]]


def test_a_former_primary_that_was_only_started_by_hand_keeps_its_vote_and_its_commits(member):
    member.rows("CREATE TABLE public.acknowledged AS SELECT 1 AS n")
    before = member.position()

    member.run_single_user()

    after = member.position()
    assert (after.timeline, after.lsn > before.lsn) == (before.timeline, True)
    member.promote()
    assert member.rows("TABLE public.acknowledged") == [["1"]]


def test_a_new_primary_makes_the_slots_of_its_voters_first(member):
    """On a slow disk each takes seconds, and the member without a vote may be the lost one."""
    vote = Vote(member.position(is_only_member=True), Readiness.READY, 0)
    member.promote()
    member.record = replace(member.record, votes={1: vote, 3: vote})

    member.primary.keep_slots(member.record, [2, 3], is_space_tight=False)

    # The view has the order of creation, as long as no slot was dropped.
    assert member.rows("SELECT slot_name FROM pg_replication_slots") == [["quorate_node_3"], ["quorate_node_2"]]


def test_a_former_primary_that_was_reset_votes_only_as_the_only_member(member):
    """Its position is the highest, but it lacks the commits since its last checkpoint."""
    member.rows("CHECKPOINT")
    member.rows("SELECT pg_create_physical_replication_slot('quorate_node_2', true)")
    before = member.position()

    member.reset()
    assert member.position() is None
    member.run_single_user()
    assert member.position() is None

    assert member.position(is_only_member=True) > before
    member.promote()
    assert member.position() is not None  # although the record of the reset is also in the new timeline's file


def test_a_former_primary_that_was_promoted_by_hand_has_no_vote(member):
    """The cluster may have given that timeline to another member."""
    member.position()
    member.start()
    wait_until(lambda: member.instance.readiness() is Readiness.READY)

    member.instance.settings.change(synchronous_standby_names="")
    assert member.rows("SELECT pg_promote()") == [["t"]]

    assert member.position() is None


def test_a_clone_has_a_vote_before_its_first_start_unless_that_is_by_hand(member):
    source = member.instance.logins.source(
        replace(member.record, primary=1, nodes={1: Entry(port="", server=member.instance.setup.server)}), "clone"
    )
    member.home.make_new_data()
    member.programs.run("pg_basebackup", "-D", member.home.new_data, "-d", source, "--checkpoint=fast", "--no-sync")
    system_id = Fence(member.instance).apply(stops_server=True, is_only_member=False).system_id
    member.home.install(Note(secret=SECRET, is_standby=True))
    assert member.position() is not None
    member.home.save_note(Note(secret=SECRET, served_system_id=system_id, is_standby=True))  # as after a crash
    assert member.position() is not None
    member.home.save_note(Note(secret=SECRET, is_standby=True))

    member.run_single_user()

    assert member.position() is None


def copy_over(source, target):
    """Keep the owners, as `tar` and `rsync` do under root."""
    subprocess.run(["cp", "-Rp", f"{source}/.", target], check=True)


@pytest.mark.parametrize("name", ["data", "."], ids=["data", "folder"])
@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
def test_an_older_copy_that_is_put_back_votes_only_as_the_only_member(member, name, is_running):
    folder, saved = member.home.path / name, member.home.path.with_name("saved")
    member.rows("CHECKPOINT")
    if not is_running:
        member.instance.stop(WAIT_S)
    copy_over(folder, saved)
    if not is_running:
        member.promote()
    member.rows("CREATE TABLE public.acknowledged ()")
    member.look()
    member.instance.kill()  # no fence follows, as after a power cut

    shutil.rmtree(folder)
    saved.rename(folder)

    assert [member.position(), member.position()] == [None, None]
    assert member.position(is_only_member=True) is not None
    member.promote()
    member.look()
    assert member.position() is not None


def test_a_fence_notes_the_last_commit_and_a_copy_that_has_it_keeps_its_vote(member):
    older, whole = (member.home.path.with_name(name) for name in ("older", "whole"))
    member.rows("CHECKPOINT")
    member.look()
    copy_over(member.home.data, older)
    member.rows("CREATE TABLE public.acknowledged ()")
    last = member.position()
    copy_over(member.home.data, whole)

    for saved, position in ((older, None), (whole, last)):
        shutil.rmtree(member.home.data)
        saved.rename(member.home.data)
        assert member.position() == position


def test_older_files_beside_the_newest_wal_have_no_vote(member):
    """That happens if `pg_wal` is on another disk, or if an archive is unpacked over the present copy."""
    saved = member.home.path.with_name("saved")
    member.rows("CHECKPOINT")
    copy_over(member.home.data / "global", saved)
    member.rows("CHECKPOINT")
    member.look()
    assert member.position() is not None

    copy_over(saved, member.home.data / "global")

    assert member.position() is None


def test_a_mark_of_format_1_is_read_a_damaged_one_is_ignored_and_a_later_one_is_refused(member):
    path, system_id = member.home.path.with_name("postgresql-mark.json"), member.home.control().system_id
    stored = f'{{"format":1,"marks":{{"{system_id}":{{"position":{{"timeline":9,"lsn":1}},"checkpoint_lsn":0}}}}}}'
    path.write_text(stored)
    assert member.position() is None
    path.write_text(stored[:-5])
    assert member.position() is not None
    path.write_text(stored.replace('"format":1', '"format":2'))
    with pytest.raises(ForeignData, match="format 2"):
        member.position()


def delete_present_segment(member):
    lsn = parse_lsn(member.instance.sql.value("SELECT pg_current_wal_flush_lsn()"))
    (path := member.home.wal / segment_name(member.record.epoch, lsn)).unlink()
    return path


def test_wal_counts_as_deleted_only_if_it_is(member, caplog):
    member.promote(**NO_UNFLUSHED_WAL)
    member.look()  # in the first segment of its timeline
    for _ in range(3):
        member.rows("SELECT pg_switch_wal()")
        member.primary._notice_deleted_wal()  # exactly at the end of a segment
        member.rows("CHECKPOINT")  # which renames the former one
        member.look()
    assert "was deleted" not in caplog.text

    path = delete_present_segment(member)
    member.look()
    assert "was deleted" in caplog.text
    assert path.exists()


def test_a_deleted_segment_is_mended_from_both_of_its_files(member):
    """A recovery reads it as a standby would, and must not end at a hole."""
    member.promote(**NO_UNFLUSHED_WAL)
    member.rows("CREATE TABLE public.numbers (n int)")
    member.look()
    insert = "INSERT INTO public.numbers SELECT generate_series(1, 500)"
    with Session(member.instance.login, WAIT_S) as earlier:
        earlier.rows(insert)
        delete_present_segment(member)
        for _ in range(3):
            member.rows(insert)  # a new session writes to a new file
            earlier.rows(insert)

    member.primary._notice_deleted_wal()

    member.promote()
    assert member.rows("SELECT count(*) FROM public.numbers") == [["3500"]]


@pytest.mark.parametrize("was_seen", [True, False], ids=["on its first page", "before the first look"])
def test_wal_counts_as_deleted_also_if_a_new_session_has_created_the_file_again(member, caplog, was_seen):
    member.promote(**NO_UNFLUSHED_WAL)
    member.rows("SELECT pg_switch_wal()")
    if was_seen:
        member.look()
    else:
        member.rows("CREATE TABLE public.beyond_the_first_page AS SELECT generate_series(1, 1000)")
    path = delete_present_segment(member)

    member.rows("SELECT pg_logical_emit_message(true, 'a commit', '')")

    assert path.exists()
    member.look()
    assert "was deleted" in caplog.text


def test_both_superusers_get_back_what_they_lose(member):
    changes = [
        (OPERATOR_ROLE, "ALTER ROLE quorate NOSUPERUSER"),
        (OPERATOR_ROLE, "DROP ROLE quorate; ALTER ROLE postgres PASSWORD 'rotated'"),
        (OPERATOR_ROLE, "ALTER ROLE quorate RENAME TO former"),
    ]
    if member.home.version() < 16:  # later versions refuse it
        changes.append((OWN_ROLE, "ALTER ROLE postgres NOSUPERUSER; ALTER ROLE quorate NOLOGIN"))
    for author, change in changes:
        member.look()
        member.rows(change, author)
        member.look()
        for role in (OWN_ROLE, OPERATOR_ROLE):
            assert member.rows("SHOW is_superuser", role) == [["on"]], change


@pytest.mark.parametrize(
    "change",
    ["ALTER ROLE quorate PASSWORD 'rotated'", "ALTER ROLE quorate NOSUPERUSER", "DROP ROLE quorate"],
    ids=["password", "rights", "role"],
)
def test_a_change_of_the_superusers_is_undone_also_after_a_crash(member, change):
    member.rows("CREATE TABLE public.acknowledged AS SELECT 1 AS n", OPERATOR_ROLE)
    member.rows(f"{change}; ALTER ROLE postgres PASSWORD 'rotated'", OPERATOR_ROLE)

    with pytest.raises(Refused, match="a change of the role quorate"):
        member.promote()

    assert member.position().timeline == member.record.epoch
    member.promote()
    member.look()
    for role in (OWN_ROLE, OPERATOR_ROLE):
        assert member.rows("TABLE public.acknowledged", role) == [["1"]]


def test_a_timeout_for_transactions_spares_the_own_sessions(member):
    setting = "transaction_timeout" if member.home.version() >= 17 else "statement_timeout"
    member.rows(f"ALTER DATABASE postgres SET {setting} = '1h'")
    assert member.rows(f"SHOW {setting}") == [["0"]]


def test_a_logical_slot_survives_a_restart_unless_the_server_would_refuse_it(member):
    slots = "SELECT slot_name FROM pg_replication_slots ORDER BY 1"
    member.promote(wal_level="logical")
    member.rows("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    member.rows("SELECT pg_create_physical_replication_slot('tool')")
    member.promote(wal_level="logical")
    assert member.rows(slots) == [["feed"], ["tool"]]

    member.promote()

    assert member.rows(slots) == [["tool"]]


def test_a_subscription_confirms_no_row_to_its_publisher_before_a_standby_has_it(member):
    """The publisher is another database of the same server, and its commits wait for no standby."""
    member.promote(wal_level="logical")
    member.rows("CREATE DATABASE publisher")
    login = member.instance.login
    source = f"host={login.address.host} port={login.address.port} user={login.user} password={login.password}"
    with Session(dataclasses.replace(login, database="publisher"), WAIT_S) as publisher:
        publisher.rows("CREATE TABLE public.orders AS SELECT 1 AS n; CREATE PUBLICATION orders FOR ALL TABLES")
        publisher.rows("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
        member.rows("CREATE TABLE public.orders (n int)")
        options = "create_slot = false, slot_name = feed, copy_data = false"
        member.rows(f"""CREATE SUBSCRIPTION "A feed" CONNECTION '{source} dbname=publisher' PUBLICATION orders
            WITH ({options})""")
        publisher.rows("INSERT INTO public.orders VALUES (2)")
        wait_until(lambda: member.rows("TABLE public.orders") == [["2"]])

        member.look()

        member.primary.require((1, 2))  # which never streams
        inserted = publisher.value(
            "SET synchronous_commit = local; INSERT INTO public.orders VALUES (3) RETURNING pg_current_wal_insert_lsn()"
        )
    is_confirmed = f"SELECT confirmed_flush_lsn > '{inserted}' FROM pg_replication_slots WHERE slot_name = 'feed'"
    waiting = "SELECT FROM pg_stat_activity WHERE backend_type ^@ 'logical replication' AND wait_event = 'SyncRep'"
    wait_until(lambda: member.rows(waiting) or member.rows(is_confirmed) == [["t"]])
    assert member.rows(is_confirmed) == [["f"]]

    member.primary.require((1,))
    wait_until(lambda: member.rows(is_confirmed) == [["t"]])
    assert member.rows("TABLE public.orders") == [["2"], ["3"]]


def test_a_primary_without_transaction_ids_shows_progress_so_no_failover_interrupts_its_vacuum(member):
    member.promote(wal_level="logical")
    member.rows("SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")  # so that no vacuum helps
    member.instance.stop(WAIT_S)
    next_id = 2**31 - 2**20
    member.reset(f"--next-transaction-id={next_id}")
    member.home.write(member.home.data / f"pg_xact/{next_id >> 20:04X}", bytes(8_192))
    settings = f"config_file={member.home.path}/postgresql.conf"
    member.programs.run(
        "postgres", "--single", "-D", member.home.data, "-c", settings, "postgres"
    )  # no standby starts after a reset
    member.promote(wal_level="logical")

    assert member.primary.confirm((1,))
    before = member.rows("SELECT pg_current_wal_insert_lsn()")[0][0]
    with pytest.raises(SqlFailed, match="wraparound"):
        member.look()
    last = f"SELECT pg_current_wal_flush_lsn() > '{before}'"
    wait_until(lambda: member.rows(last) == [["t"]], "the flush of a beat")


SLOW_INDEX = """CREATE FUNCTION public.slow(n int) RETURNS int IMMUTABLE LANGUAGE sql
  AS 'SELECT n FROM pg_sleep(CASE WHEN current_query() ~ ''ANALY[Z]E'' THEN 600 ELSE 0 END)';
CREATE TABLE public.slow AS SELECT 1 AS n; CREATE INDEX ON public.slow (public.slow(n))"""


def test_a_new_primary_counts_the_dead_rows_again_and_lets_a_migration_pass(member, monkeypatch):
    monkeypatch.setattr(limits, "ANALYSIS_DELAY_S", 0.0)
    monkeypatch.setattr(analysis, "_REST_FACTOR", 0)
    for name, options in (("carts", ""), ("manual", "WITH (autovacuum_enabled = off)")):
        member.rows(f"CREATE TABLE public.{name} {options} AS SELECT generate_series(1, 1000) AS n")
        member.rows(f"DELETE FROM public.{name} WHERE n <= 150")
    member.rows(SLOW_INDEX)
    member.promote(autovacuum_naptime="1h")
    member.record = replace(member.record, is_serving=True)
    member.look()
    wait_until(lambda: member.rows("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))

    (migration := threading.Thread(target=member.rows, args=["DROP TABLE public.slow"])).start()
    wait_until(lambda: member.look() or not (migration.is_alive() or member.primary._analysis.thread.is_alive()))

    counts = "SELECT relname, n_dead_tup FROM pg_stat_user_tables ORDER BY 1"
    assert wait_until(lambda: member.rows(counts) == [["carts", "150"], ["manual", "0"]])


def test_the_count_of_dead_rows_lets_a_database_be_dropped(member, monkeypatch):
    monkeypatch.setattr(limits, "ANALYSIS_DELAY_S", 0.0)
    member.rows("CREATE DATABASE old")
    with Session(dataclasses.replace(member.instance.login, database="old"), WAIT_S) as session:
        session.rows(SLOW_INDEX)
    member.promote(autovacuum_naptime="1h")
    member.record = replace(member.record, is_serving=True)
    member.look()
    wait_until(lambda: member.rows("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))

    (drop := threading.Thread(target=member.rows, args=["DROP DATABASE old"])).start()
    wait_until(lambda: member.look() or not drop.is_alive())

    assert member.rows("SELECT FROM pg_database WHERE datname = 'old'") == []


def test_the_count_of_dead_rows_does_not_flood_the_standbys_with_the_pages_whose_hints_it_sets(member, monkeypatch):
    """A slow machine only lowers the rate. At the pace of autovacuum, it is over 30 MB/s."""
    monkeypatch.setattr(limits, "ANALYSIS_DELAY_S", 0.0)
    without_autovacuum = "WITH (autovacuum_analyze_threshold = 100000, autovacuum_vacuum_insert_threshold = -1)"
    member.rows(
        f"CREATE TABLE public.lines {without_autovacuum} AS SELECT repeat('x', 1000) FROM generate_series(1, 7000)"
    )
    member.promote(autovacuum_naptime="1h")
    monkeypatch.setattr(analysis, "_REST_FACTOR", 0)
    member.rows("CHECKPOINT")
    [[start_lsn]], began_s = member.rows("SELECT pg_current_wal_insert_lsn()"), time.monotonic()

    analysis.Analysis(member.instance.login).thread.join(WAIT_S)

    [[written_bytes]] = member.rows(f"SELECT pg_current_wal_insert_lsn() - '{start_lsn}'")
    assert 7_000_000 < int(written_bytes) < 2_500_000 * (time.monotonic() - began_s)


def test_a_copy_without_the_status_of_its_transactions_has_no_vote(member):
    assert member.position() is not None

    shutil.rmtree(member.home.data / "pg_xact")

    assert member.position() is None


def test_a_session_that_ignores_a_stop_delays_it_only_for_its_own_limit(member):
    with Session(
        Login(member.instance.login.address, OPERATOR_ROLE, password_of(OPERATOR_ROLE, SECRET)), WAIT_S
    ) as sql:
        send([psutil.Process(int(sql.value("SELECT pg_backend_pid()")))], signal.SIGSTOP)
        began_s = time.monotonic()

        member.instance.stop(3 * WAIT_S, sessions_s_max=0.1)

    assert time.monotonic() - began_s < WAIT_S
    assert not member.instance.processes.of_kind("")


@pytest.mark.parametrize("makes_progress", [True, False])
def test_a_stop_is_clean_for_as_long_as_its_checkpoint_makes_progress(member, makes_progress):
    member.instance.setup = replace(member.instance.setup, settings=SETTINGS | {"shared_buffers": "256MB"})
    member.promote()
    member.rows("CHECKPOINT")
    member.rows(
        "CREATE TABLE public.pages WITH (fillfactor = 10) AS SELECT repeat('x', 500), generate_series(1, 25000)"
    )
    [checkpointer] = map(psutil.Process, member.instance.processes.of_kind("checkpointer"))
    send([checkpointer], signal.SIGSTOP)

    (stop := threading.Thread(target=member.instance.stop, args=[1.5])).start()
    if makes_progress:
        with contextlib.suppress(psutil.NoSuchProcess):
            for _ in range(5):
                used_s = sum(checkpointer.cpu_times()[:2])
                send([checkpointer], signal.SIGCONT)
                while sum(checkpointer.cpu_times()[:2]) == used_s:
                    time.sleep(0.001)
                send([checkpointer], signal.SIGSTOP)
                time.sleep(0.5)
        send([checkpointer], signal.SIGCONT)
    stop.join()

    state = re.search(r"cluster state: +(.*)", member.programs.run("pg_controldata", "-D", member.home.data))[1]
    assert (state == "shut down") is makes_progress


def test_an_updated_package_is_reported_and_asks_for_a_restart_once_a_library_does_not_fit(member):
    folder = member.home.path.with_name("programs")
    folder.mkdir()
    for name in ("postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"):
        (folder / name).write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {member.home.version()}.99'\n")
        (folder / name).chmod(0o755)
    [[libraries]] = member.rows("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
    library = Path(shutil.copy(f"{libraries}/plpgsql.so", folder))
    member.rows(
        f"CREATE FUNCTION public.own() RETURNS language_handler LANGUAGE c AS '{library}', 'plpgsql_call_handler'"
    )

    def findings(programs):
        found = Inventory(member.instance.login, str(programs)).take(Needs(0))
        return found.installed_release, found.lacks, found.needs_restart

    assert findings(member.programs.directory) == ("", (), False)
    assert findings(folder) == (f"{member.home.version()}.99", (), False)
    library.unlink()
    library.write_text("for another server")
    assert findings(folder)[1:] == ((f"{NEEDS_RESTART} {library}",), True)


def test_no_event_trigger_hides_a_database_from_the_inventory(member):
    """One for logins fails on each standby if it writes, and here because it expects the usual search path."""
    event = "login" if member.home.version() >= 17 else "ddl_command_start"
    shop = dataclasses.replace(member.instance.login, database="shop")
    member.rows("CREATE DATABASE shop")
    with Session(shop, WAIT_S) as session:
        session.rows(f"""SET search_path = public; CREATE TABLE audit (who name);
CREATE COLLATION german (provider = icu, locale = 'de', version = '1.0');
CREATE TABLE words (word text COLLATE german UNIQUE);
CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (session_user); END';
CREATE EVENT TRIGGER note ON {event} EXECUTE FUNCTION note()""")

    assert [*Inventory(member.instance.login, str(member.programs.directory)).take(Needs(0)).closed] == ["shop"]
    with Session(shop, WAIT_S) as session:
        session.rows("ALTER COLLATION public.german REFRESH VERSION")
        assert session.rows("TABLE public.audit") == []


def test_a_database_that_cannot_be_examined_is_named_and_its_own_collation_is_still_checked(member):
    """The lock stands for any cause, such as a catalog that takes too long to read after a reboot."""
    member.rows(f"CREATE DATABASE shop {icu_order()} STRATEGY FILE_COPY")
    inventory = Inventory(member.instance.login, str(member.programs.directory))
    with Session(dataclasses.replace(member.instance.login, database="shop"), WAIT_S) as session:
        session.rows("BEGIN; LOCK pg_depend")
        current = inventory.take(Needs(0))
        member.rows("UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'shop'")
        outdated = inventory.take(Needs(0))

    assert ([*current.closed], [*outdated.closed]) == ([], ["shop"])
    [note] = current.bypasses
    assert re.search("cannot be checked.*shop.*lock timeout", note)


def test_a_database_that_accepts_no_connection_is_closed_for_its_collation_before_it_accepts_one(member):
    """Otherwise it would take writes from its ALLOW_CONNECTIONS true until the next pass."""
    for name in ("attic", "cellar"):
        member.rows(f"CREATE DATABASE {name} {icu_order()} STRATEGY FILE_COPY ALLOW_CONNECTIONS false")
    member.rows("UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'attic'")

    found = Inventory(member.instance.login, str(member.programs.directory)).take(Needs(0))

    assert ([*found.closed], found.lacks) == (["attic"], ())


def test_the_database_of_the_own_sessions_is_opened_again_also_after_a_crash(member):
    def close_database():
        with Session(dataclasses.replace(member.instance.login, database="template1"), WAIT_S) as session:
            session.rows("ALTER DATABASE postgres ALLOW_CONNECTIONS false")

    member.look()
    close_database()
    member.look()
    assert member.rows("SELECT 1") == [["1"]]
    assert "the database postgres" in member.primary.own_roles.notes[0]

    close_database()
    with pytest.raises(Refused, match="is undone"):
        member.promote()
    member.promote()
    assert member.rows("SELECT 1") == [["1"]]
