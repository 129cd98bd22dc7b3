"""Put a Django shop with Celery through ordinary events, and compare what it sees with the bounds of each."""

import argparse
import contextlib
import os
import sys
import time
import traceback

from tests.contract.availability.bounds import excesses
from tests.contract.availability.events import EVENTS
from tests.contract.availability.trial import running_site


def judge(site, name):
    """Return the verdict on one event, and the reasons."""
    try:
        with site.rig.showing_logs():
            sight = site.watch(EVENTS[name])
    except Exception:
        return "FAILED", [traceback.format_exc()]
    counts, timings = excesses(sight.measured, EVENTS[name].bounds)
    verdict = "FAILED" if counts else "SLOW" if timings else "passed"
    return verdict, [sight.describe(), *counts, *timings]


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__, epilog="The logs go to standard error.")
    parser.add_argument("--event", action="append", choices=EVENTS, help="only this one; may be repeated")
    parser.add_argument("--programs", help="the `bin` folder of PostgreSQL")
    options = parser.parse_args(arguments)
    output, verdicts = sys.stdout, []
    with contextlib.redirect_stdout(sys.stderr), running_site(options.programs) as site:
        for name in options.event or EVENTS:
            print(f"=== {name}, at {time.strftime('%X')}", flush=True)
            verdict, reasons = judge(site, name)
            verdicts.append(verdict)
            print(
                f"{name}: {verdict} at a load of {os.getloadavg()[0]:.1f}",
                *reasons,
                sep="\n  ",
                file=output,
                flush=True,
            )
    print(f"{verdicts.count('passed')} passed, {len(verdicts) - verdicts.count('passed')} failed")
    return 0 if set(verdicts) == {"passed"} else 1


if __name__ == "__main__":
    sys.exit(main())
