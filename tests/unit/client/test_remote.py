"""A remote client applies writes once and reports uncertain outcomes correctly. The nodes here follow a script."""

import asyncio
from collections.abc import Callable
from typing import Any

import hiredis
import pytest

from quorate.base.env import Address, Env
from quorate.client import Database, RemoteExecutor, SessionForgotten
from quorate.kernel import Duration, seconds
from quorate.kernel.errors import (
    ConnectionLost,
    DiskFull,
    NotLeader,
    Overloaded,
    Refused,
    TimedOut,
    TooLarge,
    Unreachable,
    UsageError,
)
from quorate.sim import World
from quorate.sim.env import make_env

PORT = 6379
Script = Callable[[list[bytes]], bytes | None]
"""Answers a request: bytes to send; b"" closes the connection; None sends no answer."""

STATUS = b'{"leader_address": null, "counters": {"groups": 1}}'


def bulk(data: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(data), data)


class Door(asyncio.Protocol):
    def __init__(self, script: Script, heard: list[list[bytes]]) -> None:
        self._script = script
        self._heard = heard
        self._reader = hiredis.Reader()
        self._is_silent = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport: Any = transport

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (request := self._reader.gets()) is not False:
            if request[0] == b"HELLO":
                self._transport.write(b"%0\r\n")
                continue
            if request[0] == b"QUORATE.STATUS":
                if not self._is_silent:
                    self._transport.write(bulk(STATUS))
                continue
            if request[:1] + request[2:3] == [b"QUORATE.ONCE", b"0"]:
                if not self._is_silent:
                    self._transport.write(b"+OK\r\n")  # a new session
                continue
            self._heard.append(request)
            answer = self._script(request)
            if answer == b"":
                self._transport.close()
            elif answer is not None:
                self._transport.write(answer)
            else:
                self._is_silent = True  # answers must keep their order


class Town:
    """Simulated hosts with scripted Redis ports, and a client."""

    def __init__(self, world: World, *scripts: Script, timeout_s: float = 3.0) -> None:
        self.world = world
        self.heard: list[list[bytes]] = []
        self.hosts = [world.host(f"n{number}") for number in range(len(scripts))]
        for host, script in zip(self.hosts, scripts, strict=True):
            host.start(lambda env, script=script: self._serve(env, script))
        addresses = [Address(host.ip, PORT) for host in self.hosts]
        self.executor = RemoteExecutor(make_env(world.lab), addresses, timeout=seconds(timeout_s))
        self.executor._next = -1
        self.db = Database(self.executor)

    async def _serve(self, env: Env, script: Script) -> None:
        await env.streams.listen(Address("", PORT), lambda: Door(script, self.heard))
        await asyncio.get_running_loop().create_future()

    def run(self, work: Any) -> Any:
        async def main() -> Any:
            await asyncio.sleep(0.1)
            return await work

        return self.world.run(main(), timeout=Duration(100 * 10**9))

    @property
    def keys(self) -> list[tuple[bytes, bytes]]:
        """Session and number of every write that a node received."""
        return [(request[1], request[2]) for request in self.heard if request[0] == b"QUORATE.ONCE"]


@pytest.fixture
def world() -> Any:
    with World(1) as made:
        yield made


def test_a_write_without_an_answer_is_retried_with_the_same_key_on_another_node(world: World) -> None:
    town = Town(world, lambda _request: b"", lambda _request: b":7\r\n")
    assert town.run(town.db.increment("n")) == 7
    assert len(town.keys) == 2
    assert town.keys[0] == town.keys[1]


def test_each_write_has_its_own_number_and_writes_run_concurrently(world: World) -> None:
    town = Town(world, lambda _request: b":1\r\n")

    async def main() -> None:
        await asyncio.gather(*(town.db.increment("n") for _ in range(5)))
        for _ in range(5):
            await town.db.increment("n")

    town.run(main())
    assert len(set(town.keys)) == 10
    sessions = {client for client, _ in town.keys}
    assert 1 < len(sessions) <= 5
    for session in sessions:
        numbers = [int(number) for client, number in town.keys if client == session]
        assert numbers == list(range(1, len(numbers) + 1))


def test_the_client_leaves_a_silent_node(world: World) -> None:
    town = Town(world, lambda _request: None, lambda _request: b":1\r\n")
    assert town.run(town.db.increment("n")) == 1
    assert world.now < 2 * 10**9


def test_the_client_leaves_a_silent_node_when_it_asks_for_keyspaces(world: World) -> None:
    """The first call on a keyspace once used all its time on one node, and then raised an indefinite error."""
    town = Town(world, lambda _request: None, lambda _request: b"*0\r\n")
    with pytest.raises(UsageError, match="there is no keyspace 'carts'"):
        town.run(town.db.keyspace("carts").get("k"))


def test_a_write_without_any_answer_may_have_happened(world: World) -> None:
    town = Town(world, lambda _request: None)
    with pytest.raises(TimedOut):
        town.run(town.db.put("k", "v"))


def test_a_write_did_not_happen_if_no_node_was_reached(world: World) -> None:
    town = Town(world, lambda _request: None)
    town.hosts[0].crash()
    with pytest.raises(Unreachable):
        town.run(town.db.put("k", "v"))
    assert town.heard == []


def test_a_read_without_an_answer_cannot_happen_later(world: World) -> None:
    """A `get` without a majority once raised an indefinite error."""
    town = Town(world, lambda _request: None)
    with pytest.raises(Unreachable, match="no node answered in time; nothing was changed"):
        town.run(town.db.get("k"))


def test_a_refusal_says_nothing_about_an_earlier_attempt(world: World) -> None:
    """The full disk of the second node was once reported although the first node might have applied the write."""
    town = Town(world, lambda _request: b"", lambda _request: b"-DISKFULL no space\r\n")
    with pytest.raises(ConnectionLost):
        town.run(town.db.put("k", "v"))
    fresh = Town(World(2), lambda _request: b"-DISKFULL no space\r\n")
    with fresh.world, pytest.raises(DiskFull):
        fresh.run(fresh.db.put("k", "v"))


def test_a_node_that_does_not_know_the_leader_is_retried(world: World) -> None:
    answers = [b"-NOTLEADER x\r\n", b"-NOTLEADER x\r\n", b":1\r\n"]
    town = Town(world, lambda _request: answers.pop(0))
    assert town.run(town.db.increment("n")) == 1
    town = Town(World(2), lambda _request: b"-NOTLEADER the leader changed\r\n", timeout_s=0.5)
    with town.world, pytest.raises(NotLeader):
        town.run(town.db.increment("n"))


def test_an_expired_session_is_replaced_unless_a_write_may_have_happened(world: World) -> None:
    def forgets(request: list[bytes]) -> bytes:
        return b":1\r\n" if request[2] == b"1" else b"-SESSION the session is unknown\r\n"

    town = Town(world, forgets)

    async def twice() -> None:
        await town.db.increment("n")
        await town.db.increment("n")

    town.run(twice())
    assert [number for _, number in town.keys] == [b"1", b"2", b"1"]
    assert town.keys[0][0] != town.keys[2][0]

    answers = [b":1\r\n", b"", b"-SESSION the session is unknown\r\n", b":5\r\n"]
    doubtful = Town(World(2), lambda _request: answers.pop(0))

    async def doubt() -> None:
        await doubtful.db.increment("n")
        with pytest.raises(SessionForgotten):
            await doubtful.db.increment("n")
        assert await doubtful.db.increment("n") == 5

    with doubtful.world:
        doubtful.run(doubt())


def test_invalid_resp_closes_the_connection(world: World) -> None:
    answers = [b"\x00garbage\r\n", b":3\r\n"]
    town = Town(world, lambda _request: answers.pop(0))
    assert town.run(town.db.increment("n")) == 3


def test_a_client_survives_the_loss_of_its_only_given_node(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """The current node reports the other members."""
    town = Town(world, lambda _request: b":1\r\n", lambda _request: b":2\r\n")
    peer = f'{{"address": "{town.hosts[1].ip}:{PORT}"}}'
    status = f'{{"leader_address": null, "counters": {{"groups": 1}}, "peers": [{peer}]}}'
    monkeypatch.setitem(globals(), "STATUS", status.encode())
    executor = RemoteExecutor(make_env(world.lab), [Address(town.hosts[0].ip, PORT)], timeout=seconds(3))

    async def main() -> list[int]:
        db = Database(executor)
        first = await db.increment("n")
        town.hosts[0].crash()
        return [first, await db.increment("n")]

    assert town.run(main()) == [1, 2]


def test_a_closed_client_sends_nothing(world: World) -> None:
    town = Town(world, lambda _request: b":1\r\n")

    async def main() -> None:
        await town.db.increment("n")
        await town.db.close()
        with pytest.raises(Unreachable, match="closed"):
            await town.db.increment("n")

    town.run(main())
    assert len(town.heard) == 1


def test_changes_come_with_key_kind_and_revision(world: World) -> None:
    def watched(request: list[bytes]) -> bytes:
        assert request == [b"QUORATE.WATCH", b"w/"]
        change = b">6\r\n" + b"".join(map(bulk, (b"quorate.change", b"w/", b"put", b"w/1"))) + b":42\r\n:0\r\n"
        return b"%0\r\n" + change

    town = Town(world, watched)

    async def main() -> Any:
        changes = town.db.watch("w/")
        first = await anext(changes)
        town.hosts[0].crash()
        with pytest.raises(ConnectionLost, match="missed"):
            await asyncio.wait_for(anext(changes), 60)
        return first

    found = town.run(main())
    assert (found.key, found.kind, found.revision) == (b"w/1", "put", 42)
    assert town.executor._watches._listeners == {}


def test_a_watch_ends_when_its_node_cannot_follow_the_cluster_any_longer(world: World) -> None:
    """A node that was removed or lost its majority keeps the connection open, but would never report a change."""
    town = Town(world, lambda request: b"%0\r\n" if request[0] == b"QUORATE.WATCH" else b"-UNREACHABLE no majority\r\n")

    async def main() -> None:
        async with town.db.watch() as changes:
            with pytest.raises(ConnectionLost, match="missed"):
                await asyncio.wait_for(anext(changes), 20)

    town.run(main())


def test_watches_share_a_connection_until_the_last_one_of_a_prefix_ends(world: World) -> None:
    town = Town(world, lambda _request: b"%0\r\n")

    async def main() -> None:
        async with town.db.watch("a"):
            async with town.db.watch("a"), town.db.watch("b"):
                pass
            await asyncio.sleep(1)
            assert town.heard[3:] == [[b"QUORATE.UNWATCH", b"b"]]
        await asyncio.sleep(1)
        assert town.heard[4:] == [[b"QUORATE.UNWATCH", b"a"]]

    town.run(main())


def test_the_client_leaves_a_silent_node_even_if_its_callers_give_up_first(world: World) -> None:
    """Renewals of a short lease are such callers."""
    town = Town(world, lambda _request: None, lambda _request: b":1\r\n")

    async def main() -> int:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(town.db.increment("k"), 0.3)
        await asyncio.sleep(1)
        return await asyncio.wait_for(town.db.increment("k"), 0.3)

    assert town.run(main()) == 1


def test_a_watch_tries_the_next_node(world: World) -> None:
    town = Town(world, lambda _request: None, lambda _request: b"-ERR no\r\n")
    town.hosts[0].crash()
    with pytest.raises(Refused, match="no"):
        town.run(anext(town.db.watch()))


def test_keys_and_values_must_be_bytes_str_or_int(world: World) -> None:
    town = Town(world, lambda _request: b":1\r\n")
    for wrong in (None, 1.5, True, ["x"]):
        with pytest.raises(UsageError, match="bytes, str or int"):
            town.run(town.db.put(wrong, "v"))  # type: ignore[arg-type]
    assert town.heard == []


def test_waiting_for_other_writes_counts_towards_the_timeout(world: World) -> None:
    """Regression: with 500 concurrent writes and no answer, the last one failed after eight timeouts."""
    town = Town(world, lambda _request: None, timeout_s=1.0)

    async def main() -> list[BaseException]:
        return await asyncio.gather(*(town.db.put("k", "v") for _ in range(200)), return_exceptions=True)  # type: ignore[return-value]

    errors = town.run(main())
    assert world.now < 2 * 10**9
    assert {type(error) for error in errors} == {TimedOut, ConnectionLost, Overloaded}


def test_an_argument_that_is_too_long_is_not_sent(world: World) -> None:
    """Regression: it ended the connection, and with it the requests of others."""
    town = Town(world, lambda _request: b":1\r\n")
    with pytest.raises(TooLarge, match="30000000 bytes; the limit is 22020096, and 20971520 for a stored value"):
        town.run(town.db.put("k", bytes(30_000_000)))
    assert town.heard == []


def test_a_client_of_another_event_loop_is_refused(world: World) -> None:
    """Regression: its calls waited forever."""
    town = Town(world, lambda _request: b":1\r\n")
    town.run(town.db.increment("n"))
    with pytest.raises(UsageError, match="another event loop"):
        asyncio.run(town.db.get("k"))
