"""Range, Put, DeleteRange and Txn."""

import operator
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.base.common.reply import CommandError
from quorate.node.store.etcd import leases
from quorate.node.store.etcd import messages as m
from quorate.node.store.etcd.auth import Rights
from quorate.node.store.etcd.counts import BLOCK_KEY_COUNT, Counts
from quorate.node.store.etcd.errors import Code, EtcdError
from quorate.node.store.etcd.history import KEY_BYTES_MAX, History, Span, span_of
from quorate.node.store.state.undo import Undo

EACH_COUNT_MAX: Final = 64
# With these limits, `run_each` is a cheap command unless one of its values is large.
_EACH_BYTES_MAX: Final = 256 << 10
_BRANCH_COUNT_MAX: Final = 128
_OPERATION_COUNT_MAX: Final = 1_024
# Costs per key for `KeyValueStore.spend`, and the bytes of a value that cost 1.
_LISTED, _READ, _WRITTEN, _BYTES_PER_ELEMENT = 2, 8, 14, 128
_RELATIONS: Final = {"EQUAL": operator.eq, "GREATER": operator.gt, "LESS": operator.lt, "NOT_EQUAL": operator.ne}


def _field(target: str) -> "operator.attrgetter[Any]":
    return operator.attrgetter(target.lower() + ("_revision" if target in ("CREATE", "MOD") else ""))


def _requests(branch: list[m.Operation]) -> list[Any]:
    return [one.request_range or one.request_put or one.request_delete_range or one.request_txn for one in branch]


def operations_of(request: Any) -> Iterator[Any]:
    """Yield a request and, of a transaction, the comparisons and requests of all branches."""
    yield request
    if type(request) is m.Txn:
        yield from request.compare
        for inner in _requests(request.success + request.failure):
            yield from operations_of(inner)


def check_request(request: Any) -> None:
    """Raise EtcdError if a request is invalid in every state. Only requests that pass may enter the log."""
    if type(request) is not m.Txn:
        if problem := _problem(request):
            raise EtcdError(Code.INVALID_ARGUMENT, problem)
        return
    for count, one in enumerate(operations_of(request)):
        if problem := "too many operations in txn request" if count > _OPERATION_COUNT_MAX else _problem(one):
            raise EtcdError(Code.INVALID_ARGUMENT, problem)
    _writes(request, _BRANCH_COUNT_MAX)


def _problem(request: Any) -> str | None:
    if request is None:
        return "key not found"
    if type(request) is not m.Txn and not request.key:
        return "key is not provided"
    if type(request) is m.Put:
        if request.ignore_value and request.value:
            return "value is provided"
        if request.ignore_lease and request.lease:
            return "lease is provided"
        if len(request.key) > KEY_BYTES_MAX:
            return f"a key may have at most {KEY_BYTES_MAX} bytes, got {len(request.key)}"
    return None


def _writes(request: Any, count_max: int) -> tuple[list[bytes], list[Span]]:
    """Return what a request may put and delete. Raise EtcdError if it may change a key twice."""
    if type(request) is not m.Txn:
        return [request.key] if type(request) is m.Put else [], [span_of(request)] if type(request) is m.Delete else []
    count_max -= max(len(request.compare), len(request.success), len(request.failure))
    if count_max < 0:
        raise EtcdError(Code.INVALID_ARGUMENT, "too many operations in txn request")
    all_puts, all_deletes = [], []
    for branch in (request.success, request.failure):
        puts: list[bytes] = []
        deletes: list[Span] = []
        for keys, spans in (_writes(inner, count_max) for inner in _requests(branch)):
            if any(key in puts for key in keys) or _overlap(keys, deletes) or _overlap(puts, spans):
                raise EtcdError(Code.INVALID_ARGUMENT, "duplicate key given in txn request")
            puts += keys
            deletes += spans
        all_puts += puts
        all_deletes += deletes
    return all_puts, all_deletes


def _overlap(keys: list[bytes], spans: list[Span]) -> bool:
    return any(start <= key < end for start, end in spans for key in keys)


def run(history: History, rights: Rights, request: Any) -> Any:
    """Execute a Range, Put, Delete or Txn, if the caller may execute all its branches."""
    for one in () if rights.is_root else operations_of(request):
        if type(one) in (m.Put, m.Delete):
            rights.require("WRITE", span_of(one))
        if type(one) in (m.Range, m.Compare) or getattr(one, "prev_kv", False):
            rights.require("READ", span_of(one))
        if type(one) is m.Put and one.lease:
            leases.require_keys(history, rights, "WRITE", one.lease)
    if type(request) is not m.Txn:
        return _STEPS[type(request)][0](history, request)
    chosen: list[Any] = []
    branch = _choose(history, request, chosen)
    # As in etcd, these checks use the state before the transaction, and those of puts come first.
    for one in chosen:
        if type(one) is m.Put:
            _replaced(history, one)
            leases.require(history, one.lease)
    for one in chosen:
        if type(one) is m.Range and one.revision > 0:
            history.require(one.revision)
    with Undo(history.space.store):  # a step may still exceed a limit
        return _run_branch(history, branch)


def run_each(history: History, rights: Rights, batch: m.Puts | m.Ranges) -> m.PutResponses | m.RangeResponses:
    """Execute Puts, or Ranges of one key, as if each were a command: every Put has its own revision.

    A request that fails is skipped, and so are all after many bytes have been read. The port repeats them one by one.
    """
    responses: list[Any] = [None] * len(batch.requests)
    for place, request in enumerate(batch.requests):
        if history.read_bytes > _EACH_BYTES_MAX:
            break
        try:
            responses[place] = run(history, rights, request)
        except CommandError:  # these requests fail only before their first change
            continue
        history.end_revision()
    return m.PutResponses(None, responses) if type(batch) is m.Puts else m.RangeResponses(None, responses)


class _Branch(NamedTuple):
    succeeded: bool
    # Requests, and the branches of nested transactions.
    steps: list[Any]


def _choose(history: History, txn: m.Txn, chosen: list[Any]) -> _Branch:
    """Evaluate the comparisons, also nested ones, before anything changes. Add the requests to run to `chosen`."""
    branch = _Branch(all(_holds(history, compare) for compare in txn.compare), [])
    for request in _requests(txn.success if branch.succeeded else txn.failure):
        chosen.append(request)
        branch.steps.append(_choose(history, request, chosen) if type(request) is m.Txn else request)
    return branch


def _holds(history: History, compare: m.Compare) -> bool:
    found, _count = _read(history, span_of(compare))
    if not found and compare.target == "VALUE":
        return False
    field, relation = _field(compare.target), _RELATIONS[compare.result]
    return all(relation(field(version), field(compare)) for version in found or [m.KeyValue()])


def _run_branch(history: History, branch: _Branch) -> m.TxnResponse:
    results = []
    for step in branch.steps:
        function, name = _STEPS[type(step)]
        results.append(m.Result(**{name: function(history, step)}))
    return m.TxnResponse(m.Header(), branch.succeeded, results)


def _read(history: History, span: Span, revision: int = 0, limit: int | None = None) -> tuple[list[m.KeyValue], int]:
    """Return the first versions in a span, and the number of all."""
    store = history.space.store
    # Applied commands count key by key, because their cost must be the same on every replica.
    is_page = store.is_querying and limit is not None
    if is_page and next(islice(history.keys(span, revision), BLOCK_KEY_COUNT, None), None):
        keys, count = Counts.of(history).select(history, span, revision)
        return [_version(history, key, revision) for key in islice(keys, min(limit or 0, count))], count
    found, count, spend = [], 0, store.spend
    for key in history.keys(span, revision):
        spend(_LISTED)
        is_wanted = limit is None or count < limit
        if is_wanted or revision:
            version = history.get(key, revision)
            spend(_READ + (len(version.value) // _BYTES_PER_ELEMENT if version else 0))
            if version is None:
                continue
            if is_wanted:
                found.append(version)
        count += 1
    return found, count


def _version(history: History, key: bytes, revision: int) -> m.KeyValue:
    version = history.get(key, revision)
    assert version is not None, "the key existed at this revision"
    history.space.store.spend(_LISTED + _READ + len(version.value) // _BYTES_PER_ELEMENT)
    return version


def _range(history: History, request: m.Range) -> m.RangeResponse:
    key, store = request.key, history.space.store
    # The usual read, of one current key. Applied commands must keep the steps of their cost, so they do not come here.
    if store.is_querying and request == m.Range(key, serializable=request.serializable) and len(key) <= KEY_BYTES_MAX:
        if (current := history.get(key)) is None:
            return m.RangeResponse(history.header())
        store.spend(_LISTED + _READ + len(current.value) // _BYTES_PER_ELEMENT)
        return m.RangeResponse(history.header(), [current], count=1)
    revision = 0 if request.revision == history.state.revision else max(request.revision, 0)
    if revision:
        history.require(revision)
    bounds = [
        ("MOD", request.min_mod_revision, request.max_mod_revision),
        ("CREATE", request.min_create_revision, request.max_create_revision),
    ]
    filters = [(_field(target), low, high or 1 << 63) for target, low, high in bounds if low or high]
    needs_sort = request.sort_target != "KEY" or request.sort_order == "DESCEND"
    limit = None if filters or needs_sort or request.limit <= 0 else request.limit + 1
    found, count = _read(history, span_of(request), revision, 0 if request.count_only else limit)
    for field, low, high in filters:
        found = [version for version in found if low <= field(version) <= high]
    if needs_sort:
        found.sort(key=_field(request.sort_target), reverse=request.sort_order == "DESCEND")
    if request.keys_only:
        for version in found:
            version.value = b""
    has_more = 0 < request.limit < len(found)
    return m.RangeResponse(history.header(), found[: request.limit] if has_more else found, has_more, count)


def _replaced(history: History, request: m.Put) -> Any:
    """Return the version that a put replaces, or None if it creates the key."""
    old = history.get(request.key)
    if old is None and (request.ignore_value or request.ignore_lease):
        raise EtcdError(Code.INVALID_ARGUMENT, "key not found")
    history.space.store.spend(_WRITTEN + (len(old.value) // _BYTES_PER_ELEMENT if old else 0))
    return old


def _put(history: History, request: m.Put) -> m.PutResponse:
    if request.lease:
        leases.require(history, request.lease)
    old = _replaced(history, request)
    old_lease = old.lease if old else 0
    lease = old_lease if request.ignore_lease else request.lease
    if lease != old_lease:
        leases.move_key(history, request.key, old=old_lease, new=lease)
    history.put(request.key, old.value if request.ignore_value else request.value, lease, old)
    return m.PutResponse(history.header(), old if request.prev_kv else None)


def _delete(history: History, request: m.Delete) -> m.DeleteResponse:
    found, count = _read(history, span_of(request))
    history.space.store.spend(_WRITTEN * count)
    for old in found:
        leases.move_key(history, old.key, old=old.lease, new=0)
        history.delete(old.key)
    return m.DeleteResponse(history.header(), count, found if request.prev_kv else [])


_STEPS: Final[dict[type, tuple[Any, str]]] = {
    m.Range: (_range, "response_range"),
    m.Put: (_put, "response_put"),
    m.Delete: (_delete, "response_delete_range"),
    _Branch: (_run_branch, "response_txn"),
}
