"""Two events at once, drawn from a seed, with the bounds that follow from theirs. This needs no server."""

import contextlib
import operator
import random
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from quorate.postgresql.election import REPLAY_PATIENCE_S
from tests.contract.availability.bounds import Bounds
from tests.contract.availability.events import EVENTS, LOSS, SILENCE_S, UNNOTICED, Event

OFFSETS_S = (0, 0.3, 1, 2.5)
# A fault that is meant for a standby may meet a primary, if the other event moves that.
MEETS_PRIMARY = LOSS._replace(closed_port_count=1)


class Pair(NamedTuple):
    first: str
    second: str
    offset_s: float

    def describe(self):
        return f"{self.first}, and after {self.offset_s} s {self.second}"


def draw(seed):
    """A majority stays healthy, so at most one of the events takes a member."""
    rng = random.Random(seed)
    while True:
        names = rng.sample(sorted(EVENTS), 2)
        if not all(EVENTS[name].takes_member for name in names):
            return Pair(*names, rng.choice(OFFSETS_S))


def _bounds_beside(event, other):
    if event.takes_member and other.bounds.election_count and not event.bounds.failed_request_count:
        return _combined(max, min, event.bounds, MEETS_PRIMARY)
    return event.bounds


def _combined(harm, share, first, second):
    fields = zip(Bounds._fields, first, second, strict=True)
    return Bounds(*((share if name.endswith("_share") else harm)(one, other) for name, one, other in fields))


def bounds_of(pair):
    """The harms of the two may add up, but not multiply."""
    first, second = EVENTS[pair.first], EVENTS[pair.second]
    return _combined(operator.add, operator.mul, _bounds_beside(first, second), _bounds_beside(second, first))


def _disturbs(event):
    bounds = event.bounds
    is_slowing = bounds.write_share < UNNOTICED.write_share or bounds.write_s > REPLAY_PATIENCE_S
    return event.takes_member or is_slowing or bounds.election_count or bounds.failed_request_count


def event_of(pair, notes):
    """An event that disturbs the cluster may cut the other one short, as when a command refuses. `notes` gets that."""
    events = {pair.first: EVENTS[pair.first], pair.second: EVENTS[pair.second]}
    delays_s = {pair.first: 0, pair.second: pair.offset_s}

    def advance(name, steps, delay_s=0):
        [other] = [event for other_name, event in events.items() if other_name != name]
        time.sleep(delay_s)
        try:
            next(steps, None)
        except Exception as error:
            if not _disturbs(other):
                raise
            notes.append(f"{name} was cut short: {' '.join(str(error).split())[-300:] or type(error).__name__}")

    def action(rig, shop):
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(2) as threads:
            # One that takes a member may heal the cluster or move its primary, so it is prepared first.
            order = sorted(events, key=lambda name: not events[name].takes_member)
            actions = {name: stack.enter_context(contextlib.closing(events[name].action(rig, shop))) for name in order}
            for steps in actions.values():
                next(steps)
            yield
            for cause in [threads.submit(advance, name, steps, delays_s[name]) for name, steps in actions.items()]:
                cause.result()
            yield
            for name, steps in actions.items():
                advance(name, steps)

    bounds = bounds_of(pair)
    wait_s = max(event.wait_s for event in events.values())
    return Event(action, bounds, max(wait_s, SILENCE_S) if bounds.read_s > SILENCE_S else wait_s)
