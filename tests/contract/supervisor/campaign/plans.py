"""Draws the rounds of a campaign from a seed. This needs no server.

A round begins with three whole copies, and has one incident. An ordinary fault may take a standby away before it, and
another one may follow it. Then the nodes that are away return one by one.

So a round stays within the guarantees, except for `may_lose_commits`. Only its incident costs a copy. Nor does it depose
a primary before that, whose copy would have no vote during its rewind.
"""

import itertools
import random
from typing import NamedTuple

# The nodes are named by their roles at the incident.
PRIMARY, FIRST, SECOND = ROLES = ("the primary", "the first standby", "the second standby")
STANDBYS = (FIRST, SECOND)
ALL = "all nodes"
RETURN = "return"


class Kind(NamedTuple):
    victims: tuple[str, ...]
    # Whether the victim is down, frozen or cut off until its return.
    takes_away: bool = True
    # Whether the victim may have no vote until it is cloned.
    costs_copy: bool = False
    # Whether no node may be away before it.
    needs_all: bool = False
    # Whether its harm takes many seconds to show, so that an early second fault would hide it.
    is_slow: bool = False


# `incidents.py` has the action of each.
KINDS = {
    "kill-machine": Kind(ROLES),
    "kill-all": Kind((ALL,)),
    "kill-node": Kind(ROLES),
    "kill-supervisor": Kind(ROLES, takes_away=False),
    "kill-port": Kind(ROLES, takes_away=False),
    "kill-postmaster": Kind(ROLES, takes_away=False),
    "kill-backend": Kind((PRIMARY,), takes_away=False),
    "freeze-machine": Kind(ROLES),
    "freeze-server": Kind((PRIMARY,)),
    "cut": Kind(ROLES),
    "stop": Kind(ROLES),
    "start-without-record": Kind(ROLES),
    "cancel-barriers": Kind((PRIMARY,), is_slow=True),
    "shutdown-smart": Kind(ROLES, takes_away=False, is_slow=True),
    "shutdown-fast": Kind(ROLES, takes_away=False),
    "shutdown-immediate": Kind(ROLES, takes_away=False),
    "locks-of-frozen-port": Kind(STANDBYS, is_slow=True),
    "locks-of-lost-port": Kind(STANDBYS, is_slow=True),
    "by-hand-promotion": Kind(STANDBYS, costs_copy=True),
    "by-hand-reset": Kind(ROLES, costs_copy=True),
    "by-hand-single-user": Kind(ROLES, costs_copy=True),
    "by-hand-beside-node": Kind(STANDBYS, takes_away=False, costs_copy=True),
    "older-copy-after-stop": Kind(ROLES, costs_copy=True),
    "older-copy-after-crash": Kind(ROLES, costs_copy=True),
    "delete-data": Kind(ROLES, costs_copy=True),
    "delete-wal-of-standby": Kind(STANDBYS, costs_copy=True),
    "delete-wal-of-running-standby": Kind(STANDBYS, takes_away=False, costs_copy=True, is_slow=True),
    # An absent standby would need the deleted files, and so lose its copy too.
    "delete-wal-of-primary": Kind((PRIMARY,), takes_away=False, costs_copy=True, needs_all=True),
    "delete-wal-and-connect": Kind((PRIMARY,), takes_away=False, costs_copy=True, needs_all=True),
    "delete-shared-memory": Kind((PRIMARY,), takes_away=False, is_slow=True),
    "group-writable": Kind((ALL,)),
    "damaged-page": Kind((PRIMARY,), takes_away=False, costs_copy=True, needs_all=True),
    "outdated-collation": Kind((PRIMARY,), takes_away=False, is_slow=True),
    "unlogged-and-kill": Kind((PRIMARY,)),
    "superuser-password": Kind((PRIMARY, ALL)),
    "superuser-nologin": Kind((PRIMARY, ALL)),
    "superuser-demoted": Kind((PRIMARY, ALL)),
    "superuser-dropped": Kind((PRIMARY, ALL)),
    "subscription-and-cut": Kind((PRIMARY,), is_slow=True),
    "subscription-and-kill": Kind((PRIMARY,)),
}
ORDINARY = ("kill-machine", "freeze-machine", "cut")
# None: the invariants are checked, which waits until the cluster has coped.
PAUSES_S = (0, 0.3, 1, 2.5, None, None)


class Step(NamedTuple):
    kind: str
    victim: str
    pause_s: float | None = None

    @property
    def roles(self):
        return ROLES if self.victim == ALL else (self.victim,)

    def describe(self):
        return f"{self.kind}: {self.victim}, then " + ("a check" if self.pause_s is None else f"{self.pause_s} s")


class Round(NamedTuple):
    before: Step | None
    incident: Step
    after: Step | None
    returns: tuple[Step, ...]

    @property
    def faults(self):
        return [step for step in (self.before, self.incident, self.after) if step]

    @property
    def steps(self):
        return [*self.faults, *self.returns]

    @property
    def may_lose_commits(self):
        """Whether the primary fails before the standbys have its deleted WAL again. The manual states that limit."""
        is_interrupted = self.incident.pause_s is not None and self.after is not None and PRIMARY in self.after.roles
        return is_interrupted and self.incident.kind in ("delete-wal-of-primary", "delete-wal-and-connect")


class Plan(NamedTuple):
    seed: int
    # The beginnings of the names of its kinds; none for all.
    prefixes: tuple[str, ...]
    rounds: tuple[Round, ...]

    def command(self, round_count):
        """Return the one that takes the same steps up to a round. The timing of real processes does not repeat."""
        options = "".join(f" --kind {prefix}" for prefix in self.prefixes)
        return f"python -m tests.contract.supervisor.campaign --first {self.seed} --rounds {round_count}{options}"


def generate(seed, round_count, prefixes=()):
    """Each kind comes once before any comes again. A longer plan begins with the rounds of a shorter one."""
    if unknown := [prefix for prefix in prefixes if not any(name.startswith(prefix) for name in KINDS)]:
        raise ValueError(f"no kind begins with {unknown[0]!r}; the kinds are {', '.join(KINDS)}")
    names = [name for name in KINDS if name.startswith(tuple(prefixes) or "")]
    rng = random.Random(seed)
    deck = (name for _pass in itertools.count() for name in rng.sample(names, len(names)))
    return Plan(seed, tuple(prefixes), tuple(_round(rng, name) for name in itertools.islice(deck, round_count)))


def _round(rng, name):
    kind = KINDS[name]
    incident = Step(name, rng.choice(kind.victims), None if kind.is_slow else rng.choice(PAUSES_S))
    before = after = None
    # A lost copy does harm only if another member lacks commits too, and an election follows.
    overlap_share = 0.7 if kind.costs_copy else 0.35
    if not kind.needs_all and not kind.is_slow and rng.random() < overlap_share:
        before = Step(rng.choice(ORDINARY), rng.choice([role for role in STANDBYS if role != incident.victim]))
    present = [role for role in ROLES if role not in _away(before, incident)]
    if present and rng.random() < overlap_share:
        victim = PRIMARY if PRIMARY in present and rng.random() < 0.7 else rng.choice([*present, ALL])
        after = Step("kill-all" if victim == ALL else rng.choice(ORDINARY), victim, rng.choice(PAUSES_S))
    away = _away(before, incident, after)
    if rng.random() < 0.5:  # otherwise the node with the newest commits comes last
        rng.shuffle(away)
    return Round(before, incident, after, tuple(Step(RETURN, role, rng.choice((0, None, None))) for role in away))


def _away(*steps):
    """Return the roles in the order in which they have left."""
    return list(dict.fromkeys(role for step in steps if step and KINDS[step.kind].takes_away for role in step.roles))
