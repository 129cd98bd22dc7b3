"""A campaign: movers, gateways and leaders fail between all steps of a move, while clients check every reply."""

import asyncio
import contextlib
import random

import pytest
from msgspec.structs import replace

from quorate.base.common.reply import plain
from quorate.kernel import LogIndex, milliseconds
from quorate.kernel.errors import DefiniteError, QuorateError, Refused
from quorate.node.server.moves import copier, mover
from quorate.node.server.routing import gate
from quorate.node.store import Command, KeyValueStore, MemoryBase, ReplyError, moves, range_calls
from quorate.node.store.state.page_space import PageSpace
from quorate.sim import World
from tests.searches import search
from tests.sim.moving import Moving, shop

pytestmark = pytest.mark.slow


class Faults:
    """Harms a node just before or after a step of the mover. Each kind of step gets its share of the faults."""

    def __init__(self, bed, rng, monkeypatch):
        self._bed, self._rng, self._calm_at = bed, rng, 0
        self._left_counts = {kind: rng.choice([0, 1, 1, 2]) for kind in ("write", "clean", *moves.Phase)}
        self._left_counts["frozen write"] = rng.randrange(3)
        self._late = []
        self.busy_until = 0
        ask, write, commit = mover.ask, copier.Target.write, copier.Indexer.commit

        async def harmed_ask(context, replica, args):
            kind = "clean" if args[0] != moves.RECORD else moves.msgspec.msgpack.decode(args[2], type=moves.Move).phase
            return await self._around(kind, context, lambda: ask(context, replica, args))

        async def harmed_write(target, writes):
            context = target.gateway._shared.context
            is_frozen = bed.cluster.servers[context.env.node].node.first.state.moves.closed
            await self._around("frozen write" if is_frozen else "write", context, lambda: write(target, writes))

        async def delayed_commit(indexer, one, send=None):
            """Report a timeout for a commit of the mover, and send it much later."""
            if copier.FENCE in one.writes and len(one.writes) > 1 and len(self._late) < 3 and rng.random() < 0.1:
                self._late.append(asyncio.create_task(self._later(lambda: commit(indexer, one))))
                raise mover.from_code("TIMEDOUT", "delayed")
            return await commit(indexer, one, send)

        monkeypatch.setattr(mover, "ask", harmed_ask)
        monkeypatch.setattr(copier.Target, "write", harmed_write)
        monkeypatch.setattr(copier.Indexer, "commit", delayed_commit)

    async def _later(self, step):
        await asyncio.sleep(self._rng.random() * 2)
        with contextlib.suppress(QuorateError):
            await step()

    async def _around(self, kind, context, step):
        rng, world = self._rng, self._bed.world
        if kind != "write" or rng.random() < 0.1:
            self.busy_until = world.now + milliseconds(30)
        if self._left_counts[kind] and world.now > self._calm_at and rng.random() < (0.1 if kind == "write" else 0.6):
            self._left_counts[kind] -= 1
            hosts = self._bed.cluster.hosts
            host = rng.choice([hosts[context.env.node - 1]] * 3 + hosts)
            how = rng.choice(["power", "power", "pause", "isolate", "slow"])
            if how == "slow":
                await asyncio.sleep(0.3)
            else:
                self._harm(host, how, world.now + rng.randrange(milliseconds(rng.choice([1, 10]))))
        return await step()

    def _harm(self, host, how, at):
        world = self._bed.world
        begin, end = {
            "power": (host.power_cut, host.restart),
            "pause": (host.pause, host.resume),
            "isolate": (lambda: world.partitions.isolate(host, self._bed.cluster.hosts), world.partitions.heal),
        }[how]
        self._calm_at = at + milliseconds(self._rng.choice([50, 800, 1500]))
        world.at(at, begin)
        world.at(self._calm_at, end)


class Load:
    """Clients that run until `is_over`."""

    def __init__(self, bed, rng, faults):
        self._bed, self._rng, self._faults = bed, rng, faults
        self.is_over = False
        self._sums = []

    async def _pause(self):
        """Be busy around the switch, and save processor time before it and during outages."""
        for _ in range(self._rng.randrange(1, 60)):
            await asyncio.sleep(self._rng.random() * 0.02)
            if self._bed.world.now < self._faults.busy_until:
                return

    def _command(self, tag):
        rng, number = self._rng, self._rng.randrange(10**6)
        text, hashed, listed = f"s:{rng.choice('adn')}{tag}{rng.randrange(6)}", f"s:h{tag}", f"s:l{tag}"
        return rng.choice(
            [
                ("SET", text, number),
                ("APPEND", text, number),
                ("DEL", text),
                ("GET", text),
                ("HSET", hashed, rng.randrange(700), number),
                ("HINCRBY", hashed, rng.randrange(700), 1),
                ("HDEL", hashed, rng.randrange(700)),
                ("RPUSH", listed, number),
                ("LPOP", listed, rng.choice([1, 1, 130])),
                ("MSET", text, number, f"s:z{tag}", number),
            ]
        )

    async def model(self, db, tag):
        """Return a client that compares each reply, and at the end all its keys, with a store that never moves."""
        store = KeyValueStore(MemoryBase())

        async def check(*words):
            args = [str(word).encode() for word in words]
            (expected,) = store.apply(LogIndex(store.applied_index + 1), 1, [Command(0, args)])
            assert not isinstance(expected, ReplyError)
            found, expected = await db.execute(*args), plain(expected)
            assert found == expected, f"{words[:3]} returned {found!r:.200}, not {expected!r:.200}"

        await check("HSET", f"s:h{tag}", *(word for number in range(700) for word in (number, number)))
        await check("RPUSH", f"s:l{tag}", *range(2_000))
        await check("MSET", *(word for number in range(40) for word in (f"s:k{tag}{number}", number)))

        async def run():
            while not self.is_over:
                await check(*self._command(tag))
                await self._pause()
            await check("MGET", *(f"s:{one}{tag}{number}" for one in "adnk" for number in range(40)), f"s:z{tag}")
            await check("HMGET", f"s:h{tag}", *range(700))
            await check("LRANGE", f"s:l{tag}", 0, -1)

        return run()

    async def count(self, db):
        """Increment a counter that all share. No sum occurs twice, and a read sees all that were returned before it."""

        async def transfer(tx):
            tx.put("s:{t}from", int(await tx.get("s:{t}from") or 0) - 1)
            tx.put("{t}to", int(await tx.get("{t}to") or 0) + 1)

        while not self.is_over:
            self._sums.append(await db.increment("s:counter"))
            await self._pause()
            seen = max(self._sums)
            assert int(await db.get("s:counter") or 0) >= seen, "a read was stale"
            await db.run(transfer)

    async def check_counts(self, db):
        assert sorted(self._sums) == list(range(1, int(await db.get("s:counter")) + 1)), "lost or repeated"
        assert -int(await db.get("s:{t}from")) == int(await db.get("{t}to")) == len(self._sums)

    async def pipeline(self, place):
        """Send commands without waiting for replies. Their effects keep their order, and refused ones have none."""
        key, sent, connection = b"s:p%d" % place, {}, None
        while not self.is_over:
            with contextlib.suppress(QuorateError, OSError):
                connection = connection if connection and connection.is_open else await self._bed.connect(place)
                for _ in range(2):
                    sent[len(sent)] = connection.send([b"RPUSH", key, b"%d" % len(sent)])
            await self._pause()
        replies = await asyncio.gather(*sent.values(), return_exceptions=True)
        found = [int(one) for one in await self._bed.db.execute("LRANGE", key, 0, -1)]
        assert len(found) == len(set(found)), "a write was repeated"
        answered = [number for number, reply in enumerate(replies) if isinstance(reply, int)]
        assert [number for number in found if isinstance(replies[number], int)] == answered, "lost or out of order"
        assert not [number for number in found if isinstance(replies[number], DefiniteError)]


def run_campaign(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(mover, "ROW_COUNT", rng.choice([20, 50]))

    async def main(bed):
        load, clients = Load(bed, rng, Faults(bed, rng, monkeypatch)), [await bed.client(place) for place in range(3)]
        work = [await load.model(db, f"{{{place}}}") for place, db in enumerate(clients[:2])]
        running = asyncio.gather(*work, *map(load.count, clients[1:]), *map(load.pipeline, range(3)))
        moving = asyncio.ensure_future(bed.move())
        await asyncio.wait([running, moving], timeout=120, return_when="FIRST_COMPLETED")
        await asyncio.sleep(0.5)
        load.is_over = True
        await running
        assert moving.done() and moving.result().state == "done"
        await load.check_counts(bed.db)
        await asyncio.sleep(3)
        assert not bed.stored_in_groups()
        assert not await bed.db.ranges("shop").check_pages()

    with World(seed) as world:
        Moving(world, shop(), group_count=1 + seed % 2).run(main)


@pytest.mark.parametrize("seed", search(range(1, 200), quick_count=1))
def test_no_write_is_lost_or_repeated_and_no_read_is_stale(seed, monkeypatch):
    run_campaign(seed, monkeypatch)


def wrap(owner, name, change):
    """Return a bug that replaces a function by `change(original, *args)`."""
    original = getattr(owner, name)
    return lambda patch: patch.setattr(owner, name, lambda *args, **options: change(original, *args, **options))


def ignore_pages_in_memory(change, pages, name):
    on_write, pages.on_write = pages.on_write, None if name in pages.dirty else pages.on_write
    page, pages.on_write = change(pages, name), on_write
    return page


def resume_in_reverse(resume, line):
    line._refused.reverse()
    resume(line)


def without_fence(patch):
    commit = copier.Commit
    patch.setattr(copier, "Commit", lambda *args: replace(commit(*args), compared=copier.Keys([])))


BUGS = {
    "the switch does not wait for the copy": lambda patch: patch.setattr(copier.Copier, "is_equal", True),
    "frozen keys accept writes": wrap(
        moves.Moves, "refuses", lambda refuses, self, *args: self.closed[0].has_moved and refuses(self, *args)
    ),
    "moved keys are still read": wrap(
        moves.Moves, "refuses", lambda refuses, self, *args: not self._store.is_querying and refuses(self, *args)
    ),
    "deletions are not copied": wrap(
        range_calls.MoveSource,
        "on_change",
        lambda on_change, self, change: change.kind != "put" or on_change(self, change),
    ),
    "a second change of a page is missed": wrap(PageSpace, "change", ignore_pages_in_memory),
    "late commits are not fenced": without_fence,
    "refused commands are repeated in another order": wrap(gate._Line, "_resume", resume_in_reverse),
}


@pytest.mark.parametrize("name", search(BUGS, quick_count=1))
def test_the_campaign_finds_a_planted_bug(name):
    with pytest.raises((AssertionError, Refused)):
        for seed in range(200):
            with pytest.MonkeyPatch.context() as patch:
                BUGS[name](patch)
                run_campaign(seed, patch)
