"""Predict the behaviour of a design from its quorums, its timeouts and the delays of its links.

Source      Quorum overlap: Gifford 1979. Staleness: Bailis et al. 2012 (see pbs.py). Time without a leader: Ongaro
            2014, section 5.2, with timeouts in [T, 2T). Balance of a ring: counted over many keys.
"""

import heapq
import math
from collections.abc import Callable, Sequence
from random import Random

import msgspec

from quorate.kernel import MILLISECOND, SECOND, Seeds
from quorate.lab.compare.pbs import Prediction, Round, predict
from quorate.lab.compare.plan import RunPlan
from quorate.lab.compare.results import Moment, RunResult, Service
from quorate.lab.compare.spec import LeaderlessDesign, MultiLeaderDesign, OrderedDesign
from quorate.lab.compare.topology import detection_ms, preferences_of, speculative_delay_ms
from quorate.lab.compare.views import view_model, view_outage
from quorate.lab.load import percentile

TRIAL_COUNT = 20_000
KEY_COUNT = 2_000
# Tolerance of shares (absolute) and of times (relative).
SHARE_TOLERANCE = 0.05
TIME_TOLERANCE = 0.20
# Allowance beyond the election timeout: retries, votes, a slow disk.
SETTLE_MS = 50.0
# Additional allowance for real processes on a busy machine.
REAL_PAUSE_MS = 200.0
_SURE_SIGMAS = 3.5


class Predicted(msgspec.Struct, frozen=True, kw_only=True):
    """One prediction with its measurement."""

    name: str
    predicted: str
    measured: str
    is_within: bool
    # The tolerance, in words.
    rule: str


def predictions(plan: RunPlan, runs: Sequence[RunResult]) -> list[Predicted]:
    """Return all predictions for a design with the measurements of its runs.

    Args:
        plan: any plan of the design.
        runs: all runs of the design, over all scenarios and seeds.

    Complexity: O(trials * N log N).
    """
    calm = [run for run in runs if run.plan.scenario == "none"]
    # With real processes, link delays and the content of the stores are unknown.
    is_real = any(run.is_real for run in runs)
    found = [_overlap(plan, calm)] if calm else []
    if calm and not is_real:
        model = model_of(plan, calm[0].observed.delays_ns)
        found += [*_latency(model, calm), *([] if _has_local_reads(plan) else _staleness(model, calm))]
    found += [
        row
        for name in dict.fromkeys([run.plan.scenario for run in runs])
        for row in _availability([run for run in runs if run.plan.scenario == name])
    ]
    found += _failover(runs)
    if calm and not is_real:
        found.append(_balance(plan, calm))
    return found


def _has_local_reads(plan: RunPlan) -> bool:
    return plan.promises is not None and plan.promises.has_stale_reads


# -- latency and staleness --------------------------------------------------------------------------------------------


def model_of(plan: RunPlan, delays_ns: Sequence[int]) -> Prediction:
    """Return the prediction of the WARS model for a design on links with these delays."""
    rng = Seeds(plan.seed).stream("predictions")
    delays = [delay / MILLISECOND for delay in delays_ns] or [0.0]
    network = plan.network

    def link() -> float:
        return delays[int(rng.random() * len(delays))]

    def sync() -> float:
        return (network.sync_min + rng.random() * (network.sync_max - network.sync_min)) / MILLISECOND

    if isinstance(plan.design, OrderedDesign):
        model = view_model if plan.design.promises(plan.node_count).has_views else _ordered_model
        return model(plan.design, plan.node_count, rng, link, sync)
    return _leaderless_model(plan, plan.design, rng, link, sync)


_Draw = Callable[[], float]


def _ordered_model(design: OrderedDesign, count: int, rng: Random, link: _Draw, sync: _Draw) -> Prediction:
    """Predict only latency, for requests through a random node: one log is linearizable by construction."""
    promises = design.promises(count)

    def wait(delay_count: int, disk: _Draw) -> float:
        if delay_count != 2:
            return sum([link() for _ in range(delay_count)]) + sum([disk() for _ in range(promises.sync_count)])
        # One round trip to the fastest peers. The leader counts itself once its own disk has synced.
        trips = [link() + disk() + link() for _ in range(count - 1)]
        return heapq.nsmallest(promises.copy_count, [disk(), *trips])[-1]

    # A read that needs more than a round trip, and as long as a write, goes through the log.
    read_sync = sync if 2 < promises.read_delay_count == promises.write_delay_count else lambda: 0.0
    writes: list[float] = []
    reads: list[float] = []
    for _ in range(TRIAL_COUNT):
        detour = link() + link() if promises.is_forwarding and rng.randrange(count) else 0.0
        writes.append(detour + wait(promises.write_delay_count, sync))
        reads.append(detour + (0.0 if design.lease else wait(promises.read_delay_count, read_sync)))
    return Prediction(consistent_from=[0.0], write_latencies=sorted(writes), read_latencies=sorted(reads))


def _leaderless_model(plan: RunPlan, design: LeaderlessDesign, rng: Random, link: _Draw, sync: _Draw) -> Prediction:
    """Apply WARS with nodes as coordinators: an owner that coordinates reaches its own copy without delay."""
    preferences = preferences_of(plan)
    nodes = list(range(1, plan.node_count + 1))
    owners_of = [[int(node) for node in preferences.owners(key)] for key in _registers(plan)]
    wait_ms = speculative_delay_ms(design)

    def draw(_: Random) -> Round:
        owners = owners_of[rng.randrange(len(owners_of))]
        writer = nodes[rng.randrange(len(nodes))]
        reader = nodes[(writer - 1 + rng.randrange(1, len(nodes))) % len(nodes)]
        first = sorted(owners, key=lambda owner: owner != reader)[: design.read_quorum]
        # The remaining owners are asked only after the speculative delay.
        extra = [0.0 if design.eager or owner in first else wait_ms for owner in owners]
        if design.rule == "siblings" or isinstance(design, MultiLeaderDesign):
            writes, acks = _dotted_write(writer, owners, link, sync)
        else:
            writes = [0.0 if owner == writer else link() for owner in owners]
            acks = [sync() + (0.0 if owner == writer else link()) for owner in owners]
        reads = [late + (0.0 if owner == reader else link()) for owner, late in zip(owners, extra, strict=True)]
        answers = [0.0 if owner == reader else link() for owner in owners]
        return writes, acks, reads, answers

    if design.write_quorum == 0:
        return _forget(predict(draw, r=design.read_quorum, w=1, trial_count=TRIAL_COUNT, rng=rng), draw, design, rng)
    return predict(draw, r=design.read_quorum, w=design.write_quorum, trial_count=TRIAL_COUNT, rng=rng)


def _dotted_write(writer: int, owners: Sequence[int], link: _Draw, sync: _Draw) -> tuple[list[float], list[float]]:
    """Return the delays W and A of a write that needs a dot: an owner coordinates it and persists it first."""
    there, back = (0.0, 0.0) if writer in owners else (link(), link())
    coordinator = writer if writer in owners else owners[0]
    first = sync()
    writes = [there + (0.0 if owner == coordinator else first + link()) for owner in owners]
    acks = [back + (first if owner == coordinator else sync() + link()) for owner in owners]
    return writes, acks


def _forget(found: Prediction, draw: Callable[[Random], Round], design: LeaderlessDesign, rng: Random) -> Prediction:
    """Return the prediction for writes that are acknowledged before they are sent."""
    consistent_from: list[float] = []
    for _ in range(TRIAL_COUNT):
        writes, _, reads, answers = draw(rng)
        order = sorted(range(len(reads)), key=lambda place: reads[place] + answers[place])
        consistent_from.append(min([writes[place] - reads[place] for place in order[: design.read_quorum]]))
    return Prediction(
        consistent_from=sorted(consistent_from),
        write_latencies=[0.0],
        read_latencies=found.read_latencies,
    )


def _latency(model: Prediction, calm: Sequence[RunResult]) -> list[Predicted]:
    found: list[Predicted] = []
    services: tuple[tuple[str, Sequence[float], Callable[[RunResult], Service]], ...] = (
        ("read latency, p50", model.read_latencies, lambda run: run.reads),
        ("write latency, p50", model.write_latencies, lambda run: run.writes),
    )
    for name, expected, read in services:
        measured = sum([read(run).p50_ns for run in calm]) / len(calm) / MILLISECOND
        value = percentile(expected, 0.5)
        # 20 %, or 0.5 ms for local operations.
        is_within = abs(measured - value) <= max(0.5, TIME_TOLERANCE * value)
        predicted, rule = f"{value:.2f} ms", "within 20 % or 0.5 ms"
        low, high = percentile(expected, 0.4), percentile(expected, 0.6)
        if 0 < 2 * low < high:
            predicted, rule = f"{low:.2f} to {high:.2f} ms", "p40 to p60: half of the requests take a shorter path"
            is_within = low <= measured <= high
        found.append(
            Predicted(
                name=name,
                predicted=predicted,
                measured=f"{measured:.2f} ms",
                is_within=is_within,
                rule=rule,
            )
        )
    return found


PBS_BINS: Sequence[tuple[float, float]] = (
    *((0.0, 0.25), (0.25, 0.75), (0.75, 1.5), (1.5, 2.5), (2.5, 4.0), (4.0, 7.0)),
    *((7.0, 15.0), (15.0, 30.0), (30.0, 75.0), (75.0, 150.0)),
)
"""Bins of the PBS curve, milliseconds after the acknowledgement."""


def binned(moments: Sequence[Moment]) -> list[tuple[float, float, int]]:
    """Return (mean time after the acknowledgement, consistent share, read count) for each bin with reads."""
    found: list[tuple[float, float, int]] = []
    for low, high in PBS_BINS:
        inside = [moment for moment in moments if low <= moment.after_ms < high]
        if inside:
            mean = sum([moment.after_ms for moment in inside]) / len(inside)
            found.append((mean, sum([moment.is_consistent for moment in inside]) / len(inside), len(inside)))
    return found


def _staleness(model: Prediction, calm: Sequence[RunResult]) -> list[Predicted]:
    """Compare the curve where it is steep: reads within 0.25 ms and within 15 ms."""
    moments = [moment for run in calm for moment in run.moments]
    found: list[Predicted] = []
    for name, low, high in (("consistent, read at once", 0.0, 0.25), ("consistent, read within 15 ms", 0.0, 15.0)):
        inside = [moment for moment in moments if low <= moment.after_ms < high]
        if not inside:
            continue
        expected = sum([model.consistent_at(moment.after_ms) for moment in inside]) / len(inside)
        measured = sum([moment.is_consistent for moment in inside]) / len(inside)
        chance = _SURE_SIGMAS * (max(expected * (1 - expected), 0.25 / len(inside)) / len(inside)) ** 0.5
        found.append(
            Predicted(
                name=name,
                predicted=f"{expected:.1%}",
                measured=f"{measured:.1%} of {len(inside)}",
                is_within=abs(expected - measured) <= max(0.03, chance),
                rule=f"within {100 * max(0.03, chance):.0f} points: 3, or the sampling error",
            )
        )
    return found


def _overlap(plan: RunPlan, calm: Sequence[RunResult]) -> Predicted:
    stale = sum([run.staleness.stale_count for run in calm])
    reads = sum([run.staleness.read_count for run in calm])
    design = plan.design
    is_overlapping = isinstance(design, OrderedDesign) or design.is_overlapping
    why = "writes reach all replicas in sync" if plan.promises and plan.promises.has_views else "majorities meet"
    if _has_local_reads(plan):
        is_overlapping, why = False, "reads are local"
    if isinstance(design, LeaderlessDesign):
        sign = ">" if is_overlapping else "<="
        why = f"r + w = {design.read_quorum + design.write_quorum} {sign} n = {design.copy_count(plan.node_count)}"
        if not is_overlapping and design.read_quorum + design.write_quorum > design.n:
            why = "stand-ins may take writes"
    return Predicted(
        name="quorum overlap",
        predicted=f"{'no stale read' if is_overlapping else 'stale reads possible'} ({why})",
        measured=f"{stale} stale of {reads}",
        is_within=stale == 0 or not is_overlapping,
        rule="no stale read with overlap and without faults",
    )


# -- availability -----------------------------------------------------------------------------------------------------


def _availability(runs: Sequence[RunResult]) -> list[Predicted]:
    """Compare the service on each side under one fault, over all seeds."""
    plan = runs[0].plan
    if not plan.fault.is_outage:
        return []
    found: list[Predicted] = []
    for place, (side, nodes) in enumerate(plan.fault.sides.items()):
        for word in ("reads", "writes"):
            services = [getattr(run.sides[place], word) for run in runs]
            asked = sum([service.late_asked for service in services])
            if not asked:
                continue
            measured = sum([service.late_served for service in services]) / asked
            share = Measured(share=measured, asked=asked, is_real=runs[0].is_real)
            found.append(_served(plan, nodes, side=side, word=word, measured=share))
    return found


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """A measured share, and the number of operations behind it."""

    share: float
    asked: int
    is_real: bool


def _served(plan: RunPlan, nodes: Sequence[int], *, side: str, word: str, measured: Measured) -> Predicted:
    """Compare the share served on one side with the share that its quorums allow."""
    most = served_share(plan, nodes, is_write=word == "writes")
    least, rule = most, "last third of the fault, within 5 points or the sampling error"
    is_sloppy = isinstance(plan.design, LeaderlessDesign) and plan.design.sloppy
    if is_sloppy and (plan.scenario == "one-way" or measured.is_real):
        # A node whose messages are lost still receives those of the others, and real processes may detect a failure
        # only after the end of the run.
        least = served_share(plan, nodes, is_write=word == "writes", with_stand_ins=False)
        rule = "between no and all stand-ins: they may step in late"
    chance = max([_SURE_SIGMAS * (share * (1 - share) / measured.asked) ** 0.5 for share in (least, most)])
    tolerance = max(SHARE_TOLERANCE, chance)
    return Predicted(
        name=f"{word} served, {plan.scenario}, {side}",
        predicted=f"{most:.0%}" if least == most else f"{least:.0%} to {most:.0%}",
        measured=f"{measured.share:.0%} of {measured.asked}",
        is_within=least - tolerance <= measured.share <= most + tolerance,
        rule=rule,
    )


def served_share(plan: RunPlan, nodes: Sequence[int], *, is_write: bool, with_stand_ins: bool = True) -> float:
    """Return the share of requests through some nodes that reach a quorum during the fault."""
    scenario = plan.fault
    down = {*scenario.killed, *scenario.unpowered}
    cut = {frozenset(pair) for pair in scenario.cuts}
    everyone = range(1, plan.node_count + 1)
    living = [node for node in everyone if node not in down]
    data_nodes = plan.data_nodes
    serving = [node for node in living if node in data_nodes]
    nodes = [node for node in nodes if node in data_nodes]
    if not nodes or not serving:
        return 0.0
    # Clients of a dead node use the next live node.
    asked = [next(n for n in [*everyone[node - 1 :], *everyone[: node - 1]] if n in serving) for node in nodes]
    if _has_local_reads(plan) and not is_write:
        return 1.0

    def reach(node: int) -> list[int]:
        # Both directions must work: a request needs a response.
        return [other for other in living if other == node or frozenset((node, other)) not in cut]

    if isinstance(plan.design, OrderedDesign):
        # Node 1 leads, and needs only the copies of a write; a side without it needs an election.
        promises = plan.design.promises(plan.node_count)
        elect_count = plan.node_count - promises.crash_count
        needed = {
            True: elect_count if promises.has_views else min(promises.copy_count, elect_count),
            False: elect_count,
        }
        return sum([len(reach(node)) >= needed[1 in reach(node)] for node in asked]) / len(asked)
    design = plan.design
    need = design.write_quorum if is_write else design.read_quorum
    keys = _registers(plan)
    preferences = preferences_of(plan)
    if is_write:
        load = plan.load
        inserts = round(len(keys) * load.insert_share / max(load.write_share, 0.01) * 20)
        keys = [*keys * 20, *[f"i{number}".encode() for number in range(1, inserts + 1)]]
    served = 0
    for node in asked:
        reached = reach(node)
        for key in keys:
            owners = [int(owner) for owner in preferences.owners(key)]
            count = (
                len(reached)
                if (design.sloppy and with_stand_ins) or (is_write and design.w == "ANY")
                else sum([owner in reached for owner in owners])
            )
            served += count >= need
    return served / (len(asked) * len(keys))


def _failover(runs: Sequence[RunResult]) -> list[Predicted]:
    """Compare the longest write outage on sides that keep a quorum with the bound from the timeouts."""
    found: list[Predicted] = []
    for run in runs:
        plan = run.plan
        if not plan.fault.is_outage:
            continue
        for side in run.sides:
            if served_share(plan, side.nodes, is_write=True, with_stand_ins=not run.is_real) < 1.0:
                continue
            budget_ms, why = _budget(plan, side.nodes)
            client_count = sum(node in plan.data_nodes for node in side.nodes)
            bound = budget_ms + _longest_pause_ms(plan, client_count) + (REAL_PAUSE_MS if run.is_real else 0.0)
            found.append(
                Predicted(
                    name=f"without writes, {plan.scenario}, {side.name}",
                    predicted=f"<= {bound:.0f} ms",
                    measured=f"{side.writes.gap_ns / MILLISECOND:.0f} ms",
                    is_within=side.writes.gap_ns / MILLISECOND <= bound,
                    rule=f"{why}, plus the longest gap between arrivals",
                )
            )
    return found


def _budget(plan: RunPlan, nodes: Sequence[int]) -> tuple[float, str]:
    """Return how long a side may be without service, milliseconds, and why."""
    scenario = plan.fault
    is_leader_gone = 1 in (*scenario.killed, *scenario.unpowered) or (
        1 not in nodes and any(1 in pair for pair in scenario.cuts)
    )
    if isinstance(plan.design, OrderedDesign) and plan.design.promises(plan.node_count).has_views:
        timeout_count, why = view_outage(plan.design, is_leader_gone=is_leader_gone)
        return timeout_count * plan.design.election_ms + SETTLE_MS, why
    if isinstance(plan.design, OrderedDesign) and is_leader_gone:
        return 2.0 * plan.design.election_ms + SETTLE_MS, f"2T until an election, {SETTLE_MS:.0f} ms for votes"
    if isinstance(plan.design, LeaderlessDesign) and plan.design.sloppy:
        return detection_ms(plan.node_count), "stand-ins step in after SWIM has declared all unreachable nodes dead"
    return SETTLE_MS, f"no election needed: {SETTLE_MS:.0f} ms"


def _longest_pause_ms(plan: RunPlan, node_count: int) -> float:
    """Return the gap between writes through some nodes that 1 % of runs exceed (Poisson arrivals)."""
    load = plan.load
    rate = load.rate * (load.write_share + load.insert_share) * node_count / len(plan.data_nodes)
    count = max(1.0, rate * (plan.timeline.harm + plan.timeline.healed) / SECOND)
    return 1000.0 * math.log(100.0 * count) / max(rate, 0.001)


# -- balance ----------------------------------------------------------------------------------------------------------


def _balance(plan: RunPlan, calm: Sequence[RunResult]) -> Predicted:
    """Compare the ratio of the fullest node to the mean with the shares of the ring."""
    copies = [sum([run.observed.copies.get(node, 0) for run in calm]) for node in range(1, plan.node_count + 1)]
    total = max(1, sum(copies))
    measured = max(copies) * plan.node_count / total
    if isinstance(plan.design, OrderedDesign):
        shares = [1 / len(plan.data_nodes)]
        chance = 0.01
    else:
        counts = dict.fromkeys(range(1, plan.node_count + 1), 0)
        preferences = preferences_of(plan)
        for number in range(KEY_COUNT):
            for owner in preferences.owners(f"i{number}".encode()):
                counts[int(owner)] += 1
        shares = [count / sum(counts.values()) for count in counts.values()]
        chance = _SURE_SIGMAS * (max(shares) * (1 - max(shares)) / total) ** 0.5 * plan.node_count
    expected = max(shares) * plan.node_count
    return Predicted(
        name="fullest node / mean",
        predicted=f"{expected:.2f}",
        measured=f"{measured:.2f} of {total} copies",
        is_within=abs(expected - measured) <= max(0.05, chance),
        rule=f"within {max(0.05, chance):.2f}: the sampling error",
    )


def _registers(plan: RunPlan) -> list[bytes]:
    return [f"r{number}".encode() for number in range(plan.load.key_count)]
