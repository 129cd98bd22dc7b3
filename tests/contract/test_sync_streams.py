"""Event streams through `quorate.sync`, whose handlers run in threads."""

import pytest

import quorate.sync

pytestmark = [pytest.mark.real]


def test_a_plain_consumer_commits_an_event_that_a_transaction_appended():
    with quorate.sync.open(":memory:") as db:
        orders = db.stream("orders")

        @orders.consumer("billing")
        def bill(event: quorate.sync.SyncEvent[int]):
            event.tx.put("owed", event.payload)

        with db.transaction() as tx:
            orders.append_in(tx, 40)

        assert next(db.follow("owed")).value == b"40"
        assert [event.position for event in orders.read()] == [1]
        bill.stop()
