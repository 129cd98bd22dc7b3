"""The checkers of `quorate.check` by name, for the command line."""

from collections.abc import Callable, Mapping
from typing import Final, cast

import msgspec

from quorate.check import (
    BUDGET_DEFAULT,
    MODELS,
    BadHistory,
    Finding,
    History,
    Verdict,
    check,
    freeze,
    model_named,
    txn,
    weak,
    workloads,
)
from quorate.kernel import errors

LEVEL_DEFAULT: Final = "strict-serializable"
"""Isolation level that is checked if none is given."""

_STATED: Final = ("serializable", "strong-session-serializable", "strict-serializable")
_SNAPSHOTS: Final = ("snapshot-isolation", "strong-session-snapshot-isolation", "strong-snapshot-isolation")


class JudgeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options that some checkers need beside the history."""

    # Maximum search steps.
    budget: int = BUDGET_DEFAULT
    # Linearizability: the value before the first operation; None: the model's own.
    initial: object = None
    # Isolation level to check transactions against.
    level: str = LEVEL_DEFAULT
    # If given, these anomalies are searched instead of checking the level.
    anomalies: tuple[str, ...] = ()
    # rw-register: what is known of each key by itself.
    keys: txn.KeyOrder | None = None
    # Sum of all accounts of a bank.
    total: int | None = None
    # Session guarantees: check across all keys; assume that versions are ordered by the time of their writes.
    across_keys: bool = False
    versions_by_time: bool = False
    # Bounds of staleness; None: no bound.
    version_count_max: int | None = None
    age_ns_max: int | None = None
    # Stated order: index of a transaction's invocation → (its place in the commit order), or (start, commit).
    order: Mapping[int, tuple[int, ...]] | None = None


class Judge(msgspec.Struct, frozen=True):
    """A checker, and a short description of the property it checks."""

    asks: str
    run: Callable[[History, JudgeOptions], Finding]


def judge_named(name: str) -> Judge:
    """Return a checker by its name, or one for several session guarantees joined by `+`.

    Raises:
        UsageError: the name is unknown; the message lists the known ones.
    """
    parts = name.split("+")
    if len(parts) > 1 and all(part in weak.GUARANTEES for part in parts):
        return Judge("session guarantees together", _session(*dict.fromkeys(parts)))
    if name not in JUDGES:
        raise errors.UsageError(f"unknown model {name!r}; choose from all, {', '.join(JUDGES)}")
    return JUDGES[name]


def _linear(name: str) -> Callable[[History, JudgeOptions], Finding]:
    return lambda history, options: check(history, model_named(name, options.initial), budget=options.budget)


def _causal(name: str) -> Callable[[History, JudgeOptions], Finding]:
    chosen = next(model for model in weak.CAUSAL_MODELS if model == name)
    return lambda history, options: weak.check_causal(history, chosen, budget=options.budget)


def _session(*names: str) -> Callable[[History, JudgeOptions], Finding]:
    return lambda history, options: weak.check_sessions(
        history, names, across_keys=options.across_keys, versions_by_time=options.versions_by_time
    )


def _staleness(history: History, options: JudgeOptions) -> Finding:
    if options.version_count_max is None and options.age_ns_max is None:
        raise errors.UsageError("bounded-staleness needs a bound: --versions, --age-ms, or both")
    return weak.check_staleness(
        history, version_count_max=options.version_count_max, age_ns_max=options.age_ns_max
    )  # fmt: skip


def _isolation(history: History, options: JudgeOptions, kind: txn.IsolationKind) -> Finding:
    """Check one level, and append the other anomalies and the strongest level not refuted."""
    level = txn.level_named(options.level)
    if level is None:
        raise errors.UsageError(f"unknown level {options.level!r}; choose from {', '.join(txn.LEVEL_NAMES)}")
    levels = [] if options.anomalies else [level.name]
    isolation, findings = txn.judge_levels(
        history, kind, levels, budget=options.budget, keys=options.keys, search_all=True
    )
    finding = findings[level.name] if levels else txn.find_anomalies(isolation, options.anomalies)
    strongest = " and ".join(isolation.strongest) or "none"
    sentence = finding.explanation
    if isolation.anomalies:
        counts = ", ".join(f"{name} ({isolation.counts[name]:,})" for name in isolation.anomalies)
        sentence = f"{sentence.rstrip('.')}. All anomalies: {counts}."
    return msgspec.structs.replace(
        finding, explanation=f"{sentence.rstrip('.')}. Strongest level not refuted: {strongest}."
    )


def _exact(history: History, options: JudgeOptions, kind: txn.Kind) -> Finding:
    known = ("serializable", "strict-serializable", *_SNAPSHOTS)
    if options.level not in known:
        raise errors.UsageError(f"exact search supports {', '.join(known)}, not {options.level!r}")
    level = cast("txn.ExactLevel", options.level)
    return txn.check_exactly(history, kind, level, budget=options.budget)


def _stated(history: History, options: JudgeOptions, kind: txn.Kind) -> Finding:
    if options.level not in (*_STATED, *_SNAPSHOTS):
        known = ", ".join((*_STATED, *_SNAPSHOTS))
        raise errors.UsageError(f"a stated order can be checked for {known}, not {options.level!r}")
    if options.order is None:
        raise errors.UsageError(
            "this model needs --order FILE, with lines of [index, position] or [index, start, commit]"
        )
    # The file identifies transactions by the index of their invoke, the checker by its place in the history.
    places = {event.index: place for place, event in enumerate(history.events) if event.type == "invoke"}
    unknown = [index for index in options.order if index not in places]
    if unknown:
        raise BadHistory(f"the stated order names index {unknown[0]}, which is not the invoke of a transaction")
    stated = {places[index]: stamps for index, stamps in options.order.items()}
    if options.level in _SNAPSHOTS:
        if any(len(stamps) != 2 for stamps in stated.values()):
            raise BadHistory("snapshot levels need lines of [index, start, commit]")
        stamps = {place: (row[0], row[1]) for place, row in stated.items()}
        return txn.check_stated_snapshots(history, kind, stamps, cast("txn.SnapshotLevel", options.level))
    # With start and commit given, the commit defines the order.
    positions = {place: row[-1] for place, row in stated.items()}
    return txn.check_stated_order(history, kind, positions, cast("txn.StatedLevel", options.level))


def _weak_transactions(level: txn.WeakLevel) -> Callable[[History, JudgeOptions], Finding]:
    return lambda history, _options: txn.check_weak(history, level)


def _bank(history: History, options: JudgeOptions) -> Finding:
    if options.total is None:
        raise errors.UsageError("bank needs the sum of all accounts: --total N")
    return workloads.check_bank(history, total=options.total)


def check_echo(history: History) -> Finding:
    """Check that every response repeats its request: echo v → v. Complexity: O(n)."""
    echoes = [operation for operation in history.operations if operation.f == "echo" and operation.outcome == "ok"]
    count = len(history.operations)
    for echo in echoes:
        if freeze(echo.value) != freeze(echo.result):
            sentence = "a response differs from its request."
            return Finding(
                verdict="invalid", model="echo", explanation=sentence, witness=(echo,), blame=echo,
                operation_count=count,
            )  # fmt: skip
    verdict: Verdict = "valid" if echoes else "unknown"
    words = f"{len(echoes)} responses repeat their requests" if echoes else "there are no responses"
    return Finding(verdict=verdict, model="echo", explanation=words, operation_count=count)


JUDGES: Final[Mapping[str, Judge]] = {
    **{name: Judge(f"linearizability: {name}", _linear(name)) for name in MODELS},
    "sequential": Judge(
        "one order for all, keeping each process's order",
        lambda h, o: weak.check_sequential(h, budget=o.budget),
    ),
    "pram": Judge("an order for each process", lambda h, o: weak.check_pram(h, budget=o.budget)),
    **{name: Judge(f"reads and writes: {name.replace('-', ' ')}", _causal(name)) for name in weak.CAUSAL_MODELS},
    "sessions": Judge("all four session guarantees together", _session(*weak.GUARANTEES)),
    "session-pram": Judge("read your writes, monotonic reads and writes", _session(*weak.GUARANTEES[:3])),
    **{name: Judge("a session guarantee; several with +", _session(name)) for name in weak.GUARANTEES},
    "bounded-staleness": Judge("reads at most --versions or --age-ms stale", _staleness),
    "list-append": Judge("transactions: does --level hold?", lambda h, o: _isolation(h, o, "list-append")),
    "rw-register": Judge("transactions: does --level hold?", lambda h, o: _isolation(h, o, "rw-register")),
    "closed-predicate": Judge(
        "transactions with predicates: does --level hold?", lambda h, o: _isolation(h, o, "closed-predicate")
    ),
    "list-append-exact": Judge(
        "transactions: exact search, for small histories", lambda h, o: _exact(h, o, "list-append")
    ),
    "rw-register-exact": Judge(
        "transactions: exact search, for small histories", lambda h, o: _exact(h, o, "rw-register")
    ),
    "list-append-stated": Judge("transactions: commit order in --order", lambda h, o: _stated(h, o, "list-append")),
    "rw-register-stated": Judge("transactions: commit order in --order", lambda h, o: _stated(h, o, "rw-register")),
    **{f"txn-{level}": Judge("read-write transactions, exact", _weak_transactions(level)) for level in txn.WEAK_LEVELS},
    "set-full": Judge("no acknowledged element is lost", lambda h, _o: workloads.check_set_full(h)),
    "set-full-linearizable": Judge(
        "set-full, and no stale reads", lambda h, _o: workloads.check_set_full(h, linearizable=True)
    ),
    "fresh-reports": Judge(
        "reports are not stale, and show nothing that is lost", lambda h, _o: workloads.check_fresh_reports(h)
    ),
    "unique-ids": Judge("no id is issued twice", lambda h, _o: workloads.check_unique_ids(h)),
    "counter-bounds": Judge("every read is within the possible totals", lambda h, _o: workloads.check_counter(h)),
    "total-queue": Judge("every enqueued element is dequeued", lambda h, _o: workloads.check_total_queue(h)),
    "exactly-once-queue": Judge(
        "every enqueued element is dequeued exactly once",
        lambda h, _o: workloads.check_total_queue(h, exactly_once=True),
    ),
    "bank": Judge("the accounts always sum to --total", _bank),
    "long-fork": Judge("reads agree on one order of the writes", lambda h, _o: workloads.check_long_fork(h)),
    "causal-reverse": Judge(
        "no insert is visible before earlier ones", lambda h, _o: workloads.check_causal_reverse(h)
    ),
    "kafka": Judge("logs lose and reorder no messages", lambda h, _o: workloads.check_kafka(h)),
    "echo": Judge("responses repeat their requests", lambda h, _o: check_echo(h)),
}
"""All checkers, by the name of their model."""

LEVEL_MODELS: Final = tuple(
    name for name in JUDGES if name.startswith(("list-append", "rw-register", "closed-predicate"))
)
"""The models that check an isolation level."""
