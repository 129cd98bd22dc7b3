"""The ledger of slots, the limits of their WAL, and the start of subscriptions, on one server without a node."""

import dataclasses

import pytest
from msgspec.structs import replace

from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.slot_ledger import Ledger, forget_lost_slot, maybe_replace_ledger, read_ledger
from quorate.postgresql.supervisor.slot_rules import DROPPED_FOR_SPACE
from tests.contract.supervisor.rig import WAIT_S, wait_until
from tests.contract.supervisor.test_one_server import first_copy, member  # noqa: F401

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

CREATE = "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')"
WAL_BYTES = "SELECT sum(size) FROM pg_ls_waldir()"


def slots_after_look(member, **options):
    member.look(**options)
    return {slot.name: slot for slot in member.primary.slots.reports}


def forget(member, name):
    with Session(member.instance.login, WAIT_S) as session:
        return forget_lost_slot(session, name)


def write_segments(member, count):
    for _ in range(count):
        member.rows("SELECT pg_logical_emit_message(true, 'test', ''); SELECT pg_switch_wal()")


def test_a_dropped_slot_leaves_the_ledger_and_one_that_a_restart_has_removed_stays_until_it_is_forgotten(member):
    member.promote(wal_level="logical")
    assert slots_after_look(member) == {}
    assert read_ledger(member.instance.sql) == Ledger(), "a cluster without slots gets no comment"
    member.rows(CREATE)
    member.rows("SELECT pg_create_physical_replication_slot('tool'), pg_create_physical_replication_slot('quorate_x')")
    assert [*slots_after_look(member)] == ["feed", "tool"]
    member.rows("SELECT pg_drop_replication_slot('tool')")
    assert [*slots_after_look(member)] == ["feed"]
    member.promote(wal_level="logical")
    assert not slots_after_look(member)["feed"].loss
    assert not forget(member, "feed")

    member.promote()
    assert "did not have it" in slots_after_look(member)["feed"].loss
    member.promote(wal_level="logical")
    with pytest.raises(SqlFailed, match="already exists"):
        member.rows(CREATE)
    held = slots_after_look(member)["feed"]
    assert (held.exists, bool(held.loss)) == (False, True)

    assert forget(member, "feed")
    assert slots_after_look(member) == {}
    member.rows(CREATE)
    assert slots_after_look(member)["feed"].loss == ""
    assert member.rows("SELECT FROM pg_replication_slots WHERE slot_name = 'feed'") == [[]]


def test_a_loss_is_noted_although_the_slot_is_made_again_before_the_ledger_can_be_written(member):
    member.promote(wal_level="logical")
    member.rows(CREATE)
    member.look()
    member.promote(wal_level="logical")
    member.rows("SELECT pg_drop_replication_slot('feed')")
    with Session(member.instance.login, WAIT_S) as other:
        other.rows("BEGIN; COMMENT ON ROLE quorate IS 'never committed'")
        assert slots_after_look(member)["feed"].loss
        other.rows("ROLLBACK")
    member.rows(CREATE)
    member.look()

    assert read_ledger(member.instance.sql).slots["feed"].loss
    assert not maybe_replace_ledger(member.instance.sql, Ledger(), Ledger(1), waits_for_standbys=False)
    assert forget(member, "feed")
    assert slots_after_look(member)["feed"].exists


def test_a_forgotten_slot_is_named_at_half_of_its_limit_and_lost_beyond_it(member):
    member.promote(wal_level="logical", max_slot_wal_keep_size="80MB")
    member.rows(CREATE)
    assert not slots_after_look(member)["feed"].is_forgotten
    write_segments(member, 4)
    assert slots_after_look(member)["feed"].is_forgotten

    write_segments(member, 3)
    member.rows("CHECKPOINT")

    assert "max_slot_wal_keep_size" in slots_after_look(member)["feed"].loss
    assert forget(member, "feed")
    assert slots_after_look(member) == {}


def test_on_a_tight_disk_a_slot_gives_up_its_wal_if_that_is_more_than_the_server_keeps_anyway(member):
    member.promote(wal_level="logical", max_slot_wal_keep_size="10GB", max_wal_size="32MB", min_wal_size="32MB")
    member.rows(CREATE)
    assert slots_after_look(member, is_space_tight=True)["feed"].exists
    write_segments(member, 8)
    assert slots_after_look(member)["feed"].held_bytes > 7 << 24

    slot = slots_after_look(member, is_space_tight=True)["feed"]

    assert (slot.exists, slot.loss) == (False, DROPPED_FOR_SPACE)
    assert wait_until(lambda: int(member.rows(WAL_BYTES)[0][0]) <= 4 << 24)


def test_a_drop_whose_answer_is_lost_still_counts_as_a_loss(member, monkeypatch):
    def rows_without_answer(statements):
        rows = Session.rows(member.instance.sql, statements)
        if "pg_drop_replication_slot('feed')" in statements:
            raise SqlFailed("timed out")
        return rows

    member.promote(wal_level="logical", max_slot_wal_keep_size="10GB", max_wal_size="32MB", min_wal_size="32MB")
    member.rows(CREATE)
    write_segments(member, 4)
    monkeypatch.setattr(member.instance.sql, "rows", rows_without_answer)
    member.look(is_space_tight=True)

    assert slots_after_look(member)["feed"].loss == DROPPED_FOR_SPACE


def test_a_slot_that_sql_has_made_gets_the_option_failover(member):
    if member.home.version() < 17:
        pytest.skip("slots have the option failover from PostgreSQL 17 on")
    member.promote(wal_level="logical")
    member.rows(CREATE)
    assert slots_after_look(member)["feed"].risk == "the option failover is not set"

    assert wait_until(lambda: slots_after_look(member)["feed"].risk == "there is no standby")
    member.primary.close()


@pytest.mark.parametrize(("settings", "timeout"), [({}, "1min"), ({"wal_receiver_timeout": "7s"}, "7s")])
def test_the_workers_of_a_serving_primary_have_the_usual_times_unless_one_is_given(member, settings, timeout):
    member.record = replace(member.record, is_serving=True)
    member.promote(**settings)
    member.look()
    wait_until(lambda: member.rows("SHOW wal_retrieve_retry_interval") == [["5s"]])
    assert member.rows("SHOW wal_receiver_timeout") == [[timeout]]


def test_a_subscription_of_a_new_primary_confirms_nothing_before_a_majority_has_its_wal(member):
    """Its worker would begin behind a commit that only this copy has. The publisher is a database of the same server."""
    member.promote(wal_level="logical")
    member.rows("CREATE DATABASE publisher")
    login = member.instance.login
    source = f"host={login.address.host} port={login.address.port} user={login.user} password={login.password}"
    with Session(dataclasses.replace(login, database="publisher"), WAIT_S) as publisher:
        publisher.rows("CREATE TABLE public.orders (n int); CREATE PUBLICATION orders FOR ALL TABLES")
        publisher.rows(CREATE)
        member.rows("CREATE TABLE public.orders (n int)")
        member.rows(f"""CREATE SUBSCRIPTION feed CONNECTION '{source} dbname=publisher' PUBLICATION orders
            WITH (create_slot = false, copy_data = false, synchronous_commit = on)""")
        member.primary.require((1, 2))  # which never streams
        inserted = publisher.value(
            "SET synchronous_commit = local; INSERT INTO public.orders VALUES (1) RETURNING pg_current_wal_insert_lsn()"
        )
    wait_until(lambda: member.rows("SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))

    def is_confirmed():
        return member.rows(f"SELECT FROM pg_replication_slots WHERE confirmed_flush_lsn > '{inserted}'") == [[]]

    member.promote(members=(1, 2), wal_level="logical")
    member.look()
    log = member.home.path / "postgresql.log"
    wait_until(lambda: is_confirmed() or log.read_text().count("subscriptions-wait-for-a-majority") > 5)
    assert not is_confirmed()

    member.record = replace(member.record, is_serving=True)
    member.look()

    wait_until(is_confirmed)
    assert member.rows("TABLE public.orders") == [["1"]]
