"""Which replication slots are lost, which would survive a failover, and what a switchover says about them."""

import pytest
from msgspec.structs import replace

from quorate.base.common.backend import PostgresqlInfo, SlotInfo
from quorate.client.standby_check import require_lasting_slots, successor_with_slots
from quorate.kernel.errors import Refused
from quorate.postgresql.slot_ledger import Ledger, LedgerEntry
from quorate.postgresql.supervisor.slot_rules import (
    Nudges,
    Slot,
    is_forgotten,
    losses_at_promotion,
    next_ledger,
    risk_of,
)

FEED = Slot("feed", "shop", has_failover=True)
KNOWN = next_ledger(Ledger(), [FEED], {}, epoch=4)
LASTING, TEMPORARY = {"feed": True}, {"feed": False}


def promoted(ledger, slots, *, former_epoch):
    return next_ledger(ledger, slots, losses_at_promotion(ledger, slots, former_epoch=former_epoch), former_epoch + 1)


def test_an_inherited_slot_is_not_lost():
    assert promoted(KNOWN, [FEED], former_epoch=4) == Ledger(5, KNOWN.slots)


def test_a_loss_outlasts_a_new_slot_of_the_same_name_its_drop_and_further_promotions():
    ledger = promoted(KNOWN, [], former_epoch=4)
    loss = ledger.slots["feed"].loss
    assert "did not have it" in loss

    ledger = promoted(next_ledger(ledger, [FEED], {}, 5), [FEED], former_epoch=5)
    assert ledger.slots == {"feed": LedgerEntry("shop", has_failover=True, loss=loss)}
    assert next_ledger(ledger, [], {}, 6).slots == {"feed": LedgerEntry("shop", loss=loss)}


def test_a_copy_is_not_trusted_after_a_primary_that_has_not_kept_the_ledger():
    assert "earlier release" in promoted(KNOWN, [FEED], former_epoch=5).slots["feed"].loss


def test_the_ledger_keeps_its_epoch_after_the_last_drop_so_that_the_standbys_drop_their_copies():
    assert next_ledger(KNOWN, [], {}, 5) == Ledger(5)
    assert next_ledger(Ledger(), [], {}, 5) == Ledger()


def test_the_slot_of_a_move_gets_copies_but_its_loss_is_left_to_the_move():
    slot = FEED._replace(name="quorate_back_1a2b")
    ledger = next_ledger(Ledger(), [slot], {}, 4)
    assert ledger.slots[slot.name].has_failover
    assert promoted(ledger, [], former_epoch=4) == Ledger(5)
    assert next_ledger(ledger, [slot._replace(wal_status="lost")], {}, 4) == Ledger(4)


def test_the_ledger_keeps_only_the_newest_losses():
    ledger = Ledger()
    for epoch in range(1, 101):
        ledger = promoted(next_ledger(ledger, [Slot(f"slot_{epoch}", "shop")], {}, epoch), [], former_epoch=epoch)
    assert [*ledger.slots] == [f"slot_{epoch}" for epoch in range(37, 101)]


@pytest.mark.parametrize(
    ("slot", "version", "standbys", "words"),
    [
        (Slot("wal", ""), 18, {2: {}}, "physical"),
        (FEED, 16, {2: {}}, "from PostgreSQL 17 on"),
        (Slot("feed", "shop"), 17, {2: LASTING}, "failover is not set"),
        (FEED, 17, {}, "no standby"),
        (FEED, 17, {2: LASTING, 3: None}, "node 3 does not replicate"),
        (FEED, 17, {2: {}, 3: TEMPORARY}, "node 2 has no copy, and the copy on node 3 is not usable"),
    ],
)
def test_a_risk_names_its_cause(slot, version, standbys, words):
    assert words in risk_of(slot, version, standbys)


def test_a_slot_with_a_lasting_copy_on_each_standby_has_no_risk():
    assert risk_of(FEED, 17, {2: LASTING, 3: LASTING}) == ""


def test_a_slot_is_forgotten_after_an_hour_unless_it_keeps_no_wal():
    holding = FEED._replace(held_bytes=1, spare_bytes=1 << 30)
    assert [is_forgotten(holding, idle_s=idle_s) for idle_s in (3_600, 3_601)] == [False, True]
    assert not is_forgotten(FEED, idle_s=3_601)


def test_a_standby_is_nudged_for_a_minute_and_again_when_the_consumer_connects():
    nudges, standbys = Nudges(), {2: LASTING, 3: TEMPORARY, 4: LASTING | {"dropped": True}}
    assert [nudges.due([FEED], standbys, now_s) for now_s in (0, 59, 60)] == [{3, 4}, {3, 4}, set()]
    assert nudges.due([FEED._replace(is_active=True)], standbys, 61) == {3}


def test_a_switchover_goes_to_a_standby_with_all_slots_or_is_refused():
    slots = [SlotInfo(name="half", has_failover=True, copies=(3,), risk="why"), SlotInfo(name="safe", copies=(2, 3))]
    info = PostgresqlInfo(primary=1, members=(1, 2, 3), slots=slots)
    assert [successor_with_slots(info, wanted) for wanted in (0, 1, 3)] == [3, 1, 3]
    require_lasting_slots(info)
    with pytest.raises(Refused, match=r"slots half \(why\)\. .*--allow-slot-loss"):
        successor_with_slots(info, 2)
    slots.append(SlotInfo(name="physical", risk="no copies"))
    for check in (successor_with_slots, require_lasting_slots):
        with pytest.raises(Refused, match="physical"):
            check(info)
        check(replace(info, members=(1,)))
