"""`LeaseSetTime`, as cluster format 4 has logged it, keeps its meaning."""

from msgspec.msgpack import decode

from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase, etcd

# Lease 7 is granted for 600 s, and then has 40 s left.
LOGGED = [
    b"\x93\x0f\x94\xc4\x0cQUORATE.ETCD\xc4\nLeaseGrant\xc4\x05\x92\xcd\x02X\x07\xc4\x00\xc0",
    b"\x93\x0f\x94\xc4\x0cQUORATE.ETCD\xc4\x0cLeaseSetTime\xc4\x03\x92(\x07\xc4\x00\xc0",
]


def test_a_logged_time_of_a_lease_is_replayed():
    store = KeyValueStore(MemoryBase(), Limits(system_database=15))
    store.apply(1, 1_000_000, [decode(one, type=Command) for one in LOGGED])
    assert store.renewals["etcd", 7] == (40_000, 1)
    method = etcd.METHODS["LeaseTimeToLive"]
    (reply,) = store.apply(2, 1_010_000, [etcd.command_of(15, "LeaseTimeToLive", method.request(ID=7))])
    lease = decode(reply, type=method.response)
    assert (lease.TTL, lease.grantedTTL) == (30, 600)
