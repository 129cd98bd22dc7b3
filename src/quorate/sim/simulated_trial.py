"""One run of a simulated test, as data that replays it; and shrinking of failing runs."""

import base64
import binascii
import inspect
import zlib
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Final

import msgspec

from quorate.kernel import Duration, seconds
from quorate.kernel.errors import UsageError
from quorate.sim.audit_log import StepLog
from quorate.sim.choices import Choices
from quorate.sim.diagnosis import unseen_errors
from quorate.sim.disk import DiskPolicy
from quorate.sim.failures import Deadlock, Overdue, ProgramFailed
from quorate.sim.faults import KINDS, FaultSchedule, Mix, Planned, kind_of
from quorate.sim.graveyard import bury
from quorate.sim.host import Host
from quorate.sim.links import LinkPolicy, TCPPolicy
from quorate.sim.nemesis import Atlas, Nemesis
from quorate.sim.observer import Observer
from quorate.sim.order import Order
from quorate.sim.shrink import minimal
from quorate.sim.turns import BUSY_NS_MAX, LAG, LoopKind
from quorate.sim.world import World

Program = Callable[[World], Coroutine[Any, Any, Any]]

SHRINK_RUN_COUNT_MAX: Final = 200
# The share of the runs of a short test whose faults are brief.
BRIEF_SHARE: Final = 0.3


class Recipe(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All inputs of one run, apart from the code."""

    seed: int
    # None: drawn from the seed.
    faults: FaultSchedule | None = None
    # Stream → number of draws that come from the seed; all other draws are calm. None: no draw is calm.
    draws: dict[str, int] | None = None

    def to_choices(self, *, record: bool) -> Choices:
        """Return the source of this run's decisions."""
        seeded = Choices(self.seed, record=record)
        if self.draws is None:
            return seeded
        replay = {name: [seeded.stream(name).draw() for _ in range(count)] for name, count in self.draws.items()}
        return Choices(self.seed, replay=replay, record=record, is_calm=True)

    def to_token(self) -> str:
        """Return the recipe as one command-line word: the seed, followed by the shrunk run if there is one."""
        if self.faults is None and self.draws is None:
            return str(self.seed)
        packed = zlib.compress(msgspec.msgpack.encode((self.faults, self.draws)), 9)
        return f"{self.seed}:{base64.urlsafe_b64encode(packed).decode().rstrip('=')}"

    @classmethod
    def from_token(cls, token: str) -> "Recipe":
        """Return the recipe for a word; raise UsageError if it is malformed."""
        seed, _, packed = token.partition(":")
        try:
            if not packed:
                return cls(seed=int(seed))
            data = zlib.decompress(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4)))
            faults, draws = msgspec.msgpack.decode(data, type=tuple[FaultSchedule | None, dict[str, int] | None])
            return cls(seed=int(seed), faults=faults, draws=draws)
        except (ValueError, zlib.error, binascii.Error, msgspec.MsgspecError) as error:
            raise UsageError(f"{token!r} is neither a seed nor SEED:SHRUNK_RUN: {error}") from error


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all runs of one test share."""

    faults: Mix | None = None
    # Hosts that exist from the beginning and that faults may hit; if empty, all hosts after the test's first step.
    hosts: tuple[str, ...] = ()
    # Simulated time within which faults begin.
    span: Duration = seconds(10)
    timeout: Duration = seconds(600)
    atlas: Atlas = Atlas(down_max=1)
    link: LinkPolicy | None = None
    tcp: TCPPolicy | None = None
    disk: DiskPolicy | None = None
    mount: str = "/disk"
    buggify: bool = False
    order: Order = "real"
    # None: `LAG`, unless the test asserts exact times; see `run_trial`.
    lag: Duration | None = None
    loop: LoopKind = "asyncio"
    # The length of a run without faults, if it is shorter than `span`; see `measured`.
    length: Duration | None = None


class Outcome(msgspec.Struct, frozen=True):
    """How one run ended."""

    error: BaseException | None
    faults: FaultSchedule
    draws: dict[str, list[float]]
    observer: Observer
    trace_hash: int
    # Simulated nanoseconds.
    now: int
    # Also the faults that were refused, or that were due after the end.
    planned: FaultSchedule = FaultSchedule()
    # Whether the run had no turns, because the test asserts exact times.
    needs_exact_times: bool = False

    @property
    def is_failed_assertion(self) -> bool:
        """Return whether an assertion of the test or of a program has ended the run."""
        return self.mark is not None and self.mark[0] == "AssertionError"

    @property
    def mark(self) -> tuple[str, ...] | None:
        """Return the identity of this failure: the kind of error and where it was raised."""
        if self.error is None:
            return None
        root = self.error.__cause__ if isinstance(self.error, ProgramFailed) and self.error.__cause__ else self.error
        return (type(root).__qualname__, *_place(root.__traceback__))


def _place(traceback: TracebackType | None) -> tuple[str, ...]:
    """Return the innermost frame outside the simulator."""
    found: tuple[str, ...] = ()
    while traceback is not None:
        code = traceback.tb_frame.f_code
        if not str(traceback.tb_frame.f_globals.get("__name__", "")).startswith("quorate.sim."):
            found = (code.co_filename, code.co_qualname, str(traceback.tb_lineno))
        traceback = traceback.tb_next
    return found


class _Target:
    """A host that faults may hit. A host without a program is left alone."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.number = host.number
        self.crash, self.power_cut, self.wipe = host.crash, host.power_cut, host.wipe
        self.pause, self.resume = host.pause, host.resume

    @property
    def is_running(self) -> bool:
        """Whether it runs, or has no program to start."""
        return self._host.is_running or self._host.main is None

    @property
    def is_paused(self) -> bool:
        """Whether it is paused."""
        return self._host.is_paused

    def restart(self) -> None:
        """Restart the program."""
        self._host.restart()


def run_trial(
    program: Program, setup: Setup, recipe: Recipe, *, record: bool = False, log: StepLog | None = None
) -> Outcome:
    """Run a test once.

    Turns take time, so with them an assertion of exact times fails. Unless the setup names a lag, such a test is judged
    by a run without turns. It is recognised by a run that differs from that one only in what the clocks show: if late
    clocks alone make an assertion fail, no real machine could pass it. A race does not fail in that run.

    Args:
        program: the test, called with the world.
        setup: the settings that all runs share.
        recipe: the inputs of this run.
        record: keep all draws, to replay and shrink them.
        log: receives a line for every step.
    """
    outcome = _run(program, setup, recipe, record=record, log=log)
    if setup.lag is not None or setup.loop != "asyncio" or not outcome.is_failed_assertion:
        return outcome
    without_turns = msgspec.structs.replace(setup, lag=Duration(0))
    late = _run(program, without_turns, recipe, lateness=lambda _: BUSY_NS_MAX)
    if late.is_failed_assertion and late.mark != outcome.mark:
        # An earlier assertion hides this one. It must be exact too, and not a bound that many late waits exceed.
        late = _run(program, without_turns, recipe, lateness=lambda wait: min(BUSY_NS_MAX, 1 + wait // 100))
    if not late.is_failed_assertion:
        return outcome
    exact = _run(program, without_turns, recipe, record=record)
    return outcome if exact.mark == late.mark else msgspec.structs.replace(exact, needs_exact_times=True)


def _make_clocks_late(world: World, lateness: Callable[[int], int]) -> None:
    """After each wait, advance all clocks by a function of its length."""
    woke_at = 0

    def before_step(_: object) -> None:
        nonlocal woke_at
        if wait := world.scheduler.now - woke_at:
            woke_at += wait
            world.advance_clocks(Duration(lateness(wait)))

    world.scheduler.before_step = before_step


def _run(
    program: Program,
    setup: Setup,
    recipe: Recipe,
    *,
    record: bool = False,
    log: StepLog | None = None,
    lateness: Callable[[int], int] | None = None,
) -> Outcome:
    choices = recipe.to_choices(record=record)
    world = World(
        choices=choices, link=setup.link, tcp=setup.tcp, disk=setup.disk, buggify=setup.buggify, patch=True,
        mount=setup.mount, order=setup.order, lag=LAG if setup.lag is None else setup.lag, loop=setup.loop,
    )  # fmt: skip
    observer = world.observe()
    applied: list[Planned] = []
    planned: list[Planned] = []
    for name in setup.hosts:
        world.host(name)
    if log is not None:
        world.scheduler.before_step = log.step
        observer.on_payload = log.payload
    if lateness is not None:
        _make_clocks_late(world, lateness)
    error: BaseException | None = None
    try:
        main = program(world)
        if setup.faults is not None or recipe.faults is not None:
            _after_first_step(
                world, main, lambda hosts: planned.extend(_begin_faults(world, setup, recipe, hosts, applied))
            )
        world.run(main, timeout=setup.timeout)
        if unseen := next(unseen_errors(world), None):
            raise ProgramFailed(unseen[0]) from unseen[1]
        if setup.faults is not None:
            _check_hosts_ran(world, setup.hosts)
    except Exception as raised:  # noqa: BLE001  any exception of the test is a failure
        error = raised
        if unseen := next(unseen_errors(world), None):
            error.add_note(unseen[0])
    finally:
        world.close()
        bury(world)
    faults, schedule = FaultSchedule(tuple(applied)), FaultSchedule(tuple(planned))
    return Outcome(error, faults, choices.drawn, observer, world.trace_hash, world.now, schedule)


def measured(program: Program, setup: Setup) -> Setup:
    """Return the setup with the length of the test, so that faults begin before it ends. Costs one run.

    That run is the same for all seeds, so one seed can be replayed alone. If it fails, the seeds report why.
    """
    if setup.faults is None or setup.length is not None:
        return setup
    calm = msgspec.structs.replace(setup, faults=None, timeout=min(setup.timeout, setup.span))
    outcome = run_trial(program, calm, Recipe(seed=0, draws={}))
    if isinstance(outcome.error, Overdue | Deadlock) or not 0 < outcome.now < setup.span:
        return setup
    return msgspec.structs.replace(setup, length=Duration(outcome.now))


def _check_hosts_ran(world: World, names: Sequence[str]) -> None:
    """Raise UsageError when faults were meant for a host on which no program ran: they had no effect there."""
    ran = [host.name for host in world.hosts if host.boot_count]
    unused = [name for name in names if name not in ran]
    if unused:
        raise UsageError(
            f"no program ran on {', '.join(unused)}, so the faults for hosts={list(names)} had no effect there; "
            f"programs ran on: {', '.join(ran) or 'no host'}"
        )


def _after_first_step(world: World, main: Coroutine[Any, Any, Any], callback: Callable[[list[Host]], None]) -> None:
    """Call back with the hosts that the test creates before its first await."""
    if world.scheduler.turns is None:
        world.at(1, lambda: callback(world.hosts))
        return

    def has_begun() -> bool:
        return not inspect.iscoroutine(main) or inspect.getcoroutinestate(main) != inspect.CORO_CREATED

    def begin() -> None:
        del world.scheduler.watches[begin]
        world.at(1, partial(callback, list(world.hosts)))

    # Not at a fixed time, because the number of steps before it would depend on the seed.
    world.scheduler.watches[begin] = (world.scheduler.world_gate, has_begun)


def _begin_faults(
    world: World, setup: Setup, recipe: Recipe, created: list[Host], applied: list[Planned]
) -> FaultSchedule:
    hosts = [world.host(name) for name in setup.hosts] or created
    if not hosts:
        raise UsageError(
            "faults need a host, but the test had created none before its first await: name it in hosts=[…]"
        )
    # A single host can only be cut off from hosts that are not targets.
    is_alone = len(hosts) == 1
    targets = {host.number: _Target(host) for host in hosts}
    nemesis = Nemesis(world, targets, atlas=setup.atlas, clogs_others=is_alone)
    nemesis.applied = applied
    schedule = recipe.faults
    if schedule is None:
        numbers = [host.number for host in hosts]
        dice = world.choices.stream("faults")
        length, mix = setup.length or setup.span, setup.faults or Mix()
        schedule = FaultSchedule.drawn(dice, numbers, setup.span, mix, cuts_others=is_alone)
        # Brief faults end while a short test runs. Those of the full length outlast its timeouts, and so the first of
        # them must be able to strike at any point of the test.
        brief = mix.fitted(length)
        if brief != mix and (not schedule or dice.chance(BRIEF_SHARE)):
            schedule = FaultSchedule.drawn(dice, numbers, length, brief, cuts_others=is_alone)
        elif schedule and schedule.items[0].at >= length:
            schedule = schedule.starting_at(dice.below(length))
    nemesis.follow(schedule)
    return schedule


class Shrunk:
    """The smallest failing run that was found so far."""

    def __init__(self, program: Program, setup: Setup, recipe: Recipe, outcome: Outcome) -> None:
        self.recipe = recipe
        self.outcome = outcome
        self.original = setup, recipe
        self.run_count = 0
        self.run_count_max = SHRINK_RUN_COUNT_MAX
        self._program = program
        # A smaller run fails at about the same time or not at all; calm draws only make it slower.
        self._setup = msgspec.structs.replace(setup, timeout=Duration(min(setup.timeout, 2 * outcome.now + seconds(1))))
        self._passed: list[Recipe] = []

    def maybe_adopt(self, **changes: object) -> bool:
        """Run with some fields of the recipe changed, and keep the change if the run fails in the same way."""
        recipe = msgspec.structs.replace(self.recipe, **changes)
        if self.run_count >= self.run_count_max or recipe in self._passed:
            return False
        self.run_count += 1
        outcome = run_trial(self._program, self._setup, recipe, record=True)
        if outcome.mark != self.outcome.mark:
            self._passed.append(recipe)
            return False
        self.recipe, self.outcome = recipe, outcome
        return True


def shrink_trial(
    program: Program,
    setup: Setup,
    recipe: Recipe,
    first: Outcome | None = None,
    *,
    run_count_max: int = SHRINK_RUN_COUNT_MAX,
) -> Shrunk | None:
    """Return a smaller run that fails in the same way; None when the recipe does not fail again.

    First it removes faults, whatever `run_count_max` is, because they explain a failure. The runs that are left make
    random draws calm. `first` is the outcome of the recipe, if it is known. Source: delta debugging, see `minimal`.
    """
    first = first or run_trial(program, setup, recipe)
    if first.mark is None:
        return None
    shrunk = Shrunk(program, setup, recipe, first)
    struck = [item for item in first.faults if kind_of(item.fault) in KINDS]
    if struck:
        # Latest first: the cause of a failure is usually close to it.
        minimal(struck[::-1], lambda items: shrunk.maybe_adopt(faults=first.planned.only(items)))
    schedule = first.planned.only(struck) if setup.faults is not None else recipe.faults
    if shrunk.outcome is first and not (shrunk.maybe_adopt(faults=schedule) or shrunk.maybe_adopt()):
        return shrunk if shrunk.run_count == shrunk.run_count_max else None
    shrunk.run_count_max = run_count_max
    _calm_draws(shrunk)
    return shrunk


def _calm_draws(shrunk: Shrunk) -> None:
    """Make whole streams calm, and then the later draws of the others."""
    counts = shrunk.recipe.draws or {name: len(drawn) for name, drawn in shrunk.outcome.draws.items() if drawn}
    names = minimal(list(counts), lambda some: shrunk.maybe_adopt(draws={name: counts[name] for name in some}))
    kept = {name: counts[name] for name in names}
    for name in names:
        low = 1
        while low < kept[name]:
            middle = (low + kept[name]) // 2
            if shrunk.maybe_adopt(draws={**kept, name: middle}):
                kept[name] = middle
            else:
                low = middle + 1
