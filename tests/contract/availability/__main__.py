"""Put a Django shop with Celery through ordinary events, and compare what it sees with the bounds of each."""

import argparse
import collections
import contextlib
import itertools
import math
import os
import sys
import time
import traceback

from tests.contract.availability import features, pairs
from tests.contract.availability.bounds import excesses
from tests.contract.availability.events import EVENTS
from tests.contract.availability.trial import running_site

# The site cannot be trusted to go on.
BROKEN = "BROKEN"
# A server can log hundreds of lines after the one that explains a pair, which may not fail a second time.
LOG_LINE_COUNT = 5_000


def verdict_on(sight, bounds):
    counts, timings = excesses(sight.measured, bounds)
    return "FAILED" if counts else "SLOW" if timings else "passed", [sight.describe(), *counts, *timings]


def judge_event(site, name):
    return verdict_on(site.watch(EVENTS[name]), EVENTS[name].bounds)


def judge_pair(site, others, control, pair):
    """The times may be longer by the longest order at the control, which has the same work and no event."""
    others.wait_until_safe()
    began, notes = time.monotonic(), []
    event = pairs.event_of(pair, notes)
    sight = site.watch(event)
    others.check()
    slack_s = max(call.ended - call.began for call in control.since(began) if call.kind == "order")
    verdict, reasons = verdict_on(sight, event.bounds.with_slack(slack_s))
    failed = collections.Counter(call.kind for call in others.clients.since(began) if call.has_failed)
    beside = f"failed beside the shop: {dict(failed) or 'nothing'}; longest order at the control {slack_s:.1f} s"
    return verdict, [*reasons, beside, *notes]


def judged(title, site, judge, *arguments):
    """Return the title, the verdict and the reasons."""
    print(f"=== {title}, at {time.strftime('%X')}", flush=True)
    try:
        with site.rig.showing_logs(LOG_LINE_COUNT):
            return title, *judge(site, *arguments)
    except Exception:
        return title, BROKEN, [traceback.format_exc()]


def run_events(options):
    with running_site(options.programs) as site:
        for name in options.event or EVENTS:
            yield judged(name, site, judge_event, name)


def run_pairs(options):
    """A broken site is replaced."""
    deadline = time.monotonic() + 3_600 * options.hours
    seeds = itertools.islice(itertools.count(options.pairs), options.seeds or None)
    seeds = itertools.takewhile(lambda _seed: time.monotonic() < deadline, seeds)
    for first in seeds:
        with running_site(options.programs, features.SETTINGS) as site, contextlib.ExitStack() as stack:
            others, control = features.Features(site, stack), features.start_control(site.rig, stack)
            for seed in itertools.chain([first], seeds):
                pair = pairs.draw(seed)
                yield (result := judged(f"seed {seed} ({pair.describe()})", site, judge_pair, others, control, pair))
                if result[1] == BROKEN:
                    break


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__, epilog="The logs go to standard error.")
    parser.add_argument("--event", action="append", choices=EVENTS, help="only this one; may be repeated")
    parser.add_argument("--programs", help="the `bin` folder of PostgreSQL")
    parser.add_argument("--pairs", type=int, metavar="SEED", help="two events at once, beginning with this seed")
    parser.add_argument("--seeds", type=int, default=0, help="the number of pairs; by default no limit")
    parser.add_argument("--hours", type=float, default=math.inf, help="start no pair after this time")
    options = parser.parse_args(arguments)
    output, verdicts = sys.stdout, []
    with contextlib.redirect_stdout(sys.stderr):
        for title, verdict, reasons in (run_events if options.pairs is None else run_pairs)(options):
            verdicts.append(verdict)
            heading = f"{title}: {verdict} at a load of {os.getloadavg()[0]:.1f}"
            print(heading, *reasons, sep="\n  ", file=output, flush=True)
    print(f"{verdicts.count('passed')} passed, {len(verdicts) - verdicts.count('passed')} failed")
    return 0 if set(verdicts) == {"passed"} else 1


if __name__ == "__main__":
    sys.exit(main())
