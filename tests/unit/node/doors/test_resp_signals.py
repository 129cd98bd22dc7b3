"""The store wakes workers and clients that wait for a lock. Only their watches see that, because no key changes."""

import msgspec

from quorate.base.common.queue_messages import NewJob, Policy, Step, worker_tenure
from tests.unit.node.store.test_queues import QUEUE, put_args

WORKER = worker_tenure(QUEUE, b"ann")


def test_waking_a_client_causes_no_notification_and_no_invalidation(desk):
    watcher, observer, client = desk.connect(), desk.connect_admin(), desk.connect()

    def send(*args):
        client[0].data_received(b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(a), a) for a in args))
        desk.backend.settle()
        assert not client[1].take().startswith(b"-")

    desk.ask(watcher, "HELLO 3", f"QUORATE.WATCH {WORKER.decode()}", "QUORATE.WATCH quorate:tenure:")
    desk.ask(observer, "HELLO 3", "CONFIG SET notify-keyspace-events KEA", "PSUBSCRIBE *", "CLIENT TRACKING ON BCAST")
    send(b"QUORATE.TAKE", WORKER, b"holder", b"1000")
    step = Step(b"ann", 1, 1, 0, Policy(3, 1_000, 4_000, keep_failed_ms=1_000, keep_keys_ms=1_000), [], 1)
    send(b"QUORATE.QSTEP", QUEUE, msgspec.msgpack.encode(step))
    send(*put_args(NewJob(b"0")))
    send(b"SET", b"quorate:tenure:a-real-key", b"1")
    watched, observed = desk.ask(watcher, "PING"), desk.ask(observer, "PING")
    for name in (WORKER, b"quorate:tenure:holder"):
        assert b"put\r\n$%d\r\n%b\r\n" % (len(name), name) in watched
        assert b"\r\n%b\r\n" % name not in observed
    assert observed.count(b"a-real-key") == 3, "two notifications and an invalidation"
