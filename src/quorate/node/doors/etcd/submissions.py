"""Answers the usual calls about keys without a task, which would cost more than a read.

Such a call has arrived completely, is valid, has a token that this node knows, and is not traced. It goes straight to
the group. Puts, and Ranges of one key, that arrive together with the same token also share one command.

Every other call gets a task. So does a call that the state machine has skipped: it has had no effect, and the task
starts from its unchanged input.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.kernel.errors import StorageError
from quorate.node.doors.etcd.call import INTERNAL, Call
from quorate.node.doors.etcd.logins import Logins, token_of
from quorate.node.doors.etcd.replica import Replica
from quorate.node.store import ReplyError, etcd

log = logging.getLogger("quorate.etcd")

m = etcd.messages

KEY_METHODS: Final = frozenset(("Range", "Put", "DeleteRange", "Txn"))
_SHARED: Final = {"Range": "RangeEach", "Put": "PutEach"}


def checked(request: Any) -> tuple[bool, bool]:
    """Return whether a request about keys only reads, and whether it needs space. Raise EtcdError if it is invalid."""
    etcd.check_request(request)
    if type(request) is not m.Txn:
        return type(request) is m.Range, type(request) is m.Put
    kinds = set(map(type, etcd.operations_of(request)))
    return kinds.isdisjoint((m.Put, m.Delete)), m.Put in kinds


class Submissions:
    """The calls of one node that have no task.

    Args:
        replica: The state.
        logins: Identifies clients.
        spawn: Answers a call in a task.
        fail: Ends a call with an error.
    """

    def __init__(
        self,
        replica: Replica,
        logins: Logins,
        *,
        spawn: Callable[[Call], None],
        fail: Callable[[Call, etcd.EtcdError], None],
    ) -> None:
        self.replica, self.spawn, self.fail = replica, spawn, fail
        self._logins = logins

    def begin(self, calls: Sequence[Call]) -> None:
        """Start to answer the calls of a connection, and keep them in its `running` until they end."""
        replica, group = self.replica, self.replica.group
        shared: dict[tuple[str, bytes], tuple[list[Call], list[Any]]] = {}
        # Without a leader or without space, the task chooses the error.
        is_usual = group.leader is not None and not group.write_refusal and replica.has_caught_up()
        for call in calls:
            is_traced = replica.tracer is not None and b"traceparent" in call.headers
            request = call.peek() if is_usual and call.name in KEY_METHODS and not is_traced else None
            if request is None or (call.name == "Range" and request.serializable):
                self.spawn(call)
                continue
            try:
                is_read, _needs_space = checked(request)
            except etcd.EtcdError as error:
                call.finish(error)
                continue
            # Older versions, which may be members until format 3, do not know `PutEach`. A read stays on this node.
            if replica.store.format >= 3 if call.name == "Put" else call.name == "Range" and not request.range_end:
                members, requests = shared.get(key := (call.name, token_of(call))) or shared.setdefault(key, ([], []))
                members.append(call)
                requests.append(request)
                if len(members) == etcd.EACH_COUNT_MAX:
                    self._submit(*shared.pop(key), is_read=is_read)
            else:
                self._submit([call], [request], is_read=is_read)
        for (name, _token), (members, requests) in shared.items():
            self._submit(members, requests, is_read=name == "Range")

    def _submit(self, calls: list[Call], requests: list[Any], *, is_read: bool) -> None:
        first, replica = calls[0], self.replica
        try:
            self._logins.identify(first)  # the state machine decides, but strangers must not fill the log
        except etcd.EtcdError, StorageError:
            for call in calls:
                self.spawn(call)
            return
        for call in calls:
            call.user, call.is_authorized, call.connection.running[call] = first.user, True, None
        name, request = first.name, requests[0]
        if len(calls) > 1:
            name = _SHARED[name]
            request = etcd.METHODS[name].request(requests)
        command = etcd.command_of(replica.db, name, request, self._logins.credentials(first), is_read=is_read)
        (replica.group.read if is_read else replica.group.write)(command, _Submission(self, name, calls))


class _Submission:
    """The group's `Caller` for one command. It responds at the end of the turn."""

    defers_reads = False

    def __init__(self, owner: Submissions, name: str, calls: list[Call]) -> None:
        self._owner, self._name, self._calls = owner, name, calls
        self._reply: Any = None

    def complete(self, reply: Any) -> None:
        self._reply = reply

    def flush(self) -> None:
        reply, self._reply = self._reply, None
        if reply is None:  # a group also flushes the rest of a batch that it has served in part
            return
        for call in self._calls:
            del call.connection.running[call]
        try:
            for call, response in zip(self._calls, self._responses(reply), strict=True):
                if response is None:
                    self._owner.spawn(call)
                else:
                    call.respond(response)
        except etcd.EtcdError as error:
            for call in self._calls:
                self._owner.fail(call, error)
        except Exception:  # the other callers of the group must still get their replies
            log.exception("internal error in etcd %s", self._name)
            for call in self._calls:
                call.finish(etcd.EtcdError(*INTERNAL))

    def _responses(self, reply: Any) -> list[Any]:
        """Return the response to each call, or None if it must be repeated. Raise the EtcdError of all of them."""
        if type(reply) is ReplyError and reply.code == etcd.AGAIN:
            return [None] * len(self._calls)
        whole = self._owner.replica.response(self._name, reply)
        if len(self._calls) == 1:
            return [whole]
        cluster_id, member_id, term = whole.header.cluster_id, whole.header.member_id, whole.header.raft_term
        for response in filter(None, whole.responses):
            response.header = m.Header(cluster_id, member_id, response.header.revision, term)
        responses: list[Any] = whole.responses
        return responses
