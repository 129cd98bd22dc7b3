"""Leases. The leader measures them together with those of tenures, so all begin again after a change of leader.

etcd:l ID        the lease
etcd:a ID KEY    an attached key
"""

from typing import Final

import msgspec

from quorate.base.common.limits import ORDERED
from quorate.node.store.etcd import messages as m
from quorate.node.store.etcd.auth import Rights
from quorate.node.store.etcd.errors import Code, EtcdError
from quorate.node.store.etcd.history import History, Span
from quorate.node.store.state.core import LeaseName
from quorate.node.store.state.space import Space

# A lease ends in one step, and a new leader reads all leases in one step.
KEY_COUNT_MAX: Final = 5_000
LEASE_COUNT_MAX: Final = 20_000
_TTL_S_MIN, _TTL_S_MAX = 2, 9_000_000_000
_LEASE, _ATTACHED, _COUNT = b"etcd:l", b"etcd:a", b"etcd:count-of-leases"


class _Lease(msgspec.Struct, array_like=True):
    id: int
    ttl_s: int
    # Index and log time of the entry with the last renewal.
    renewed_index: int = 0
    renewed_ms: int = 0
    key_count: int = 0


_LEASES: Final = msgspec.msgpack.Decoder(_Lease)


def _name(prefix: bytes, lease_id: int) -> bytes:
    return prefix + lease_id.to_bytes(8, signed=True)


def _find(history: History, lease_id: int) -> _Lease | None:
    data = history.space.value(_name(_LEASE, lease_id), bytes)
    return _LEASES.decode(data) if data else None


def _get(history: History, lease_id: int) -> _Lease:
    if lease := _find(history, lease_id):
        return lease
    raise EtcdError(Code.NOT_FOUND, "requested lease not found")


def _save(history: History, lease: _Lease) -> None:
    history.space.put(_name(_LEASE, lease.id), msgspec.msgpack.encode(lease))


def _ids(history: History) -> list[int]:
    return [int.from_bytes(name, signed=True) for name in history.names(_LEASE)]


def _count(history: History, change: int) -> None:
    count = int(history.space.value(_COUNT, bytes) or 0) + change
    if count > LEASE_COUNT_MAX:
        raise EtcdError(Code.RESOURCE_EXHAUSTED, f"there are already {LEASE_COUNT_MAX} leases; share or revoke some")
    history.space.put(_COUNT, b"%d" % count)


def all_leases(space: Space) -> dict[LeaseName, tuple[int, int]]:
    """Return all leases in the form of `KeyValueStore.renewals`."""
    history = History(space)
    found = (_get(history, lease_id) for lease_id in _ids(history))
    return {("etcd", lease.id): (1000 * lease.ttl_s, lease.renewed_index) for lease in found}


def require(history: History, lease_id: int) -> None:
    """Raise EtcdError unless the id is 0 or that of a lease."""
    if lease_id:
        _get(history, lease_id)


def require_keys(history: History, rights: Rights, access: str, lease_id: int) -> list[bytes]:
    """Return the keys of a lease, if the caller has this access to all of them."""
    keys = list(history.names(_name(_ATTACHED, lease_id)))
    history.space.store.spend(ORDERED * len(keys))
    for key in keys:
        rights.require(access, Span(key, key + b"\0"))
    return keys


def move_key(history: History, key: bytes, *, old: int, new: int) -> None:
    """Move a key from one lease to another; 0 is no lease."""
    if new and new != old:
        lease = _get(history, new)
        if lease.key_count >= KEY_COUNT_MAX:
            raise EtcdError(Code.RESOURCE_EXHAUSTED, f"the lease already has {KEY_COUNT_MAX} keys; use another one")
        lease.key_count += 1
        _save(history, lease)
        history.space.put(_name(_ATTACHED, new) + key, b"")
    if old and new != old:
        lease = _get(history, old)
        lease.key_count -= 1
        _save(history, lease)
        history.space.delete(_name(_ATTACHED, old) + key)


def _renew(history: History, lease: _Lease, passed_s: int = 0) -> m.LeaseResponse:
    store, left_s = history.space.store, lease.ttl_s - passed_s
    lease.renewed_index, lease.renewed_ms = store.applied_index, store.time_ms - 1000 * passed_s
    _save(history, lease)
    store.renewals["etcd", lease.id] = (1000 * left_s, lease.renewed_index)
    return m.LeaseResponse(ID=lease.id, TTL=left_s)


def grant(history: History, _rights: Rights, request: m.Grant) -> m.LeaseResponse:
    """Create a lease. The port has chosen an id if the client did not."""
    if request.TTL > _TTL_S_MAX:
        raise EtcdError(Code.OUT_OF_RANGE, "too large lease TTL")
    if _find(history, request.ID):
        raise EtcdError(Code.FAILED_PRECONDITION, "lease already exists")
    _count(history, 1)
    return _renew(history, _Lease(request.ID, max(request.TTL, _TTL_S_MIN)))


def keep_alive(history: History, rights: Rights, request: m.Lease) -> m.LeaseResponse:
    """Renew a lease; the TTL of the response is 0 if it has ended."""
    if not rights.is_root:
        require_keys(history, rights, "WRITE", request.ID)
    lease = _find(history, request.ID)
    return _renew(history, lease) if lease else m.LeaseResponse(ID=request.ID)


def set_time(history: History, rights: Rights, request: m.Grant) -> m.LeaseResponse:
    """Like `keep_alive`, but for a part of the granted time, at least a second. Imports need it; etcd lacks it."""
    if not rights.is_root:
        require_keys(history, rights, "WRITE", request.ID)
    if lease := _find(history, request.ID):
        return _renew(history, lease, max(0, lease.ttl_s - max(1, request.TTL)))
    return m.LeaseResponse(ID=request.ID)


def revoke(history: History, rights: Rights, request: m.Lease) -> None:
    """End a lease, and delete its keys in one revision."""
    lease = _get(history, request.ID)
    for key in require_keys(history, rights, "WRITE", lease.id):
        history.space.delete(_name(_ATTACHED, lease.id) + key)
        history.delete(key)
    history.space.delete(_name(_LEASE, lease.id))
    _count(history, -1)
    history.space.store.renewals["etcd", lease.id] = (0, 0)


def expire(history: History, rights: Rights, request: m.Expire) -> None:
    """End a lease, unless it was renewed after the leader decided that."""
    if _get(history, request.ID).renewed_index == request.renewed_index:
        revoke(history, rights, m.Lease(request.ID))


def time_to_live(history: History, rights: Rights, request: m.Lease) -> m.LeaseResponse:
    """Return the whole seconds that are left since the last renewal; -1 if the lease has ended."""
    lease = _find(history, request.ID)
    if lease is None:
        return m.LeaseResponse(ID=request.ID, TTL=-1)
    left_s = lease.ttl_s + (lease.renewed_ms - history.space.store.horizon_ms) // 1000
    keys = require_keys(history, rights, "READ", lease.id) if request.keys else []
    return m.LeaseResponse(ID=lease.id, TTL=max(left_s, 0), grantedTTL=lease.ttl_s, keys=keys)


def list_all(history: History, _rights: Rights, _request: m.Empty) -> m.Leases:
    """Return the ids of all leases."""
    ids = _ids(history)
    history.space.store.spend(ORDERED * len(ids))
    return m.Leases(leases=[m.Lease(lease_id) for lease_id in ids])
