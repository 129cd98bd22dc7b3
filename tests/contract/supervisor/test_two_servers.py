"""When a standby gives up its copy or its server, tried on two servers without a node or a port."""

import contextlib
import tempfile
import threading
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Stopped
from quorate.postgresql.health import limits
from quorate.postgresql.health.replay import Condition, Replay
from quorate.postgresql.record import Entry
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.supervisor import repair, standby
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.standby import Standby
from quorate.postgresql.supervisor.wal_files import read_history
from tests.contract.supervisor.rig import WAIT_S, wait_until
from tests.contract.supervisor.test_one_server import CLOCK, SECRET, Member, first_copy, member  # noqa: F401
from tests.contract.supervisor.test_slots_of_one_server import write_segments

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHORT_S = 1.0


def record_of(primary):
    setup = primary.instance.setup
    nodes, system_id = {setup.node: Entry("", setup.server)}, primary.home.control().system_id
    return replace(primary.record, primary=setup.node, nodes=nodes, system_id=system_id, version=primary.home.version())


def history_of(primary):
    return read_history(primary.home.wal, primary.record.epoch)


def keep_slots(primary, *nodes):
    primary.look(nodes)


def repairer(copy, primary):
    deadline_s = time.monotonic() + WAIT_S
    return repair.Repairer(copy.instance, copy.programs, record_of(primary), lambda: time.monotonic() < deadline_s)


@pytest.fixture
def second(member):
    """Node 2, which follows `member`."""
    with tempfile.TemporaryDirectory(prefix="quorate-two-") as name:
        Path(name).chmod(0o755)
        second = Member(Path(name), member.programs)
        second.instance = Instance(replace(second.instance.setup, node=2), second.home, SECRET, CLOCK)
        second.record = member.record
        try:
            keep_slots(member, 2)
            repairer(second, member).clone(reserve_bytes=0, may_resume=False, on_installed=lambda: None)
            second.start()
            second.standby = Standby(second.instance, record_of(member), history_of(member))
            second.replay = Replay(CLOCK.now_s)
            wait_until(lambda: condition_of(second, member) is Condition.STREAMING)
            yield second
        finally:
            second.instance.kill()


def condition_of(follower, primary):
    keep_slots(primary, follower.instance.setup.node)
    follower.replay.note(CLOCK.now_s, follower.standby.look(), is_primary_up=True)
    return follower.replay.condition


@pytest.fixture
def rewind(member, second, monkeypatch):
    """Fail over to node 2. The result rewinds node 1, and calls its argument when `pg_rewind` has ended."""
    monkeypatch.setattr(limits, "REPAIR_STALL_S", SHORT_S)
    second.instance.stop(WAIT_S)
    member.rows("CREATE TABLE public.only_here AS SELECT 1")
    end = member.position()
    second.record = replace(second.record, members=(2,))
    second.promote(members=(2,))
    member.start()

    def run(meanwhile):
        def run_while(*arguments, run_program=repair.run_while):
            run_program(*arguments)
            write_segments(second, 1)
            meanwhile()

        monkeypatch.setattr(repair, "run_while", run_while)
        return repairer(member, second).maybe_rewind(history_of(second), end)

    return run


def test_a_rewind_outlasts_a_time_in_which_it_cannot_stream(member, second, rewind):
    slot = threading.Timer(6 * SHORT_S, keep_slots, [second, 1])

    assert rewind(slot.start)

    assert member.rows("SELECT to_regclass('public.only_here')") == [[""]]
    assert member.position().timeline == second.record.epoch


def test_a_rewind_outlasts_a_refused_login(second, rewind):
    def take_all_connections():
        sessions = contextlib.ExitStack()
        with contextlib.suppress(SqlFailed):
            while True:
                sessions.enter_context(Session(second.instance.login, WAIT_S)).rows("SELECT")
        threading.Timer(SHORT_S, sessions.close).start()

    keep_slots(second, 1)

    assert rewind(take_all_connections)


def test_a_rewind_ends_soon_if_the_primary_has_removed_its_wal(second, rewind, monkeypatch):
    def remove_wal():
        keep_slots(second)
        write_segments(second, 2)
        second.rows("CHECKPOINT")
        keep_slots(second, 1)

    monkeypatch.setattr(limits, "LONG_IDLE_S", 10 * WAIT_S)

    assert not rewind(remove_wal)


def test_a_copy_stays_whole_if_its_server_ends_before_the_rewind(member, rewind):
    member.start(shared_preload_libraries="missing_on_this_machine")
    with pytest.raises(Stopped):
        rewind(lambda: None)

    assert member.position() is not None


def test_a_standby_counts_as_broken_only_if_its_statements_keep_failing(member, second, monkeypatch):
    def conditions_while_failing():
        with monkeypatch.context() as failing:
            failing.setattr(standby, "_STATE", "SELECT 1 / 0")
            while True:
                yield condition_of(second, member)

    with contextlib.closing(conditions_while_failing()) as conditions:
        assert next(conditions) is Condition.WAITING
    wait_until(lambda: condition_of(second, member) is Condition.STREAMING)
    with contextlib.closing(conditions_while_failing()) as conditions:
        wait_until(lambda: next(conditions) is Condition.BROKEN)
        assert second.standby.look().error == "division by zero"


def test_the_wal_of_an_absent_standby_is_removed_as_soon_as_the_disk_is_tight(member):
    wal_bytes = "SELECT sum(size) FROM pg_ls_waldir()"
    member.promote(max_wal_size="32MB", min_wal_size="32MB", checkpoint_timeout="1h")
    wait_until(lambda: keep_slots(member, 2) or not member.primary._needs_checkpoint)
    write_segments(member, 8)
    member.rows("CHECKPOINT; CHECKPOINT")
    assert int(member.rows(wal_bytes)[0][0]) >= 128 << 20

    def has_room():
        member.look([2], is_space_tight=True)
        return int(member.rows(wal_bytes)[0][0]) <= 64 << 20

    wait_until(has_room)
