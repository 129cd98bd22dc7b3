"""Runs the workflows of a seed under its faults, beside a real PostgreSQL, and asks the model.

`python -m tests.sim.workflows.trial SEED…` prints the broken rules. Seeds below 168 also run on release 0.6.0.
"""

import asyncio
import contextlib
import json
import logging
import sys
import time

import asyncpg
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.kernel.errors import QuorateError, Refused
from quorate.services import Limit
from quorate.services.workflows import Undo, current_step, parallel, patched, signal, sleep, step, workflow
from quorate.sim import World
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets
from tests.sim.workflows.model import Call, Facts, violations
from tests.sim.workflows.plans import TIMEOUT_S, Action, scenario_of, walk

try:
    from quorate.races.cluster import Fleet
except ModuleNotFoundError:  # release 0.6.0
    from quorate.lab.simulated.fleet import Fleet

LEASE_S = 3
QUIET_S = 20
WAIT_S_MAX = 240


def schema(url):
    tables = sa.MetaData()
    sa.Table("ledger", tables, sa.Column("name", sa.Text), sa.Column("amount", sa.Integer))
    ticket_tables(tables)
    tables.create_all(sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool))


class Code:
    """The workflows of one process. Steps tell the trial what they do."""

    def __init__(self, trial, db):
        self.trial = trial
        self.is_old = trial.is_code_old
        self.engine = create_async_engine(trial.postgres.url.replace("postgresql:", "postgresql+asyncpg:"))
        use_tickets(self.engine, db)
        once = exactly_once(self.engine)

        async def call(name: str, seconds: float = 0, is_flaky: bool = False) -> None:
            trial.facts_of(name).calls.append(Call(name, current_step().key, time.time()))
            await asyncio.sleep(seconds)
            if is_flaky and current_step().number == 1:
                raise OSError("try again")

        async def take_back(name: str, *_rest: object) -> None:
            trial.facts_of(name).undone.append(name)

        async def charge(name: str, seconds: float, is_flaky: bool) -> None:
            await self.book(name, 1)
            await call(name, seconds, is_flaky)

        async def refund(name: str, *_rest: object) -> None:
            if current_step().undoes.has_succeeded:
                await self.book(name, -1)

        async def fail() -> None:
            raise Undo("declined")

        async def run(actions: list[Action]) -> None:
            await self.perform(actions)

        options = {"attempts": 20, "delays": [1]}
        undo_steps = step(take_back, **options), step(once(refund), **options)
        if trial.scenario.has_limits:
            options |= {"group": lambda name, *_: name.partition("-")[0], "group_limit": Limit(concurrency=2)}
        self.plain, self.failure = step(call, **options), step(fail)
        self.undoable = step(call, name="undoable", undo=undo_steps[0], **options)
        self.rows = step(once(charge), undo=undo_steps[1], **options)
        self.flow, self.part = workflow(name="flow")(run), workflow(name="part")(run)
        self.timed = workflow(name="timed", timeout=TIMEOUT_S)(run)

    async def book(self, name, amount):
        async with self.engine.begin() as sql:
            await sql.execute(sa.text(f"INSERT INTO ledger VALUES ('{name}', {amount})"))

    async def perform(self, actions):
        for action in actions:
            name = action.name
            match action.kind:
                case "plain" | "undoable" | "rows":
                    await getattr(self, action.kind)(name, action.seconds, action.is_flaky)
                case "sleep":
                    await sleep(action.seconds)
                case "wait":
                    await self.plain(f"{name} {'arrived' if await signal(name, within=action.seconds) else 'missed'}")
                case "patch":  # both versions make the same calls up to the sleep
                    pays_first = not self.is_old and patched(name)
                    await self.plain(f"{name} {'bill' if pays_first else 'accept'}")
                    await sleep(action.seconds)
                    if not pays_first:
                        await self.plain(f"{name} bill")
                case "fan":
                    await parallel(self.perform, action.parts)
                case "child":
                    await self.part(action.parts[0])
                case "failure":
                    await self.failure()
                case "undo":
                    raise Undo("on purpose")
                case _ if self.trial.is_fixed():
                    await self.plain(name)
                case _:
                    raise (KeyError if action.kind == "typo" else NameError)(name)


class Trial:
    """One worker at a time, so that each fault hits all runs."""

    def __init__(self, world, scenario):
        self.scenario = scenario
        self.postgres = world.postgres(schema=schema)
        self.fleet = Fleet(world)
        self.facts = {}
        self.is_code_old = False
        self._fixed = []
        self.is_fixed = lambda: bool(self._fixed)

    def facts_of(self, name):
        return self.facts[name.partition("-")[0]]

    async def work(self, db):
        code, places = Code(self, db), 2 if "full worker" in self.scenario.faults else 100
        steps = (code.plain, code.undoable, code.rows) * self.scenario.has_limits
        db.workflow_worker(code.flow, code.timed, code.part, *steps, lease=LEASE_S, concurrency=places)

    async def main(self, db):
        await self.postgres.ready()
        self.code, runs = Code(self, db), {}
        [self.host] = self.fleet.start(self.work)
        await asyncio.sleep(3)
        for plan in self.scenario.plans:
            self.facts[plan.id] = facts = Facts(0)
            runs[plan.id] = await db.start(self.code.timed if plan.has_timeout else self.code.flow, plan.actions)
            facts.started_at = time.time()
        await asyncio.gather(self.disturb(), *(self.use(plan, runs[plan.id]) for plan in self.scenario.plans))
        await self.wait_for_rest(runs.values())
        await self.cancel_paused(db, runs)
        await self.wait_for_rest(runs.values())
        await self.collect(db, runs)
        return [
            (rule, f"{plan.id} with {' and '.join(self.scenario.faults)}: {text}")
            for plan in self.scenario.plans
            for rule, text in violations(plan, self.facts[plan.id], self.scenario.faults)
        ]

    async def disturb(self):
        await asyncio.sleep(self.scenario.fault_at)
        for fault in self.scenario.faults:
            if fault == "postgresql":
                await self.fleet.strike("crash", self.postgres.host, length_s=9)
            elif fault == "cluster":
                await self.replace(self.fleet.cluster.hosts, 6)
            elif fault == "old worker":
                for self.is_code_old in (True, False):
                    await self.replace([self.host], 0)
                    await asyncio.sleep(8)
            for _ in range({"kill": 1, "two kills": 2}.get(fault, 0)):
                # Rows still commit for a while, but the cluster does not hear of them.
                self.fleet.world.partitions.isolate(self.host, self.fleet.cluster.hosts)
                await asyncio.sleep(1.5)
                self.fleet.world.partitions.heal()
                await self.replace([self.host], 1)
                await asyncio.sleep(LEASE_S + 1)

    async def replace(self, hosts, after_s):
        for host in hosts:
            host.crash()
        await asyncio.sleep(after_s)
        for host in hosts:
            host.restart()

    async def use(self, plan, run):
        facts = self.facts[plan.id]

        async def send(name):
            async with self.code.engine.begin() as sql:
                await run.signal_in(await connection_of(sql), name, key=name)
            facts.sent_at[name] = time.time()

        calls = [at(moment, send, name) for name, moment in plan.signal_times.items()]
        if plan.cancel_at is not None:
            calls.append(at(plan.cancel_at, self.cancel, plan, run))
        await asyncio.gather(*calls)

    async def cancel(self, plan, run):
        with contextlib.suppress(Refused):  # it has ended
            await run.cancel()
            self.facts[plan.id].cancelled_at = self.facts[plan.id].cancelled_at or time.time()

    async def wait_for_rest(self, runs):
        """Wait until no run is running, or none has done anything for a long time."""
        count, rested_s = None, 0
        for _ in range(0, WAIT_S_MAX, 2):
            await asyncio.sleep(2)
            before, count = count, sum(len(facts.calls) + len(facts.undone) for facts in self.facts.values())
            rested_s = rested_s + 2 if before == count else 0
            with contextlib.suppress(QuorateError):
                if rested_s > QUIET_S or "running" not in [await run.status() for run in runs]:
                    return

    async def cancel_paused(self, db, runs):
        """Do what a person would: deploy the fix, cancel the order, and resume whatever is still paused."""
        for first, _ in [pair async for pair in self.all_runs(db) if pair[1].status == "paused"]:
            facts = self.facts_of(first)
            facts.paused_count += 1
            facts.undone_while_paused = list(facts.undone)
        for plan in self.scenario.plans:
            if self.facts[plan.id].paused_count:
                await self.cancel(plan, runs[plan.id])
        await asyncio.sleep(5)
        self._fixed.append(True)
        for _, info in [pair async for pair in self.all_runs(db) if pair[1].status == "paused"]:
            with contextlib.suppress(Refused):
                await db.workflow_run(info.address.workflow, info.address.id).resume()

    async def all_runs(self, db):
        """Yield the name of the first action of each run, and its state."""
        for name in ("flow", "timed", "part"):
            async for info in db.workflow_runs(name):
                ([actions], _) = await db.workflow_run(name, info.address.id).arguments()
                yield actions[0]["name"], info

    async def collect(self, db, runs):
        succeeded = {first async for first, info in self.all_runs(db) if info.parent and info.status == "succeeded"}
        for plan in self.scenario.plans:
            facts, run = self.facts[plan.id], runs[plan.id]
            facts.status = await run.status()
            facts.waits_began_at = {one.name: one.started_at for one in await run.steps() if one.kind == "signal"}
            children = [one for one, _ in walk(plan.actions) if one.kind == "child"]
            facts.succeeded_children = {one.name for one in children if one.parts[0][0].name in succeeded}
        sql = await asyncpg.connect(self.postgres.url)
        for name, amount in await sql.fetch("SELECT name, amount FROM ledger ORDER BY amount"):
            self.facts_of(name).rows.setdefault(name, []).append(amount)
        await sql.close()


async def at(moment, function, *args):
    """Call a function after some seconds, and again until it has an answer."""
    await asyncio.sleep(moment)
    while True:
        with contextlib.suppress(QuorateError, OSError, sa.exc.DBAPIError, asyncpg.PostgresError):
            return await function(*args)
        await asyncio.sleep(0.3)


def run_trial(seed):
    """Return the rules that a seed breaks, each with what has happened."""
    with World(seed, patch=True) as world:
        trial = Trial(world, scenario_of(seed))
        return trial.fleet.run(trial.main, timeout_s=3 * WAIT_S_MAX)


if __name__ == "__main__":
    logging.disable()
    for word in sys.argv[1:]:
        print(json.dumps([int(word), run_trial(int(word))]), flush=True)
