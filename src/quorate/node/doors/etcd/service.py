"""Answers calls."""

import asyncio
from functools import partial
from typing import Any, Final

from quorate.base.env import TraceContext
from quorate.kernel.errors import Overloaded, StorageError
from quorate.node.doors.etcd.call import INTERNAL, STREAMING, Call
from quorate.node.doors.etcd.locks import Contender
from quorate.node.doors.etcd.logins import Logins
from quorate.node.doors.etcd.probes import PROBES, probe
from quorate.node.doors.etcd.replica import NO_LEADER, NO_SPACE, OVERLOADED, Replica
from quorate.node.doors.etcd.submissions import KEY_METHODS, Submissions, checked
from quorate.node.doors.etcd.watches import Watches
from quorate.node.store import etcd, needs_format

m = etcd.messages
Code = etcd.Code

API_VERSION: Final = "3.5.0"


def requires_leader(call: Call) -> bool:
    """Return whether a client prefers an error to waiting for a leader."""
    return call.headers.get(b"hasleader") == b"true"


class Service:
    """The methods of the API on one node."""

    def __init__(self, replica: Replica, logins: Logins) -> None:
        self._replica = replica
        self._logins = logins
        self.watches = Watches(replica, logins)
        self.submissions = Submissions(replica, logins, spawn=self._spawn, fail=self._fail)

    def _spawn(self, call: Call) -> None:
        call.connection.running[call] = self._replica.env.background.spawn(self._serve(call), "etcd call")

    def _fail(self, call: Call, error: etcd.EtcdError) -> None:
        if error.code is Code.PERMISSION_DENIED:
            self._logins.users.denied_count += 1
            self._logins.users.record("denied", call.user, call.connection.host, f"etcd {call.name}", is_frequent=True)
        if call.span:
            call.span.end(error.code.name)
        call.finish(error)

    async def _serve(self, call: Call) -> None:
        try:
            await self._run(call)
            call.finish(None)
        except etcd.EtcdError as error:
            self._fail(call, error)
        except Overloaded:
            call.finish(etcd.EtcdError(*OVERLOADED))
        except StorageError as cause:
            self._replica.fail(cause)
        finally:
            del call.connection.running[call]
            if call.span:
                call.span.end()
            if not call.is_closed:
                call.finish(etcd.EtcdError(*INTERNAL))

    async def _run(self, call: Call) -> None:
        if requires_leader(call) and self._replica.group.leader is None:
            raise etcd.EtcdError(*NO_LEADER)
        if call.name in ("Range", "Txn", "Watch") and not self._replica.store.applied_index:
            await self._replica.barrier()  # it may have lost its data, and not know that yet
        if call.name == "version":
            call.send({"etcdserver": API_VERSION, "etcdcluster": API_VERSION})
        elif call.name in PROBES:
            call.send(await probe(self._replica, call.name, call.target))
        elif not self._replica.has_caught_up():
            raise etcd.EtcdError(Code.UNAVAILABLE, "this node is getting its data back; use another node")
        elif call.name not in etcd.METHODS:
            raise etcd.EtcdError(
                Code.UNIMPLEMENTED, f"Quorate does not implement {call.name}; see docs/keys/etcd-port.md"
            )
        elif call.name not in STREAMING or call.name == "Observe":
            if (tracer := self._replica.tracer) and (parent := call.headers.get(b"traceparent")):
                context = TraceContext.parse(parent, call.headers.get(b"tracestate", b""))
                call.span = tracer.serve(f"{etcd.METHODS[call.name].full_service}/{call.name}", context)
            requests = await call.receive()
            if len(requests) != 1:
                raise etcd.EtcdError(Code.INVALID_ARGUMENT, f"expected one request, got {len(requests)}")
            call.send(await self._answer(call, call.name, requests[0]))
        elif call.name == "Watch":
            await self.watches.serve(call)
        else:
            # A client renews all its leases on one stream, so they must not wait for each other.
            while requests := await call.receive():
                for response in await asyncio.gather(*(self._answer(call, call.name, request) for request in requests)):
                    call.send(response)

    async def _answer(self, call: Call, name: str, request: Any) -> Any:
        replica, method = self._replica, etcd.METHODS[name]
        if name == "Authenticate":
            return await self._logins.authenticate(call, request)
        if method.service in ("Lock", "Election"):
            return await Contender(call, partial(self._answer, call), self.watches).answer(request)
        if method.function is None:
            return self._describe(name, request)
        if method.service == "Auth" and not method.is_read:
            return await self._change_accounts(call, request)
        is_read, needs_space = method.is_read, name == "LeaseGrant"
        if name in KEY_METHODS:
            is_read, needs_space = checked(request)
        elif name == "LeaseGrant":
            request.ID = request.ID or replica.env.rng.randrange(1, 1 << 63)
        await self._logins.authorize(call)  # the state machine decides, but strangers must not fill the log
        if method.since > replica.store.format:
            raise etcd.EtcdError(Code.FAILED_PRECONDITION, needs_format(name, method.since).text)
        if needs_space and replica.group.write_refusal:  # the group exempts the system database
            raise etcd.EtcdError(*NO_SPACE)
        return await replica.ask(name, request, self._logins.credentials(call), is_read=is_read, span=call.span)

    async def _change_accounts(self, call: Call, request: Any) -> Any:
        users = self._logins.users
        await self._logins.authorize(call, etcd.Rights.require_root)
        if call.name == "AuthDisable" and users.is_secured:
            raise etcd.EtcdError(Code.FAILED_PRECONDITION, "the configuration of this cluster requires a login")
        subject = request
        if type(request) is m.User:
            has_password = request.password and not (request.options and request.options.no_password)
            subject = m.Name(request.name)
            request.password = await users.hashed(request.password.encode()) if has_password else ""
        response = await self._replica.ask(call.name, request, self._logins.credentials(call))
        users.record(f"etcd {call.name}", call.user, call.connection.host, repr(subject))
        return response

    def _describe(self, name: str, request: Any) -> Any:
        """Answer a question about the cluster from what this node knows. Clients ask them before they log in."""
        replica, group, history = self._replica, self._replica.group, self._replica.history()
        header, learners = replica.header(history.state.revision), group.configuration.learners
        if name == "MemberList":
            members, addresses = [], replica.peer_addresses()
            for node in group.configuration.members:
                urls = history.space.value(etcd.CLIENT_URL % node, bytes).decode().split()
                peer = f"quorate://{addresses.get(node, '?')}"
                members.append(m.Member(node, f"node-{node}", [peer], urls, node in learners))
            return m.Members(header, members)
        if name == "Alarm":
            if request.action != "GET":
                raise etcd.EtcdError(Code.UNIMPLEMENTED, "alarms cannot be changed; NOSPACE ends when there is space")
            return m.Alarms(header, [m.Alarm(replica.env.node, "NOSPACE")] if group.write_refusal else [])
        size_bytes = max(replica.store.base.usage.used_bytes, 1)  # etcdctl divides by it
        return m.Status(
            header,
            API_VERSION,
            dbSize=size_bytes,
            dbSizeInUse=size_bytes,
            leader=group.leader or 0,
            raftIndex=group.commit_index,
            raftTerm=group.epoch,
            raftAppliedIndex=replica.store.applied_index,
            errors=[] if group.leader else ["etcdserver: no leader"],
            isLearner=replica.env.node in learners,
        )
