"""Plays two incidents at once on a simulated site, and judges what the supervisors have done.

    python -m tests.sim.health.incidents FIRST_SEED COUNT

The oracle: while the primary and a majority are healthy and reach each other, no supervisor ends a session of the
primary, restarts a healthy server or begins an election. After the incidents the cluster becomes whole.
"""

import itertools
import random
import sys
from typing import NamedTuple

from tests.sim.health.site import DISK_BYTES, MARGIN_BYTES, NODES, STALL_S, TICK_S, Site

# A server with one of these may lose its place, or be restarted.
HARMS = ("off", "paused", "cut", "crash", "frozen server", "frozen postmaster", "hung disk", "wrong MTU")
HARMS += ("short disk", "full disk", "lost shared memory", "stuck receiver")
# These are harms only if no other machine has them, because an election would not end them.
LOCAL_HARMS = ("firewall", "refused logins")
NUISANCES = ("broken link", "no names or descriptors", "crowded", "large sort", "locked catalog", "broken ledger")
NUISANCES += ("full lock table", "long recovery")
KINDS = (*HARMS, *LOCAL_HARMS, *NUISANCES)
# The documented limit for statements that all fail is 3 s.
SPANS_S = {"full lock table": (0.3, 2.0), "crash": (0.0, 0.0), "large sort": (0.0, 0.0)}
# A question that has begun before the end of a harm may still wait for its timeout.
GRACE_S = STALL_S + 4
HEALING_S = 60


class Incident(NamedTuple):
    kind: str
    # "primary", "standby", "standbys" or "all"
    target: str
    delay_s: float = 0.0
    span_s: float = 25.0


def draw(seed):
    rng = random.Random(seed)
    targets = ("primary", "primary", "standby", "standbys", "all")
    return [
        Incident(
            kind, rng.choice(targets), round(rng.uniform(0, 12), 1), round(rng.uniform(*SPANS_S.get(kind, (1, 30))), 1)
        )
        for kind in rng.sample(KINDS, 2)
    ]


def happen(site, incident, primary):
    yield incident.delay_s
    standbys = [node for node in NODES if node != primary]
    nodes = {"primary": [primary], "standby": standbys[:1], "standbys": standbys, "all": NODES}[incident.target]
    keys, machines = [(incident.kind, node) for node in nodes], [site.machines[node] for node in nodes]
    if incident.kind == "broken link":
        keys = [("broken link", *sorted((primary, standbys[0]) if incident.target == "primary" else standbys))]
    site.troubles.update(keys)
    for machine in machines:
        if incident.kind == "off":
            machine.switch_off()
        elif incident.kind == "crash":
            machine.end_server(is_noticed=False)
        elif incident.kind == "large sort" and machine.is_up:
            machine.temporary_bytes = DISK_BYTES // 3 - MARGIN_BYTES * 3 // 2
    yield max(incident.span_s, 2 * TICK_S)
    for key in keys:
        del site.troubles[key]
    for machine in machines if incident.kind == "off" else ():
        machine.boot()


def is_harmed(site, node):
    """Return whether the machine of a node, its server or its links give a reason to act on that server."""
    machine, others = site.machines[node], [site.machines[other] for other in NODES if other != node]
    if node != site.record.primary:
        primary = site.machines.get(site.record.primary)
        is_apart = primary is not None and (not site.reaches(node, primary.node) or primary.has("wrong MTU"))
        return machine.has(*HARMS) or is_apart
    is_cut_away = not site.has_majority(node) and site.reaches(*(other.node for other in others))
    is_alone_with = any(machine.has(kind) and not all(other.has(kind) for other in others) for kind in LOCAL_HARMS)
    # The documented limit: without a majority that has room, the primary becomes read-only.
    lacks_room = all(other.has("short disk", "full disk") for other in others)
    return machine.has(*HARMS) or is_cut_away or is_alone_with or lacks_room


def judge(site, findings):
    harmed_s, seen_count = dict.fromkeys(NODES, -GRACE_S), 0
    while True:
        harmed_s |= {node: site.now_s for node in NODES if is_harmed(site, node)}
        for at_s, node, words in site.actions[seen_count:]:
            if at_s - harmed_s[node] > GRACE_S:
                findings.append(f"at {at_s:.1f} s, the healthy node {node} has {words}")
        seen_count = len(site.actions)
        yield TICK_S


def run_until(site, is_so, limit_s):
    for _ in range(limit_s):
        if is_so():
            return True
        site.run(1)
    return is_so()


def begin(incidents):
    """Return a site that serves, and the list that gets the findings."""
    site, findings = Site(), []
    assert run_until(site, site.is_whole, 10)
    site.start(judge(site, findings))
    for incident in incidents:
        site.start(happen(site, incident, site.record.primary))
    return site, findings


def findings_of(incidents):
    site, findings = begin(incidents)
    site.run(max(incident.delay_s + incident.span_s for incident in incidents) + GRACE_S)
    if not run_until(site, site.is_whole, HEALING_S):
        findings.append(
            f"it does not become whole: {[one.health.problems(one.now_s) for one in site.machines.values()]}"
        )
    return findings


def failover_s(kind):
    """Return how long a lasting harm of the primary stops the site; None if no other node takes over."""
    site, _findings = begin([Incident(kind, "primary", span_s=HEALING_S)])
    first, began_s = site.record.primary, site.now_s
    has_moved = run_until(site, lambda: site.record.is_serving and site.record.primary != first, HEALING_S - 1)
    return site.now_s - began_s if has_moved else None


if __name__ == "__main__":
    for seed in itertools.islice(itertools.count(int(sys.argv[1])), int(sys.argv[2])):
        if found := findings_of(draw(seed)):
            print(seed, draw(seed), *found[:3], sep="\n  ")
