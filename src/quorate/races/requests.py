"""Proves plain functions: `race` tries every order of their points, and `crash` a fault at each point."""

import dataclasses
import functools
import inspect
import re
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, groupby
from typing import Final

from quorate.api import shared_client
from quorate.kernel import SECOND
from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import UsageError
from quorate.races.bounds import RaceSearch
from quorate.races.card import FAULTS, INVARIANT, ONCE, ONCE_OR_NEVER, OTHER_SCHEDULES, SERIAL, Card, Refutation
from quorate.races.comparison import Comparison, Difference, Mismatch, Observation, Reference
from quorate.races.cures import crash_cure, explain, find_race, marks_of, shown, title_of
from quorate.races.details import Details, varying_names
from quorate.races.django_templates import compiled_templates
from quorate.races.fixtures import Fixtures
from quorate.races.forks import Missing, NoVerdict, in_child, in_grandchild
from quorate.races.id_flow import IdFlow
from quorate.races.interleaving import Interleaving, Plan, Trace
from quorate.races.orders import Order, Sleepers
from quorate.races.outcomes import Outcome, result_of
from quorate.races.real.access import Login, RealAccess
from quorate.races.refusals import Refusals, has_effect
from quorate.races.serial_orders import serial_orders
from quorate.races.simulated_node import load_node
from quorate.races.source import RUN_COUNT, Scenario, call_plain, describe
from quorate.races.stage import NODE, URL, Stage
from quorate.races.stand_ins import StandIns
from quorate.races.wording import crash_sentences, race_sentences

REAL_S_MAX: Final = 300
# Three requests have this many serial orders.
_RECHECK_COUNT_MAX: Final = 6

_FIRST_SERIAL: Final = Plan(is_serial=True)
_NO_MISMATCH: Final = Mismatch({}, Counter())
_EXPIRY_READS: Final = ("TTL ", "PTTL ", "EXPIRETIME ", "PEXPIRETIME ")
_LOOSE: Final = {"token": "tokens are renamed in", "time": "times may differ by the duration of a run in"}
Request = Callable[..., object]
# The requests that a serial order leaves out.
_Absent = tuple[str, ...]


def race(
    *requests: Request,
    invariant: Request | None = None,
    setup: Request | None = None,
    outside: Mapping[str, Callable[[], object]] | None = None,
    ignore: Sequence[str] = (),
    runs: int = RUN_COUNT,
    switches: int | None = None,
    schedule: str | None = None,
    redis: str | Sequence[str] = (),
    allow_database: str | Sequence[str] = (),
    retry_conflicts: bool = True,
) -> Card:
    """Run up to three functions at once, with their tasks, in every order of their statements: `race(a, b).check()`.

    Each run begins with the test's rows, keys and objects. What it changes in a real server is put back.

    Args:
        requests: Plain functions without arguments, except for `db`. A single one races with its tasks.
        invariant: Called after each run; see `Scenario`, also for `setup`, `outside`, `ignore` and `runs`.
        setup: Called once before the runs, in the simulation.
        outside: Dotted name of a global → class of its stand-in.
        ignore: What need not be as in a serial order, such as "shop_order.number".
        runs: The verdict is "unknown" if the search needs more.
        switches: Try only the orders that interrupt a request or task at most this many times.
        schedule: Replay only this order, as a card prints it.
        redis: The URL of each real Redis database that the runs may change.
        allow_database: The name of a real PostgreSQL database to use although it lacks "test".
        retry_conflicts: Make a request again if it raises a serialization failure. With False, that failure refutes.
    """
    scenario = Scenario(
        kind="race",
        invariant=invariant,
        setup=setup,
        outside=outside or {},
        ignore=ignore,
        runs=runs,
        switches=switches,
        retry_conflicts=retry_conflicts,
        redis=redis,
        allow_database=allow_database,
    )
    return prove_requests(_title(requests), requests, scenario, schedule)


def crash(
    request: Request,
    *,
    retry: bool = False,
    invariant: Request | None = None,
    setup: Request | None = None,
    outside: Mapping[str, Callable[[], object]] | None = None,
    ignore: Sequence[str] = (),
    runs: int = RUN_COUNT,
    schedule: str | None = None,
    redis: str | Sequence[str] = (),
    allow_database: str | Sequence[str] = (),
) -> Card:
    """Kill the process of a function, and those of its tasks, at each statement: `crash(buy).check()`.

    With `retry`, a request that has failed is made again, and must take effect exactly once. See `race` for the rest.
    """
    scenario = Scenario(
        kind="crash",
        retry=retry,
        invariant=invariant,
        setup=setup,
        outside=outside or {},
        ignore=ignore,
        runs=runs,
        redis=redis,
        allow_database=allow_database,
    )
    return prove_requests(_title([request]), [request], scenario, schedule)


def _title(requests: Sequence[Request]) -> str:
    for one in requests:
        if not callable(one) or inspect.iscoroutinefunction(one):
            raise UsageError(f"a request must be a plain function, such as `lambda: buy(1)`, got {one!r}")
    return ", ".join(
        getattr(getattr(one, "func", one), "__name__", "request").replace("<lambda>", "request") for one in requests
    )


def prove_requests(
    target: str,
    requests: Sequence[Request],
    scenario: Scenario,
    schedule: str | None,
    *,
    is_empty: bool = False,
    make_proof: "Callable[..., _Proof] | None" = None,
    likely_login: Login | None = None,
) -> Card:
    """Return the card of the kind "race" or "crash". The cluster begins empty, or with the fixtures of the test."""
    is_race = scenario.kind == "race"
    if not 1 <= len(requests) <= (3 if is_race else 1):
        raise UsageError(
            f"the kind {scenario.kind} needs {'one to three requests' if is_race else 'one'}, got {len(requests)}"
        )
    if inspect.iscoroutinefunction(scenario.invariant):
        raise UsageError("the invariant of a plain function must be a plain function too")
    claims = [] if "*" in scenario.ignore else [SERIAL if is_race else ONCE if scenario.retry else ONCE_OR_NEVER]
    if not (claims := claims + [INVARIANT] * bool(scenario.invariant)):
        raise UsageError('ignore=["*"] needs an invariant; otherwise nothing is checked')
    plan = None if schedule is None else _plan_of(schedule, is_race=is_race)
    if plan is not None and plan.fault[0] in ("drop", "refuse") and not scenario.invariant:
        raise UsageError(f"the schedule {schedule!r} needs an invariant; otherwise nothing is checked")
    card, fixtures = Card(target, scenario.kind, dict.fromkeys(claims, 0)), Fixtures(is_empty=is_empty)
    make_proof = make_proof or _Proof
    with RealAccess(redis=scenario.redis, allow_database=scenario.allow_database) as access:
        access.open_redis()
        access.open_default()
        if likely_login is not None:
            access.open_ahead(likely_login)
        try:
            while True:
                if fixtures.needs_node:
                    load_node()
                try:
                    return in_child(
                        lambda: make_proof(card, requests, scenario, Stage(fixtures, access)).search(plan),
                        timeout_s=REAL_S_MAX,
                    )
                except Missing as missing:
                    [store] = missing.args
                for keeper in access.keepers:
                    keeper.undo_all()
                if isinstance(store, Login):
                    access.open_database(store)
                elif store == NODE:
                    fixtures.needs_node = True
                else:
                    fixtures.copy(fixtures.clients[store])
        except NoVerdict as obstacle:
            return dataclasses.replace(card, obstacle=str(obstacle))


def _plan_of(schedule: str, *, is_race: bool) -> Plan:
    if not is_race and (fault := re.fullmatch(r"(crash|drop|refuse)@(\d{1,4})", schedule)):
        return Plan(fault=(fault[1], int(fault[2])))
    parts = [re.fullmatch(r"(t?[\d.]+)x(\d{1,4})", part.strip()) for part in schedule.split(",") if schedule]
    if not all(parts) or (parts and not is_race):
        raise UsageError(f"a schedule must look like {'1x2,2x4,1x2' if is_race else 'crash@3'}, got {schedule!r}")
    return Plan(tuple(part[1] for part in parts if part for _ in range(int(part[2]))))


class _Proof:
    def __init__(self, card: Card, requests: Sequence[Request], scenario: Scenario, stage: Stage) -> None:
        self._card, self._scenario = card, scenario
        self._requests = [functools.partial(call_plain, one, lambda: shared_client(URL)) for one in requests]
        self._stage = stage
        self._stage.prepare(scenario)
        self._stand_ins = StandIns(self._stage.points, scenario.outside)
        self._stage.before.update(self._stand_ins.records())
        self._comparison = Comparison(scenario.ignore, self._stage.before)
        # The serial orders that have run, by their beginnings, and the makers of further ones.
        self._references: defaultdict[_Absent, dict[Order, Reference]] = defaultdict(dict)
        self._repetitions: dict[tuple[_Absent, Order], Plan] = {}
        self._further_orders: dict[_Absent, Iterator[Order]] = {}
        self._refusals = Refusals()
        self._spare_run: Trace | None = None
        self._id_flow = IdFlow()
        self._left_out: set[str] = set()
        self._details: set[Details] = set()
        self._notes: set[str] = set()
        self._has_effect, self._ending = False, ""
        # The tasks, and the requests and threads that have done more than begin and end.
        self._rivals: set[str] = set()
        # The requests, and "t" for tasks, that have failed in every run.
        self._failing: dict[str, str] | None = None

    def search(self, plan: Plan | None) -> Card:
        card = self._card
        try:
            self._warm_up()
            (self._race if card.kind == "race" else self._crash)(plan)
        except NoVerdict as obstacle:
            card.obstacle = str(obstacle)
        if not card.obstacle and not card.refuted:
            for actor, error in (self._failing or {}).items():
                card.obstacle = (
                    card.obstacle or f"{'a task' if actor == 't' else title_of(actor)} fails in every run: {error}"
                )
            if not self._has_effect and not card.obstacle:
                card.obstacle = f"no run has written or sent anything; {self._ending}"
            card.obstacle = card.obstacle or self._lack_of_rivals()
        if not card.refuted:
            if plan is not None:
                self._left_out.add(OTHER_SCHEDULES)
            for kind, words in _LOOSE.items():
                if names := self._comparison.loose[kind] - self._comparison.left_out:
                    self._notes.add(f"{words} {', '.join(sorted(names))}")
            card._left_out += sorted([*self._left_out, *self._uncompared_values()])
        card._remarks += [("note", note) for note in sorted(self._notes)]
        return card

    def _lack_of_rivals(self) -> str:
        """Return why a race has compared only serial orders, or ""."""
        if self._card.kind != "race" or len(self._rivals) != 1:
            return ""
        return (
            f"nothing has raced with {title_of(min(self._rivals))}: no task has run, and no other request has used a "
            f"store; {self._ending}. To race a request with itself, give it twice"
        )

    def _warm_up(self) -> Trace:
        """Import what the first serial order imports, and return that run. If it is nothing, the run is used again."""
        trace = self._timed(_FIRST_SERIAL)
        self._stage.warm_up(trace.modules, trace.templates)
        if not trace.modules:
            self._spare_run = trace
        return trace

    def _uncompared_values(self) -> Iterator[str]:
        comparison = self._comparison
        if names := ", ".join(sorted(comparison.left_out)):
            yield f"what follows from time or chance is not compared in {names}"
        if names := ", ".join(sorted(comparison.chosen_ids)):
            yield f"the numbers in {names}: the code seems to choose them, but they were renamed like ids of a sequence"
        varying = sorted(one for one in varying_names(self._details) if not comparison.is_ignored(one))
        if varying and self._card.kind == "race":
            yield f"messages of exceptions and headers are not compared, and these vary: {', '.join(varying)}"

    def _race(self, plan: Plan | None) -> None:
        orders = RaceSearch(self._scenario.switches)
        for beginning, sleepers in orders if plan is None else [plan[:2]]:
            if self._is_mirrored(beginning):
                continue
            trace = self._run(Plan(beginning, sleepers, retries_conflicts=self._scenario.retry_conflicts))
            wrong = self._compare_race(trace) if SERIAL in self._card.tested else _NO_MISMATCH
            schedule = ",".join(f"{actor}x{len(list(steps))}" for actor, steps in groupby(trace.order))
            if self._judge(trace, wrong, schedule):
                self._explain(trace, wrong)
                return
            if plan is None:
                orders.learn(beginning, trace.moves, self._compared_ids(trace))
        if orders.is_cut:
            self._card._switch_count_max = self._scenario.switches

    def _is_mirrored(self, _beginning: Order) -> bool:
        """Return whether an order only exchanges the requests of another one. Two calls of a function may differ."""
        return False

    def _compared_ids(self, trace: Trace) -> set[str]:
        if self._scenario.invariant:  # it can see all of them
            return {name for move in trace.moves for name in move.access.draws}
        return self._id_flow.compared(trace.events)

    def _explain(self, trace: Trace, wrong: Mismatch) -> None:
        card = self._card
        units = [unit for unit, _ in groupby(actor.partition(".")[0] for actor in trace.order)]
        if len(units) == len(set(units)):
            card._finding = f"Failure: {next(iter(card.refuted.values())).violation}."
            card._remarks.append(("note", "the requests ran one after the other, so the failure needs no race"))
            return
        card._finding = race_sentences(trace, wrong)
        if pair := find_race(trace, wrong.differences):
            card._remarks += explain(pair, trace.told_events)
            card._marks = marks_of(pair, [one for one in trace.told_events if one.point.text or one.remark])

    def _reference(self, beginning: Order, sleepers: Sleepers, absent: _Absent = ()) -> Trace:
        """Add a serial order to the references."""
        plan = Plan(beginning, sleepers, is_serial=True, absent=absent)
        trace = self._run(plan)
        self._repetitions[absent, beginning] = plan._replace(is_shifted=True)
        repeated = self._run(self._repetitions[absent, beginning])
        if [one.place for one in trace.points] != [
            one.place for one in repeated.points
        ] and self._card.tested.keys() != {INVARIANT}:
            raise NoVerdict(
                "the code takes another path some seconds later, or with other random numbers; "
                'fix that choice in the test, or use an invariant with ignore=["*"]'
            )
        self._id_flow.learn(trace.points, repeated.points)
        self._refusals.learn(trace)
        self._refusals.learn(repeated)
        observations = [self._observe(trace, absent), self._observe(repeated, absent)]
        reference = self._comparison.reference(observations)
        if reference.has_varying_fractions:
            # Two more runs show how fast they follow the clock; see `Template`.
            paced = [self._observe(self._timed(own), absent) for own in (plan, plan._replace(is_slow=True))]
            reference = self._comparison.reference([observations[0], *paced, observations[1]], is_paced=True)
        self._references[absent][beginning] = reference
        return trace

    def _observe(self, trace: Trace, absent: _Absent = ()) -> Observation:
        if self._card.kind != "race":
            return Observation(_effects(trace.outcome), trace.spans)
        answers = Counter(filter(None, (result_of(trace.outcome, request) for request in absent)))
        return Observation(trace.outcome - answers if absent else trace.outcome, trace.spans)

    def _serial_orders(self, absent: _Absent) -> Iterator[Order]:
        """Return an iterator that runs the serial orders which have not run yet."""
        if absent not in self._further_orders:
            self._further_orders[absent] = serial_orders(
                lambda beginning, sleepers: self._reference(beginning, sleepers, absent).moves
            )
        return self._further_orders[absent]

    def _compare_race(self, trace: Trace) -> Mismatch:
        """Compare with the serial orders of all requests, and then with those of the ones that were not refused."""
        mismatch = self._compare(trace, self._serial_orders(()))
        refused = self._refusals.refused(trace) if mismatch.differences else ()
        if refused and not self._compare(trace, self._serial_orders(refused), refused).differences:
            self._notes.add("in some orders a request is refused and has no effect; its caller may try again")
            return _NO_MISMATCH
        return mismatch

    def _compare(self, trace: Trace, more: Iterator[Order], absent: _Absent = ()) -> Mismatch:
        """Return how an outcome differs from the nearest right one. Further ones are run only if none fits."""
        found = self._observe(trace, absent)
        references = self._references[absent]
        wrong = {}
        for beginning in chain(list(references), more):
            wrong[beginning] = self._comparison.differences(found, references[beginning])
            if not wrong[beginning]:
                return _NO_MISMATCH
        # The second or the minute of a real server may have changed since the references ran. Then one more
        # repetition shows which values follow from it.
        for beginning in sorted(wrong, key=lambda one: len(wrong[one]))[:_RECHECK_COUNT_MAX]:
            if self._is_known(trace, wrong[beginning]):
                break
            late = self._observe(self._timed(self._repetitions[absent, beginning]), absent)
            old = references[beginning]
            references[beginning] = self._comparison.reference([*old.observations, late], is_paced=old.is_paced)
            wrong[beginning] = self._comparison.differences(found, references[beginning])
        nearest = min(wrong, key=lambda beginning: len(wrong[beginning]))
        return Mismatch(wrong[nearest], references[nearest].observations[0].outcome)

    def _is_known(self, _trace: Trace, differences: Mapping[str, Difference]) -> bool:
        """Return whether some differences add nothing to the verdict."""
        return not differences

    def _crash(self, plan: Plan | None) -> None:
        calm = self._reference((), {})
        if self._failing:
            return
        if self._judge(calm, _NO_MISMATCH, ""):
            self._card._finding = crash_sentences(calm, None)
            return
        untouched = self._comparison.reference([Observation(self._stage.before, calm.spans)])
        faults = [("crash", index) for index, point in enumerate(calm.points) if point.kind != "start"]
        # After an error the code may take another path on purpose, so only an invariant can judge it.
        for index, point in enumerate(calm.points) if self._scenario.invariant else ():
            names = (
                ("drop", "refuse")
                if point.kind == "outside"
                else ("drop",)
                if point.committed and point.kind != "end"
                else ()
            )
            faults += [(name, index) for name in names]
        for name, index in faults if plan is None else [plan.fault] * bool(plan.fault[0]):
            trace = self._run(
                Plan(calm.order[: index + 1], is_serial=True, fault=(name, index), has_retry=self._scenario.retry)
            )
            self._card.faults[name] += 1
            may_vanish = not self._scenario.retry and trace.order[index][0] != "t"
            wrong: Mismatch | None = None
            if name == "crash":
                has_vanished = may_vanish and not self._comparison.differences(self._observe(trace), untouched)
                wrong = _NO_MISMATCH if has_vanished else self._compare(trace, iter(()))
            if self._judge(trace, wrong, f"{name}@{index}"):
                self._card._finding = crash_sentences(trace, wrong)
                self._card._remarks.append(
                    ("cure", crash_cure(calm.events, calm.order[index], has_retry=self._scenario.retry))
                )
                return

    def _judge(self, trace: Trace, wrong: Mismatch | None, schedule: str) -> bool:
        """Count a run, and return whether it refutes."""
        card = self._card
        findings = {
            claim: "; ".join(list(wrong.differences.values())[:4]) for claim in card.tested if wrong is not None
        }
        if self._scenario.invariant or trace.violation:
            findings[INVARIANT] = trace.violation
        for claim, violation in findings.items():
            card.tested[claim] = card.tested.get(claim, 0) + 1
            if violation:
                card.refuted[claim] = Refutation(violation, schedule, list(_story(trace)))
        return bool(card.refuted)

    def _run(self, plan: Plan) -> Trace:
        if self._card.run_count >= self._scenario.runs:
            advice = "prove less at once"
            if self._card.kind == "race" and self._scenario.switches is None:
                advice = "try only the simpler orders, with switches=2"
            raise NoVerdict(f"the search was cut after {self._scenario.runs} runs; raise `runs`, or {advice}")
        trace = self._timed(plan)
        self._card.run_count += 1
        self._card.simulated_s += trace.simulated_s
        self._notes |= trace.notes
        self._details |= trace.details
        self._left_out |= trace.left_out
        for point in trace.points:
            if point.kind == "call" and point.text.startswith(_EXPIRY_READS):
                self._left_out.add(f"the time to live that {point.line} reads; only whether a key expires is compared")
        changed = trace.outcome - self._stage.before
        if any((".expires", "True") in one.fields and not self._comparison.is_ignored(one.subject) for one in changed):
            self._left_out.add("orders in which a key expires between two commands, unless a request sleeps that long")
        for subject in {record.subject for record in changed}:
            if subject.startswith("queue ") and not self._comparison.is_ignored(subject):
                self._left_out.add(f"the jobs that still wait in the {subject}")
        self._has_effect |= any(map(has_effect, trace.points)) or _effects(trace.outcome) != self._stage.before
        self._rivals |= trace.have_slept
        self._rivals.update(
            event.actor
            for event in trace.told_events
            if event.actor[0] == "t" or event.point.kind not in ("start", "end")
        )
        self._ending = "; ".join(
            f"{title_of(one.actor)} {one.point.text}" for one in trace.events if one.point.kind == "end"
        )
        errors = {
            actor[0]: error for actor, error in trace.errors.items() if actor[0] != "t" or not self._scenario.invariant
        }
        self._failing = {
            actor: error for actor, error in errors.items() if self._failing is None or actor in self._failing
        }
        return trace

    def _timed(self, plan: Plan) -> Trace:
        if plan == _FIRST_SERIAL and self._spare_run is not None:
            trace, self._spare_run = self._spare_run, None
            return trace
        began_s = time.time()
        trace = in_grandchild(functools.partial(self._perform, plan), timeout_s=REAL_S_MAX)
        trace.spans += ((began_s, time.time()),)
        self._stage.servers.links.read_ahead(trace.points)
        return trace

    def _perform(self, plan: Plan) -> Trace:
        """Make one run, in a process that ends afterwards."""
        stage, modules, began = self._stage, set(sys.modules), self._stage.world.now
        if plan.is_shifted:
            stage.shift()
        run = Interleaving(stage, self._requests, plan)
        stage.servers.begin_run(is_race=self._card.kind == "race", is_shifted=plan.is_shifted)
        stage.run(run.main())
        run.trace.outcome.update(stage.servers.outcome())
        if stage.servers.links.has_notified and not self._comparison.is_ignored("notify"):
            run.trace.left_out.add("the messages of notify")

        def judge() -> None:
            run.trace.outcome.update([*stage.records(), *self._stand_ins.records()])
            known = {"results": run.results, **self._stand_ins.systems}
            try:
                if invariant := self._scenario.invariant:
                    names = signature_of(invariant).parameters
                    if "db" in names:
                        known.setdefault("db", shared_client(URL))
                    answer = invariant(**{name: known[name] for name in names})
                    if answer is not None and not answer:
                        run.trace.violation = f"the invariant returned {answer!r}"
            except BaseException as error:  # noqa: BLE001  (`pytest.fail` raises no Exception)
                run.trace.violation = describe(error)

        stage.call("judge", judge)
        for subject in self._stand_ins.partly_compared:
            if not self._comparison.is_ignored(f"{subject}.args"):
                run.trace.left_out.add(f"the objects among the arguments of the {subject}")
        run.trace.simulated_s = (stage.world.now - began) / SECOND
        run.trace.spans = ((stage.shift_ns / SECOND, stage.shift_ns / SECOND + run.trace.simulated_s),)
        run.trace.modules = [name for name in sys.modules if name not in modules]
        if plan == _FIRST_SERIAL:
            run.trace.templates = compiled_templates()
        return run.trace


def _effects(outcome: Outcome) -> Outcome:
    return Counter({record: count for record, count in outcome.items() if not record.subject.startswith("result ")})


def _story(trace: Trace) -> Iterator[tuple[float, str, str, str]]:
    for actor, point, remark in trace.told_events:
        text = shown(point) + (f": {point.error}" if point.error else "")
        if remark:
            text = f"waits: {shown(point)}" if remark == "waits" else f"FAULT: {FAULTS[remark]}"
        if text:
            yield 0.0, title_of(actor), point.line, text
