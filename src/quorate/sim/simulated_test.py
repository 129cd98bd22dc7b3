"""`@simulate`: run an async test in many simulated worlds; shrink and report the first run that fails."""

import functools
import inspect
import logging
import os
import re
import warnings
import zlib
from collections.abc import Callable, Coroutine, Iterable
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.kernel import Duration, decode_text, seconds
from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import UsageError
from quorate.sim.coverage import Coverage
from quorate.sim.diagnosis import observing_logs
from quorate.sim.disk import DiskPolicy
from quorate.sim.faults import KINDS, Mix, kind_of
from quorate.sim.foreign import patched
from quorate.sim.graveyard import burying, maybe_free
from quorate.sim.links import LinkPolicy, TCPPolicy
from quorate.sim.nemesis import Atlas
from quorate.sim.order import Order
from quorate.sim.repeats import Repeats, different_answer
from quorate.sim.shared_state import shared_globals
from quorate.sim.simulated_trial import (
    SHRINK_RUN_COUNT_MAX,
    Outcome,
    Program,
    Recipe,
    Setup,
    Shrunk,
    measured,
    run_trial,
    shrink_trial,
)
from quorate.sim.turns import LoopKind
from quorate.sim.world import World

Test = Callable[..., Coroutine[Any, Any, Any]]

SEED_COUNT: Final = 100
SPAN: Final = seconds(10)
TIMEOUT: Final = seconds(600)

SHARED_STATE: Final = (
    "some state outlives a run or a restart, so the replay may pass; "
    "create locks, pools and engines when the program starts, not at import"
)
NEEDS_ORDER: Final = (
    'this run passes with order="real" and with order="fifo": the failure probably needs a ready task that continues '
    'late. asyncio itself keeps ready tasks in order; if your code relies on that on purpose, set order="real"'
)
NEEDS_THREADS: Final = 'this run passes with order="fifo": the failure probably needs a switch between threads'
NEEDS_LAG: Final = (
    "this run passes with lag=0: the failure probably needs a timer or a packet between two steps of a task, or a loop "
    "that is busy for a while. Both happen on a real loop; if the test depends on exact times, set a smaller lag"
)
EXACT_TIMES: Final = (
    "EXACT TIMES: an assertion fails whenever a timer is late, so seeds ran again with lag=0, which hides races with "
    "timeouts. Allow for late timers, or set lag=0; with lag=seconds(1) the assertion fails"
)
NO_FAULT: Final = "NO FAULT STRUCK, so this test shows nothing about faults: it ends at once, or its atlas refuses them"


class Settings(msgspec.Struct):
    """The command-line options, set by the pytest plugin."""

    # Run only this recipe, without shrinking.
    recipe: Recipe | None = None
    # Overrides the number of seeds of every test.
    seed_count: int | None = None
    is_shrinking: bool = True
    # If set, called instead of the campaign: (identity of the test, test, program, setup) → None.
    auditor: Callable[[str, Program, Setup, int], None] | None = None
    # Receives reports, in addition to the exception.
    on_report: Callable[[str], object] | None = None
    # (Part of the test's seeds that runs here, number of parts); the plugin spreads parts over xdist's workers.
    part: tuple[int, int] = (0, 1)
    # Called before each seed of a part; returns the seed with which another part of this test has failed, if any.
    failed_elsewhere: Callable[[], int | None] | None = None
    # Called with the seed with which this part fails; returns whether this part is the first to fail.
    is_first_failure: Callable[[int], bool] | None = None
    # The name of the running test in printed commands; None: the name that pytest uses.
    identity: str | None = None
    # Runs that shrinking may use; None: fewer than it took to find the failure.
    shrink_run_count: int | None = None
    # The directory for the page and the recipe of a failure; None: they are not written.
    reports: Path | None = None
    # The directory with recipes that are replayed before the seeds.
    regressions: Path | None = None
    # Receives what a passing test has covered.
    on_pass: Callable[[str], object] | None = None
    # Receives notices that a passing test shows less than it seems to; None: they are warnings.
    on_notice: Callable[[str], object] | None = None


settings: Final = Settings()


def simulate(
    test: Test | None = None,
    *,
    seeds: int | Iterable[int] = SEED_COUNT,
    faults: Mix | bool | None = None,
    hosts: Iterable[str] = (),
    span: Duration = SPAN,
    timeout: Duration = TIMEOUT,
    atlas: Atlas | None = None,
    link: LinkPolicy | None = None,
    tcp: TCPPolicy | None = None,
    disk: DiskPolicy | None = None,
    mount: str = "/disk",
    buggify: bool = False,
    order: Order = "real",
    lag: Duration | None = None,
    loop: LoopKind = "asyncio",
) -> Any:
    """Run an async test in many simulated worlds, one for each seed.

    The test takes `world`: it creates hosts (`world.host("api")`), starts programs on them (`Host.launch`,
    `Host.script`), waits, and asserts. It runs on its own host, which never fails. Other arguments are fixtures.
    During the run, `time`, `random`, `open`, `socket` and similar calls act on the running host.

    Args:
        test: the coroutine function; set when the decorator is used without parentheses.
        seeds: the number of seeds, counted from 0, or the seeds themselves.
        faults: faults drawn from each seed; True for the default mix, None for no faults.
        hosts: names of hosts that exist from the beginning and that faults may hit. If empty, faults may hit every host
            that the test creates before its first `await`.
        span: simulated time within which faults begin; at most the length of the test, which one more run measures.
        timeout: simulated time after which a run fails with `Overdue`.
        atlas: limits on faults; by default at most one node is down at a time.
        link: how links behave.
        tcp: how streams behave.
        disk: how disks behave.
        mount: the directory that holds the simulated disk.
        buggify: whether `buggify` sites in the code may fire.
        order: how ready tasks are ordered, see `World`; "real" keeps the order of asyncio and preempts threads.
        lag: the longest turn of an event loop, see `World`; by default 1 s, or 0 if the test asserts exact times.
        loop: the loop whose rules apply: "asyncio" or "uvloop".
    """
    if isinstance(hosts, str):
        raise TypeError(f"hosts must be a list of names, got {hosts!r}")
    setup = Setup(
        faults=Mix() if faults is True else faults or None, hosts=tuple(hosts), span=span, timeout=timeout,
        atlas=atlas or Atlas(down_max=1), link=link, tcp=tcp, disk=disk, mount=mount, buggify=buggify, order=order,
        lag=lag, loop=loop,
    )  # fmt: skip
    chosen = range(seeds) if isinstance(seeds, int) else list(seeds)

    def decorate(test: Test) -> Callable[..., None]:
        signature = signature_of(test)
        if not inspect.iscoroutinefunction(test) or "world" not in signature.parameters:
            raise TypeError(f"{test.__qualname__} must be an `async def` with an argument `world`")

        @functools.wraps(test)
        def run(*args: Any, **fixtures: Any) -> None:
            def program(world: World) -> Coroutine[Any, Any, Any]:
                return test(*args, world=world, **fixtures)

            campaign(program, setup, chosen)

        kept = [parameter for name, parameter in signature.parameters.items() if name != "world"]
        run.__signature__ = signature.replace(parameters=kept)  # type: ignore[attr-defined]
        run.quorate_setup = setup  # type: ignore[attr-defined]
        run.quorate_seed_count = len(chosen)  # type: ignore[attr-defined]
        return run

    return decorate if test is None else decorate(test)


def campaign(program: Program, setup: Setup, seeds: Iterable[int]) -> None:
    """Run a test with each seed; raise the first failure, shrunk, with the command that replays it.

    Raises:
        Exception: the test's own error, with the seed and the replay commands as notes.
        FailedElsewhere: another part of the test's seeds has failed.
    """
    seeds = list(seeds)
    if settings.seed_count is not None:
        seeds = list(range(settings.seed_count))
    if settings.auditor is not None:
        seed = settings.recipe.seed if settings.recipe is not None else seeds[0]
        settings.auditor(_identity(), program, setup, seed)
        return
    number, part_count = settings.part
    # Deal the seeds out in turn, so that every part starts with low seeds.
    share = seeds[number::part_count]
    maybe_free()
    with patched(), burying(), observing_logs():
        setup = measured(program, setup)
        if settings.recipe is not None:
            _replay(program, setup, settings.recipe, f"seed {settings.recipe.seed}")
            return
        coverage = Coverage(setup.faults)
        repeats = Repeats(program, setup)
        for path in _saved_runs() if number == 0 else ():
            coverage.add(_replay(program, setup, _read_recipe(path), f"the saved run {path}"))
        for place, seed in enumerate(share):
            elsewhere = settings.failed_elsewhere() if settings.failed_elsewhere is not None else None
            if elsewhere is not None:
                raise FailedElsewhere(elsewhere)
            outcome = run_trial(program, setup, Recipe(seed=seed))
            if outcome.error is not None:
                if settings.is_first_failure is not None and not settings.is_first_failure(seed):
                    raise FailedElsewhere(seed)
                part = f" of part {number + 1} of {part_count}" if part_count > 1 else ""
                headline = f"seed {seed} fails ({place + 1} of {len(share)} seeds{part} run)"
                _fail(program, setup, Recipe(seed=seed), outcome, headline, passed=share[:place])
            coverage.add(outcome)
            repeats.check(Recipe(seed=seed), outcome)
    if settings.on_pass is not None:
        settings.on_pass(str(coverage))
    if coverage.has_missed_faults:
        (settings.on_notice or warnings.warn)(NO_FAULT)
    if coverage.needs_exact_times:
        # Not a warning, which could be an error.
        (settings.on_notice or logging.getLogger("quorate.sim").warning)(EXACT_TIMES)


class FailedElsewhere(Exception):
    """Another part of this test's seeds has already failed; one failure is enough."""

    def __init__(self, seed: int) -> None:
        super().__init__(f"seed {seed} has already failed")
        self.seed = seed


def _identity() -> str:
    if settings.identity is not None:
        return settings.identity
    return os.environ.get("PYTEST_CURRENT_TEST", "").rsplit(" ", 1)[0]


def _command(recipe: Recipe) -> str:
    return f"pytest '{_identity()}' --sim-seed {recipe.to_token()}"


def _file_stem() -> str:
    """Return the test's file and name as part of a file name, the same from every working directory."""
    file, _, name = _identity().partition("::")
    plain = re.sub(r"\W+", "_", name)[:100]
    return f"{Path(file).stem}.{plain}" + ("" if plain == name else f"{zlib.crc32(name.encode()):08x}")


def _saved_runs() -> list[Path]:
    return [] if settings.regressions is None else sorted(settings.regressions.glob(f"{_file_stem()}.*.json"))


def _read_recipe(path: Path) -> Recipe:
    try:
        return msgspec.json.decode(decode_text(path.read_bytes(), str(path)), type=Recipe)
    except msgspec.DecodeError as error:
        raise UsageError(f"{path} is not a saved run: {error}; correct or delete it") from error


def _replay(program: Program, setup: Setup, recipe: Recipe, name: str) -> Outcome:
    outcome = run_trial(program, setup, recipe)
    if outcome.error is not None:
        headline = f"{name} fails at {outcome.now / 1e9:.6f} s, trace {outcome.trace_hash & 0xFFFF_FFFF:08x}"
        _raise(recipe, outcome, [headline, *shared_globals(outcome.error)])
    return outcome


def _fail(
    program: Program, setup: Setup, recipe: Recipe, outcome: Outcome, headline: str, *, passed: list[int]
) -> None:
    lines = [headline, f"replay: {_command(recipe)}"]
    shared = shared_globals(outcome.error)
    fails_now = bool(passed) and run_trial(program, setup, Recipe(seed=passed[-1])).error is not None
    # A client that has failed may have dropped its connections; after a run that passes it has them again.
    shared = shared or shared_globals(outcome.error)
    lines += shared
    if fails_now:
        lines.append(f"seed {passed[-1]} passed before and fails now: {SHARED_STATE}")
    elif shared and any(run_trial(program, setup, recipe).mark != outcome.mark for _ in range(2)):
        lines.append(f"the failure does not repeat: {SHARED_STATE}")
    elif "is bound to a different event loop" in str(outcome.error):
        lines.append(f"two event loops use one object; if it is a global, {SHARED_STATE}")
    elif difference := different_answer(program, setup, recipe, outcome):
        lines.append(difference)
    elif settings.is_shrinking:
        # Half of the search, because runs that record their draws and fail are slower than the others.
        run_count_max = settings.shrink_run_count or min(len(passed) // 2, SHRINK_RUN_COUNT_MAX)
        shrunk = shrink_trial(program, setup, recipe, outcome, run_count_max=run_count_max)
        if shrunk is None:
            lines.append(
                "the failure did not repeat: some state outlives a run (a global, a cache); find it with --sim-audit"
            )
        elif shrunk.recipe != recipe:
            lines.append(_shrunk_line(shrunk, outcome))
            recipe, outcome = shrunk.recipe, shrunk.outcome
        if shrunk is not None and not shared:
            lines += _needed_schedule(program, setup, recipe)
    _raise(recipe, outcome, lines)


def _needed_schedule(program: Program, setup: Setup, recipe: Recipe) -> list[str]:
    """Return a line that names the freedom of the schedule without which a failing run passes, if there is one."""

    def passes(**changes: object) -> bool:
        other = msgspec.structs.replace(setup, **changes)
        return other != setup and run_trial(program, other, recipe).error is None

    # Another order also moves the aimed turns, so a failure that needs them would seem to need the order.
    if passes(lag=0, loop="asyncio"):
        return [NEEDS_LAG]
    if not passes(order="fifo"):
        return []
    return [NEEDS_ORDER if passes(order="real") else NEEDS_THREADS]


def _shrunk_line(shrunk: Shrunk, first: Outcome) -> str:
    after, before = (sum(kind_of(item.fault) in KINDS for item in run.faults) for run in (shrunk.outcome, first))
    draws = "all" if shrunk.recipe.draws is None else sum(shrunk.recipe.draws.values())
    left = f"{after} of {before} faults and {draws} random draws"
    return f"shrunk in {shrunk.run_count} runs to {left}: {_command(shrunk.recipe)}"


def _raise(recipe: Recipe, outcome: Outcome, lines: list[str]) -> None:
    error, observer = outcome.error, outcome.observer
    assert error is not None, "only a failure is raised"
    if "attached to a different loop" in str(error):
        lines.append("to await a host's task in a test, use `await world.result(task)`")
    lines += [f"{sight.at / 1e9:10.6f} s  {sight.content!s}" for sight in observer.sights if not sight.host]
    observer.happened(outcome.now, "", f"{type(error).__name__}: {error}".splitlines()[0], "fault")
    if settings.reports is not None:
        from quorate.sim.report import failure_page

        lines += _write_files(settings.reports, recipe, failure_page(_identity(), lines, error, observer))
    for line in lines:
        error.add_note(line)
    (settings.on_report or error.add_note)(observer.diagram())
    raise error


def _write_files(directory: Path, recipe: Recipe, html: str) -> list[str]:
    page, saved = (directory.absolute() / f"{_file_stem()}.{recipe.seed}.{end}" for end in ("html", "json"))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        page.write_text(html, "utf-8", errors="replace")
        saved.write_bytes(msgspec.json.encode(recipe) + b"\n")
    except OSError as error:
        return [f"the report was not written: {error}"]
    return [f"page: {page.as_uri()}", f"to keep this run as a regression test, copy {saved} to {settings.regressions}/"]
