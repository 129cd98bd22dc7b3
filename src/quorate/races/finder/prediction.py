"""Predicts from the recordings of one test where its actions can race, or be cut in two by a crash.

A *candidate* is such a place: a read, a write of another action that can make it stale, and a write that follows it.
It is known by the lines of those steps and by the locks around them, and not by a route or a row. So the many requests
that run the same code have the same candidates. A *target* is one action, or two of the same test, whose search would
settle some candidates. A request without candidates needs no search. Targets with the same candidates are different
*witnesses* if they read or write other values, and each witness gets a search; see `witnesses`.

Here only actions of one test are paired, because only those share rows. `borrowing` pairs those of different tests,
and `rivals` adds the rivals that no test has.

Source: Warszawski and Bailis, "ACIDRain: Concurrency-Related Attacks on Database-Backed Web Applications", 2017.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

from quorate.races.finder.actions import JOBS, TASK
from quorate.races.finder.analysis import CLIENT_ERRORS, INCIDENTAL, Analysis, transaction_numbers
from quorate.races.finder.rivals import made_targets, why_not_made
from quorate.races.finder.steps import ANY_TABLE
from quorate.races.finder.targets import (
    CACHE,
    SESSIONS,
    Kind,
    RecordedTest,
    Recording,
    RowChange,
    SeenRequest,
    Target,
    candidate_of,
)
from quorate.races.finder.witnesses import changed_columns, changed_keys, values_of

# An action is paired with this many earlier ones, so that a long test does not take quadratic time.
_PARTNER_COUNT_MAX: Final = 8


def predict(test: str, recordings: Sequence[Recording]) -> RecordedTest:
    """Return the requests of a test with their candidates, and its targets."""
    recorded = RecordedTest(test, digest=candidate_of(*map(_summary_of, recordings)))
    recorded.surroundings = candidate_of([sorted(recording.surroundings) for recording in recordings])
    for name in {name for recording in recordings for name in recording.settings}:
        recorded.settings[name] = candidate_of([recording.settings.get(name) for recording in recordings])
    analyses = [Analysis(recording) for recording in recordings]
    recorded.changes += [change for analysis in analyses for change in _cache_uses(test, analysis)]
    analyses = [analysis for analysis in analyses if analysis.may_write]
    own_candidates: dict[Analysis, set[str]] = {}
    for index, analysis in enumerate(analyses):
        if analysis.recording.method not in JOBS:
            target = _add_target(recorded, "race", analysis, _own_candidates(analysis, analyses[index + 1 :]))
            own_candidates[analysis] = set(target.candidates)
            target.numbers = {step.name: step.numbers for _, step, rows in analysis.reads if analysis.rival_of(rows)}
            if _depends_on_rows(analysis) and target.candidates:
                target.witness, target.traits = _witness_of(analysis)
                analysis.witness = target.witness
            _add_target(recorded, "crash", analysis, _crash_candidates(analysis))
        # Of equal pairs the first is kept. For a refused request, the nearest partner is the last one let through.
        for earlier in reversed(analyses[max(0, index - _PARTNER_COUNT_MAX) : index]):
            _add_pairs(recorded, earlier, analysis)
    for analysis in analyses:
        recording = analysis.recording
        if recording.method not in JOBS:
            request = SeenRequest(recording.name, analysis.candidates, analysis.has_written, recording.obstacle)
            request.witness = analysis.witness
            request.statements = analysis.statements
            if not analysis.tables:
                request.numbers = {step.name: step.numbers for step in analysis.steps if step.numbers}
            _add_rivals(recorded, request, analysis, own_candidates[analysis])
            recorded.requests.append(request)
        recorded.changes += _row_changes(test, analysis)
    return recorded


def _add_rivals(recorded: RecordedTest, request: SeenRequest, analysis: Analysis, candidates: set[str]) -> None:
    for target in () if request.obstacle else made_targets(recorded.test, analysis, candidates):
        assert target.made is not None
        if obstacle := why_not_made(analysis, target.made):
            request.unmade[target.made.kind] = obstacle
        else:
            [request.rivals[target.made.kind]] = target.candidates
            request.candidates["race"] |= target.candidates
            recorded.targets.append(target)


def _summary_of(recording: Recording) -> tuple[object, ...]:
    """Return what an action does in each run of the same code."""
    steps = [(step.verb, step.text) for step in recording.steps], transaction_numbers(recording.steps)
    return recording.name, recording.view, recording.status, steps, sorted(recording.schemas)


def _depends_on_rows(analysis: Analysis) -> bool:
    """Return whether an action has candidates apart from those of its session and its caches."""
    stale = [rows for _, _, rows in analysis.reads if rows.table not in INCIDENTAL and analysis.rival_of(rows)]
    return bool(stale) or any(step.is_opaque for step in analysis.steps)


def _witness_of(analysis: Analysis) -> tuple[str, list[str]]:
    """Return it with its traits. Only the steps up to the last effect count. Later ones build the response."""
    steps = analysis.own_steps
    end = max((index for index, step in enumerate(steps, 1) if step.write or step.is_opaque), default=0)
    values = values_of(steps[:end])
    return candidate_of("witness", [step.name for step in steps[:end]], values), _traits_of(values)


def _traits_of(values: Sequence[Sequence[str]]) -> list[str]:
    return [
        f"{index}:{text}" if "=" in text else f"{index}:={text}" for index, own in enumerate(values) for text in own
    ]


def _row_changes(test: str, analysis: Analysis) -> Iterator[RowChange]:
    """Yield the last update or delete in each table, and each insert that refers to a row which the request names.

    If the request names a row that it changes, its deletes in other tables do not count. They are mostly cascades.
    """
    recording = analysis.recording
    if recording.obstacle:
        return
    keys = analysis.keys
    last_writes = {
        rows.table: (index, step, rows)
        for index, step, rows in analysis.writes
        if step.verb in ("update", "delete") and rows.table not in INCIDENTAL
    }
    named_tables = {key.partition(".")[0] for key in keys}.intersection(last_writes)
    for table, (index, step, written) in last_writes.items():
        if named_tables and table not in named_tables and step.verb == "delete":
            continue
        places = [place for place, _, rows in analysis.reads if place < index and rows.table == table]
        yield _use_of(
            analysis,
            test,
            table,
            name=candidate_of(step.name, places and analysis.guards(places[-1], index)),
            is_delete=step.verb == "delete",
            columns=written.columns or frozenset(),
            changed=changed_columns(analysis.steps, index) | changed_keys(analysis.steps, index),
            follows_read=bool(places),
        )
    for index, _, rows in analysis.reads:
        if rows.table in last_writes or f"{rows.table}.id" not in keys or "id" not in rows.equal:
            continue
        for write_index, step, written in analysis.writes:
            refers = any(name.endswith("_id") and ids == rows.equal["id"] for name, ids in written.equal.items())
            if step.verb == "insert" and write_index > index and refers:
                name = candidate_of(step.name, rows.table, analysis.guards(index, write_index))
                yield _use_of(analysis, test, rows.table, name=name, use="insert", columns=rows.columns or frozenset())
                break


def _cache_uses(test: str, analysis: Analysis) -> Iterator[RowChange]:
    """Yield the tables that a reading request puts into a cache, or that a writing one changes together with a cache.

    A call of Redis or of Quorate may do either.
    """
    steps = analysis.steps
    places = [index for index, step in enumerate(steps) if step.verb == "call" or (step.write and CACHE in step.tables)]
    if not places or analysis.recording.obstacle or analysis.recording.method in JOBS:
        return
    if analysis.may_write:
        for table in sorted(analysis.tables):
            yield _use_of(analysis, test, table, name=analysis.statements, use="eviction", follows_read=False)
        return
    # What it reads before it has asked the cache, such as its user, does not go there.
    asked = next(index for index, step in enumerate(steps) if step.verb == "call" or CACHE in step.tables)
    tables = {rows.table for index, _, rows in analysis.reads if asked < index < places[-1]}
    for table in sorted(tables - {*INCIDENTAL}):
        yield _use_of(analysis, test, table, name=candidate_of(steps[places[-1]].name, analysis.statements), use="fill")


def _use_of(analysis: Analysis, test: str, table: str, **fields: Any) -> RowChange:
    recording = analysis.recording
    is_job = recording.method in JOBS
    target = analysis.target("race", test)
    role = analysis.role or {}
    return RowChange(
        target, recording.message, is_job, recording.has_cookies, analysis.keys, table, role=role, **fields
    )


def _add_target(
    recorded: RecordedTest, kind: Kind, analysis: Analysis, candidates: set[str], earlier: Analysis | None = None
) -> Target:
    """Give some actions candidates. The target is kept unless it has an obstacle, or repeats a pair."""
    target = analysis.target(kind, recorded.test)
    target.candidates = candidates
    members = [analysis]
    if earlier is not None:
        members.append(earlier)
        target.earlier = earlier.recording.position
        first, second = earlier.recording, analysis.recording
        target.has_two_users = first.name == second.name and first.login != second.login
        target.join(earlier.target(kind, recorded.test))
        target.witness = candidate_of("witness", sorted(candidates), sorted([earlier.numbers, analysis.numbers]))
        target.traits = _traits_of([*earlier.numbers, *analysis.numbers])
    for member in members:
        member.candidates[kind] |= candidates
    is_repetition = bool(earlier and candidates) and any(candidates == other.candidates for other in recorded.targets)
    obstacle = next((member.recording.obstacle for member in members if member.recording.obstacle), "")
    if candidates and not is_repetition and not obstacle:
        recorded.targets.append(target)
    elif candidates and not is_repetition and earlier is not None:
        recorded.blocked.append((target, obstacle))
    return target


def _own_candidates(analysis: Analysis, following: Sequence[Analysis]) -> set[str]:
    """Return the candidates of a request against itself, as after a double click."""
    name = analysis.recording.name
    if analysis.is_unseen:
        return {candidate_of("unseen", name)}
    if analysis.is_one_atomic_change:
        return set()
    found = {
        candidate_of("opaque", analysis.opaque_name(step), analysis.guards(index, index))
        for index, step in enumerate(analysis.steps)
        if step.is_opaque
    }
    for index, read, rows in analysis.reads:
        if rival := analysis.rival_of(rows):
            found.add(candidate_of("stale", read.name, rival.name, analysis.guards(index, index)))
            for later_index, later, written in analysis.writes:
                if later_index <= index or written.table in INCIDENTAL or rows.table == CACHE:
                    continue
                # All views use a session through the same lines, so only the write tells what depends on it.
                cause = (SESSIONS,) if rows.table == SESSIONS else (read.name, rival.name)
                found.add(candidate_of(*cause, later.name, analysis.guards(index, later_index)))
    changes_only_session = analysis.has_written and not analysis.tables
    if found and changes_only_session and analysis.recording.has_sent:  # no write tells what depends on the session
        found.add(candidate_of(SESSIONS, name))
    # Only the last request that a limit lets through can break that limit.
    successor = next((other for other in following if other.recording.name == name), None)
    if found and successor is not None and len(successor.writes) < len(analysis.writes):
        found.add(candidate_of("last", name, [step.name for step in successor.steps[-1:]]))
    return found


def _crash_candidates(analysis: Analysis) -> set[str]:
    """A crash can cut a request only between two commits or calls. Return one candidate for each such gap."""
    if analysis.is_unseen:
        return {candidate_of("crash unseen", analysis.recording.name)}
    firsts: dict[object, str] = {}
    for step in analysis.steps:
        if step.write.table not in INCIDENTAL if step.write else step.is_opaque:
            firsts.setdefault(step.transaction, step.name)
    names = list(firsts.values())
    found = {candidate_of("crash", *pair) for pair in pairwise(names)}
    # A task, or a callback of `on_commit`, may have several commits of its own.
    hidden = [step for step in analysis.steps if step.is_opaque and not step.write]
    return found | {candidate_of("crash", analysis.opaque_name(step)) for step in hidden}


def _add_pairs(recorded: RecordedTest, earlier: Analysis, later: Analysis) -> None:
    """Add the targets of two actions.

    Both usually run on the rows that the earlier one has found, since its effect may hide the race. That is
    impossible if the later one uses a row that the earlier one has created. But an insert can be repeated, and then
    the later action has something to work on, as a checkout has with a second item. So both also run on its result.
    """
    if earlier.recording.method in JOBS and later.recording.method in JOBS:
        return
    candidates = {*_windows(earlier, later), *_windows(later, earlier), *_task_windows(earlier, later)}
    is_dependent = any(earlier.has_created(rows) for step in later.steps for rows in [*step.reads, step.write] if rows)
    can_rewind = earlier.recording.can_be_undone and not is_dependent
    if earlier.recording.can_be_undone:
        # A refused request may read the new row only to tell why, as when a used code refers to its first user.
        before = {*(candidates if can_rewind else ()), *_refusal_windows(earlier, later)}
        target = _add_target(recorded, "race", later, before, earlier)
        target.rewound = sorted(earlier.tables - {ANY_TABLE})
    inserts = [rows for _, step, rows in earlier.writes if step.verb == "insert"]
    is_repeatable = any(rows.may_change(read) for rows in inserts for _, _, read in later.reads)
    if not can_rewind or (is_repeatable and later.tables and earlier.recording.name != later.recording.name):
        _add_target(recorded, "race", later, {candidate_of("after", name) for name in candidates}, earlier)


def _windows(interrupted: Analysis, other: Analysis) -> Iterator[str]:
    """Yield a candidate for each write that follows a step on which the other action can have an effect.

    An action may also write first and check afterwards. If both do so in transactions, each misses the other's write.
    """
    conflicts = sorted(interrupted.conflicts_with(other), key=lambda conflict: conflict[0])
    if not conflicts or not other.tables:
        return
    first_index, rival = conflicts[0]
    writes = {index for index, _ in conflicts if interrupted.steps[index].write}
    last_write = max((index for index, _, rows in interrupted.writes if rows.table not in INCIDENTAL), default=0)
    end = len(interrupted.steps) if interrupted.recording.has_sent else last_write
    checks = {index for index, _ in conflicts if writes and min(writes) < index < end}
    for index in (writes | checks) - {first_index}:
        rival_index = next(place for place, step in enumerate(other.steps) if step is rival)
        guards = (interrupted.guards(first_index, index), other.guards(rival_index, rival_index))
        yield candidate_of("pair", interrupted.steps[index].name, rival.name, guards)


def _task_windows(earlier: Analysis, later: Analysis) -> Iterator[str]:
    """Yield a candidate for a task that may do anything. It has not run, because the suite has no worker."""
    for task, request in ((earlier, later), (later, earlier)):
        if task.recording.method == TASK and not task.steps and request.tables:
            yield candidate_of("task", task.recording.name, [step.name for _, step, _ in request.writes])


def _refusal_windows(earlier: Analysis, later: Analysis) -> Iterator[str]:
    """Yield a candidate if the earlier action may have stopped the later one, as a payment stops a cancellation."""
    if not later.tables or later.recording.status in CLIENT_ERRORS:
        for _, read, rows in reversed(later.reads):
            if rows.table not in INCIDENTAL and (rival := earlier.rival_of(rows)):
                yield candidate_of("refused", later.recording.name, read.name, rival.name)
                return
