"""Sends commands to a cluster over the network. If a node fails or is slow, the client uses another one.

A write carries a `RequestKey`, so it can be retried on another node if the answer is lost: the state machine applies it
once and returns the first result. It fails with an indefinite error only after its timeout.

`read` and `write` may begin in the thread of a synchronous caller; see `direct.py`.
"""

import asyncio
import contextlib
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

import msgspec

from quorate.base.common import limits as store_limits
from quorate.base.common.key_positions import routing_keys
from quorate.base.common.options import WRAPPERS, unwrap
from quorate.base.common.reply import RESERVED, ReplyError
from quorate.base.common.slots import place_of
from quorate.base.env import Address, Env, restarted
from quorate.client.binding import Binding, abandon
from quorate.client.direct import Route, direct_connection, to_loop
from quorate.client.executor import Consistency, KeyChange, check_lengths
from quorate.client.identity import ClusterIdentity, cluster_id_in
from quorate.client.obstacles import Obstacles, WrongSettings
from quorate.client.opening import SharedOpening, new_attempt
from quorate.client.slow_nodes import SLOW, SlowNodeWatch
from quorate.client.tracing import is_tracing
from quorate.client.watch_connection import WatchConnection
from quorate.client.wire import Connection, hello
from quorate.kernel import Duration, Instant, seconds
from quorate.kernel.errors import (
    Conflict,
    ConnectionLost,
    Denied,
    DiskFull,
    Fenced,
    IndefiniteError,
    NotLeader,
    Overloaded,
    QueueFull,
    QuorateError,
    Refused,
    Stale,
    TooLarge,
    Unreachable,
)

SESSION_COUNT_MAX = 64
"""Maximum number of writes in flight; more wait. Each needs its own session, which the cluster stores."""

_FIRST_DELAY_S = 0.01
_DELAY_S_MAX = 0.5
_RETRY_S = 0.1
_MEMBERS_INTERVAL_S = 10.0
"""Average interval at which the client asks its node for the members."""
_TENURE_COMMANDS = (b"QUORATE.TAKE", b"QUORATE.RELEASE", b"QUORATE.TAKEMANY", b"QUORATE.RELEASEMANY")
_PLAIN_READS = (b"QUORATE.GET", b"GET", b"MGET")
"""Frequent reads. They are linearizable without QUORATE.READ too, and cost the node less."""


class SessionForgotten(IndefiniteError):
    """The cluster no longer knows the session, so it is unknown whether the request was applied."""

    code = "SESSION"
    # Whether an earlier attempt may have been applied. If False, the request was not applied.
    is_in_doubt: bool = True


@dataclass(slots=True)
class _Session:
    """Numbers the requests of one writer. Only one is in flight, because the client table stores only the latest."""

    # A random number; 0: not opened yet.
    client: int = 0
    sequence: int = 0


class _Peer(msgspec.Struct):
    address: str


class _Keyspace(msgspec.Struct):
    name: str
    by: str
    database: int | None = None
    prefix: str = ""


class _Status(msgspec.Struct):
    leader_address: str | None
    counters: dict[str, int]
    peers: list[_Peer] = []
    keyspaces: list[_Keyspace] = []


def to_address(text: str) -> Address | None:
    """Return host and port; None if the text is not an address."""
    host, _, port = text.rpartition(":")
    return Address(host, int(port)) if host and port.isdigit() else None


def _is_full_node(error: QuorateError) -> bool:
    """Return whether only the disk of the node that has answered may be full, so that one more attempt can help."""
    return isinstance(error, DiskFull) and "this node's disk" in str(error)


class RemoteExecutor:
    """Sends commands to one node at a time, and to the next one if it fails."""

    def __init__(
        self,
        env: Env,
        addresses: list[Address],
        *,
        user: str = "default",
        password: str = "",
        timeout: Duration | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        assert addresses, "at least one address is needed"
        self.env = env
        self.rng = env.rng
        self.timeout = timeout or seconds(10)
        # After this time without an answer the client tries another node; retries are safe.
        self.attempt_timeout = Duration(self.timeout // 3)
        self._given = addresses
        # The nodes to try: the given ones, and the members that they reported.
        self._addresses = addresses
        self._user = user
        self._password = password
        self.connection_name = ""  # for CLIENT LIST; set it before the first request
        self._tls = tls
        self._database = 0
        self._identity = ClusterIdentity()
        self._obstacles = Obstacles(has_tls=tls is not None)
        self._is_closed = False
        self._begin()

    def _begin(self) -> None:
        """Create the state that belongs to one process."""
        self.binding = Binding()
        self._next = self.rng.randrange(len(self._addresses))
        self._connection: Connection | None = None
        self._address: Address | None = None
        # For direct calls. It is set once the keyspaces are known.
        self.route: Route | None = None
        self._connecting = asyncio.Lock()
        self._opening = SharedOpening()
        self._member_updates: asyncio.Task[None] | None = None
        self._slow = SlowNodeWatch(self.env.clock, self.connect_to)
        self._leaving: asyncio.Task[None] | None = None
        self._group_count = 0
        self._range_prefixes: tuple[bytes, ...] = ()
        self._leaderless: list[_Keyspace] = []
        # Idle sessions by the group that stores them; None for commands that go to every group.
        self._sessions: dict[int | None, list[_Session]] = {}
        self._slots = asyncio.Semaphore(SESSION_COUNT_MAX)
        # Renewals of leases must not wait behind thousands of other writes.
        self._tenure_slots = asyncio.Semaphore(SESSION_COUNT_MAX)
        self._renew_late: Callable[[list[bytes]], Awaitable[int]] | None = None
        self._watches: WatchConnection | None = None
        self._connecting_watches = asyncio.Lock()

    def leave_parent(self) -> None:
        """Begin again after fork(), with other connections, sessions and random numbers. Watches fail as lost."""
        abandon(dict(vars(self)))
        watches = self._watches
        self.rng.seed()
        self._begin()
        if watches is not None:
            watches.leave_parent()

    def sibling(self, env: Env, timeout: Duration) -> "RemoteExecutor":
        """Return an executor for the same cluster and user, which shares no connection with this one."""
        addresses = list(self._addresses)
        other = RemoteExecutor(env, addresses, user=self._user, password=self._password, timeout=timeout, tls=self._tls)
        other._identity, other._obstacles = self._identity, self._obstacles
        other.connection_name = self.connection_name
        return other

    def in_database(self, number: int) -> "RemoteExecutor":
        """Return a sibling whose commands run in a numbered database. The caller closes it."""
        sibling = self.sibling(self.env, self.timeout)
        sibling._database = number
        return sibling

    # -- commands --------

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log, once. In a leaderless keyspace, which has no sessions, it is not retried."""
        deadline = self._deadline()
        if direct_connection() is not None:  # it needs no slot, because these connections are limited too
            return await self._write(args, deadline)
        self.binding.check()
        slots = self._tenure_slots if args[0] in _TENURE_COMMANDS else self._slots
        try:
            async with asyncio.timeout(self.timeout / 1e9) if slots.locked() else contextlib.nullcontext():
                await slots.acquire()
        except TimeoutError:
            raise Overloaded(f"{SESSION_COUNT_MAX} writes of this client are in progress; nothing was sent") from None
        try:
            return await self._write(args, deadline)
        finally:
            slots.release()

    async def _write(self, args: list[bytes], deadline: Instant) -> Any:
        key = None if self._group_count == 1 else await self._session_key(args)
        if self._leaderless and self._is_leaderless(args):
            return await self.send(args, is_write=True)
        idle = self._sessions.setdefault(self._place_of(key), [])
        try:
            session = idle.pop()  # one step, because other threads take sessions too
        except IndexError:
            session = _Session()
        try:
            reply = await self._write_once(session, args, key, deadline)
        except Conflict, Fenced, QueueFull:  # replies of the state machine
            idle.append(session)
            raise
        idle.append(session)  # after other errors it is not used again, because its request may still arrive
        return reply

    async def _write_once(self, session: _Session, args: list[bytes], key: bytes | None, deadline: Instant) -> Any:
        while True:
            if session.client == 0:
                session.client, session.sequence = 1 + self.env.rng.getrandbits(62), 0
                keys = routing_keys(args) if key is None else [key]
                # Opens the session. Only the key of the command matters: it selects the group that stores the session.
                await self._send_once(session, [b"EXISTS", keys[0]] if keys else args, deadline)
            session.sequence += 1
            try:
                return await self._send_once(session, args, deadline)
            except SessionForgotten as cause:
                if cause.is_in_doubt:
                    raise
                session.client = 0  # refused at its first attempt, so nothing was applied: open a new session

    def _send_once(self, session: _Session, args: list[bytes], deadline: Instant) -> Awaitable[Any]:
        request = [b"QUORATE.ONCE", b"%d" % session.client, b"%d" % session.sequence, *args]
        return self._attempt(request, deadline=deadline)

    def _deadline(self) -> Instant:
        return Instant(self.env.clock.now() + self.timeout)

    def _place_of(self, key: bytes | None) -> int | None:
        """Return the position of the group that applies a write; each group has its own client table."""
        if self._group_count == 1:
            return 0
        return None if key is None else place_of(key, self._group_count)

    async def _session_key(self, args: list[bytes]) -> bytes | None:
        """Return the key that selects one of several groups: the first that is not in ranges, or else the first."""
        if not self._group_count:
            status = msgspec.json.decode(await self._read([b"QUORATE.STATUS"]), type=_Status)
            self._learn_keyspaces(status)
            self._group_count = status.counters.get("groups", 1)
        if self._group_count == 1 or not (keys := routing_keys(args)):
            return None
        stored = routing_keys(args, with_locks=False) if self._range_prefixes else []
        in_ranges = Counter(key for key in stored if key.startswith(self._range_prefixes))
        return next(iter(Counter(keys) - in_ranges), keys[0])

    def _learn_keyspaces(self, status: _Status) -> None:
        in_ranges = [one for one in status.keyspaces if one.by == "ranges" and one.database == 0]
        self._range_prefixes = tuple(one.prefix.encode() for one in in_ranges)
        self._leaderless = [one for one in status.keyspaces if one.by not in ("raft", "ranges")]

    def _is_leaderless(self, args: list[bytes]) -> bool:
        if args[0] in WRAPPERS and not isinstance(inner := unwrap(args), ReplyError):
            if inner[0].keyspace:
                return any(one.name == inner[0].keyspace for one in self._leaderless)
            args = inner[1]
        prefixes = tuple(one.prefix.encode() for one in self._leaderless if one.database == 0)
        return any(key.startswith(prefixes) for key in routing_keys(args, with_locks=False))

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command."""
        if self._leaderless and direct_connection() is not None and self._is_leaderless(args):
            await to_loop()  # see `send`
        if consistency == "linearizable" and args[0] in _PLAIN_READS:
            return await self._read(args)
        return await self._read([b"QUORATE.READ", consistency.upper().encode(), *args])

    async def _read(self, args: list[bytes]) -> Any:
        """Run a read-only command. Its errors are definite, because it cannot take effect later."""
        try:
            return await self._attempt(args)
        except IndefiniteError as cause:
            raise Unreachable("no node answered in time; nothing was changed") from cause

    async def send(self, args: list[bytes], *, is_write: bool) -> Any:
        """Run a command in a leaderless keyspace. A write that may have happened is not retried."""
        await to_loop()  # the guarantees of a leaderless keyspace hold within one connection
        return await (self._attempt(args, is_repeatable=False) if is_write else self._read(args))

    async def _attempt(self, args: list[bytes], *, is_repeatable: bool = True, deadline: Instant | None = None) -> Any:
        """Try one node after another until one answers. If not repeatable, stop when the command may have happened."""
        longest = check_lengths(args)
        deadline = deadline or self._deadline()
        doubt: QuorateError | None = None
        delay_s = _FIRST_DELAY_S
        if (direct := direct_connection()) and (
            longest > store_limits.OLD_ARGUMENT_BYTES_MAX or is_tracing() or self._slow.is_due
        ):
            direct = None
            await to_loop()
        while True:
            failure: QuorateError
            connection: Connection | None = None
            began_at = self.env.clock.now()
            try:
                if direct is not None:
                    connection = direct.route.connection  # if the node fails, all calls leave it
                    return direct.request(args, min(deadline - began_at, self.attempt_timeout) / 1e9)
                connection = await self._connected(deadline)
                if longest > store_limits.OLD_ARGUMENT_BYTES_MAX:
                    return await self._ask_alone(args, deadline)
                ask = self._ask if connection.cluster_id else self._ask_new_node
                return await ask(connection, args, min(deadline, self.env.clock.now() + self.attempt_timeout))
            except SessionForgotten as cause:
                cause.is_in_doubt = doubt is not None
                raise
            except (Unreachable, NotLeader, Overloaded, Stale) as cause:
                failure = cause
            except IndefiniteError as cause:
                failure = doubt = cause
                if not is_repeatable:
                    self._drop(connection)
                    raise
            except QuorateError as cause:
                failure = cause
                if delay_s > _FIRST_DELAY_S or len(self._addresses) == 1 or not _is_full_node(cause):
                    # A refusal by this node (disk full, login) says nothing about an earlier attempt on another node.
                    if doubt is not None and (connection is None or isinstance(cause, DiskFull | Denied)):
                        raise doubt from cause
                    raise
            finally:
                if self.env.clock.now() - began_at > SLOW:
                    self._slow.note_slow()
            direct = None
            await to_loop()
            if not isinstance(failure, NotLeader) and RESERVED.text not in str(failure):  # other nodes are no better
                self._drop(connection)
            failure = self._obstacles.explain(failure, self._addresses)
            if (
                self._is_closed
                or isinstance(failure, WrongSettings)
                or self.env.clock.now() + delay_s * 1e9 >= deadline
            ):
                raise self._identity.explain(doubt or failure)
            await asyncio.sleep(delay_s * (0.5 + self.env.rng.random() / 2))
            delay_s = min(delay_s * 2, _DELAY_S_MAX)

    async def _ask_new_node(self, connection: Connection, args: list[bytes], deadline: float) -> Any:
        """Ask a node that was in no cluster when it greeted. The request waits until it is, so ask again for which."""
        reply = await self._ask(connection, args, deadline)
        try:
            connection.cluster_id = cluster_id_in(await self._ask(connection, [b"HELLO"], deadline))
            self._identity.check(connection.address, connection.cluster_id)
        except QuorateError:
            self._drop(connection)
        return reply

    async def _ask_alone(self, args: list[bytes], deadline: Instant) -> Any:
        """Send a long request to the current node on a connection of its own.

        It would delay others, such as renewals of leases, and a cluster of an older format closes the connection.
        """
        assert self._address is not None, "the client is connected"
        with contextlib.closing(await self._open(self._address, deadline)) as connection:
            try:
                timeout = self.attempt_timeout * (1 + sum(map(len, args)) // store_limits.OLD_ARGUMENT_BYTES_MAX)
                return await self._ask(connection, args, min(deadline, self.env.clock.now() + timeout))
            except Refused as cause:
                if "invalid bulk length" not in str(cause):
                    raise
                limit = store_limits.OLD_ARGUMENT_BYTES_MAX
                text = f"a value or argument has {max(map(len, args))} bytes; the limit is {limit}"
                raise TooLarge(text) from None

    def _ask(self, connection: Connection, args: list[bytes], deadline: float) -> Awaitable[Any]:
        request = connection.traced_request if is_tracing() and args[0] != b"QUORATE.STATUS" else connection.request
        return request(args, max(0.0, deadline - self.env.clock.now()) / 1e9)

    # -- connections --------

    async def _connected(self, deadline: Instant) -> Connection:
        """Return the current connection, or one to the next node. Raise Unreachable, or the node's error."""
        self.binding.check()
        if self._connection is not None and self._connection.is_open:
            if self._slow.is_due:
                self._slow.is_due = False
                if self._leaving is None or self._leaving.done():
                    self._leaving = asyncio.create_task(self._maybe_leave(self._connection), name="leave a slow node")
            return self._connection
        async with self._connecting:
            if self._is_closed:
                raise Unreachable("this client is closed; nothing was sent")
            if self._connection is None or not self._connection.is_open:
                return await self._opening.connection(lambda: self._open_next(deadline))
            return self._connection

    async def _open_next(self, deadline: Instant) -> Connection:
        self._address = self._next_address()
        return self._use(await self._open_member(self._address, deadline))

    def _use(self, connection: Connection) -> Connection:
        self._connection, self._address = connection, connection.address
        if self._member_updates is not None:
            self._member_updates.cancel()
        self._member_updates = asyncio.create_task(self._learn_members(connection), name="update the members")
        return connection

    @restarted
    async def _maybe_leave(self, old: Connection) -> None:
        """Move to a much faster node, if there is one. Requests in flight get their replies from the old one."""
        others = [address for address in self._addresses if address != old.address]
        others = self.rng.sample(others, min(len(others), 2))
        if not (others and old.address and (better := await self._slow.find_better(old.address, others))):
            return
        if self._connection is not old or not old.is_open:
            better.close()
            return
        self._use(better)
        with contextlib.closing(old), contextlib.suppress(QuorateError):
            await old.request([b"HELLO"], self.attempt_timeout / 1e9)  # replies keep their order

    @restarted
    async def _learn_members(self, connection: Connection) -> None:
        """Keep the addresses up to date, so that the client works after its initial nodes have been replaced."""
        while connection.is_open:
            with contextlib.suppress(QuorateError):
                reply = await self._ask(connection, [b"QUORATE.STATUS"], self.env.clock.now() + self.attempt_timeout)
                status = msgspec.json.decode(reply, type=_Status)
                self._learn_keyspaces(status)
                if connection is self._connection and self._address is not None:
                    greeting = hello(self._user, self._password, self.connection_name)
                    self.route = Route(connection, self._address, self._tls, greeting)
                members = [address for peer in status.peers if (address := to_address(peer.address))]
                if not set(members) <= set(self._addresses):
                    self.env.rng.shuffle(members)  # so that clients spread over the other nodes if this one fails
                    given = [address for address in self._given if address not in members]
                    # Alternate: the given nodes may be gone, or may be the only reachable ones (NAT).
                    self._addresses = [one for pair in zip_longest(members, given) for one in pair if one is not None]
                    self._next = -1
            # Randomized, because after a failure many clients connect to a node at the same time.
            await asyncio.sleep(_MEMBERS_INTERVAL_S * (0.5 + self.env.rng.random()))

    @property
    def addresses(self) -> list[Address]:
        """The given addresses."""
        return self._given

    @property
    def address(self) -> Address | None:
        """The node that receives the requests; None while there is no connection."""
        return self._address if self._connection is not None and self._connection.is_open else None

    async def connect_to(self, address: Address, *, step_timeout: Duration | None = None) -> Connection:
        """Return a new connection to one node with this client's login. The caller closes it."""
        return await self._open(address, self._deadline(), step_timeout)

    def _next_address(self) -> Address:
        self._next += 1
        return self._addresses[self._next % len(self._addresses)]

    async def _open_member(self, address: Address, deadline: Instant) -> Connection:
        """Prefer another node to one that is in no cluster, because that holds requests back and knows no status."""
        connection = await self._open(address, deadline)
        with contextlib.ExitStack() as unused:
            unused.callback(connection.close)
            for other in [one for one in self._addresses if one != address and not connection.cluster_id]:
                soon = Instant(self.env.clock.now() + self.attempt_timeout // (len(self._addresses) - 1 or 1))
                with contextlib.suppress(QuorateError):
                    if (better := await self._open(other, min(deadline, soon))).cluster_id:
                        return better
                    better.close()
            if self._is_closed or not connection.is_open:
                raise Unreachable(f"the connection to {address} was closed; nothing was sent")
            unused.pop_all()
        return connection

    async def _open(self, address: Address, deadline: Instant, step_timeout: Duration | None = None) -> Connection:
        left_ns = deadline - self.env.clock.now()
        attempt = new_attempt(self.env.streams, step_timeout or self.attempt_timeout)
        try:
            async with self._obstacles.noted(address), asyncio.timeout(max(0, left_ns) / 1e9), attempt.limited():
                connection = await Connection.open(
                    attempt, address, user=self._user, password=self._password, tls=self._tls, name=self.connection_name
                )
                with contextlib.ExitStack() as failed:
                    failed.callback(connection.close)
                    self._identity.check(address, connection.cluster_id)
                    if self._database:
                        await connection.request([b"SELECT", b"%d" % self._database])
                    failed.pop_all()
        except ConnectionLost:
            hint = "a valid client certificate" if self._tls else "TLS (give `authority`)"
            why = f"it may need {hint}, or not be a Redis port"
            raise Unreachable(f"{address} closed the connection; {why}; nothing was sent") from None
        except TimeoutError, IndefiniteError:  # only the login was sent
            raise Unreachable(f"no answer from {address} during {attempt.step.value}; nothing was sent") from None
        if self._is_closed:
            connection.close()
            raise Unreachable("this client is closed; nothing was sent")
        return connection

    def _drop(self, connection: Connection | None) -> None:
        """Close a connection; the next attempt goes to another node."""
        if connection is not None:
            connection.close()
            if self._connection is connection:
                self._connection = None

    # -- administration and watches --------

    async def admin(self, args: list[bytes]) -> Any:
        """Send an administrative command once, to the leader if it needs the leader, else to any node."""
        if args[0] == b"STATUS" or args == [b"KEYSPACES"]:  # read-only, so they can be retried on another node
            return await self._read([b"QUORATE." + args[0], *args[1:]])
        if args[0] == b"KEEP":
            if self._renew_late is None:
                from quorate.client.late_renewals import LateRenewals  # most programs never need it

                self._renew_late = LateRenewals(
                    lambda one: self.ask_node(self._address or self._addresses[0], one)
                ).renew
            return [await self._renew_late(args[1:])]
        name = args[0] if args[0] == b"ACL" else b"QUORATE." + args[0]
        deadline = self._deadline()
        address = self._next_address()
        failure: QuorateError | None = None
        while True:
            try:
                with contextlib.closing(await self._open_member(address, deadline)) as connection:
                    return await self._ask(connection, [name, *args[1:]], deadline)
            except NotLeader as cause:
                failure, address = cause, await self._leader() or self._next_address()
            except Unreachable as cause:
                # That a node is down says less than that the others have no leader.
                failure, address = failure if isinstance(failure, NotLeader) else cause, self._next_address()
            failure = self._obstacles.explain(failure, self._addresses)
            if isinstance(failure, WrongSettings) or self.env.clock.now() + _RETRY_S * 1e9 >= deadline:
                raise failure
            await asyncio.sleep(_RETRY_S)

    async def ask_node(self, address: Address, args: list[bytes], deadline: Instant | None = None) -> Any:
        """Send a command once to one node, on a connection of its own."""
        deadline = deadline or self._deadline()
        with contextlib.closing(await self._open(address, deadline)) as connection:
            return await self._ask(connection, args, deadline)

    async def _leader(self) -> Address | None:
        """Return the leader's Redis address, or None if no node knows it."""
        status = msgspec.json.decode(await self._read([b"QUORATE.STATUS"]), type=_Status)
        return to_address(status.leader_address or "")

    async def watch(self, prefix: bytes, listener: Callable[[KeyChange | None], None]) -> Callable[[], None]:
        """Call a listener for every change."""
        return await (await self.watch_connection()).watch(prefix, listener)

    async def watch_connection(self) -> WatchConnection:
        """Return the connection that all watches share."""
        self.binding.check()
        deadline = self._deadline()
        async with self._connecting_watches:
            if self._watches is None or not self._watches.connection.is_open:
                self._watches = WatchConnection(await self._open_any(deadline), self.attempt_timeout / 1e9)
        return self._watches

    async def _open_any(self, deadline: Instant) -> Connection:
        # A random order: with `_next_address`, this connection and the other one could each return to a failed node.
        *others, last = self.rng.sample(self._addresses, len(self._addresses))
        for address in others:
            with contextlib.suppress(Unreachable):
                return await self._open(address, deadline)
        return await self._open(last, deadline)

    async def close(self) -> None:
        """Close all connections. Requests in flight fail with their known outcome; watches fail as lost."""
        self._is_closed = True
        self._opening.cancel()
        if self._leaving is not None:
            self._leaving.cancel()
        if self._member_updates is not None:
            self._member_updates.cancel()
        self._drop(self._connection)
        if self._watches is not None:
            self._watches.connection.close()
