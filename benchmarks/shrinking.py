"""Processor time to find the bugs of the examples, and to shrink and report them."""

import importlib
import os
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Any

from quorate.sim import campaign, settings

EXAMPLES = (
    ("simulated_redis", "test_shop", "test_the_customer_owes_what_was_ordered"),
    ("simulated_aiohttp", "test_service", "test_no_deposit_is_lost"),
)


def compare_shrinking(round_count: int) -> Iterator[str]:
    """Yield one line for each example. Every round searches other seeds."""
    os.environ["WITH_BUG"] = "1"
    for directory, module, name in EXAMPLES:
        sys.path.append(str(Path(__file__).parents[1] / "examples" / directory))
        test = getattr(importlib.import_module(module), name)
        rounds = [_times(test, first_seed=10_000 * number) for number in range(round_count)]
        finding, shrinking = (1000 * median(column) for column in zip(*rounds, strict=True))
        wins = sum(shrunk < found for found, shrunk in rounds)
        yield f"{directory}: finding {finding:.0f} ms, shrinking {shrinking:.0f} ms; less in {wins} of {round_count}"


def _times(test: Any, *, first_seed: int) -> tuple[float, float]:
    times = [time.process_time()]

    def note_time(_: object) -> bool:
        times.append(time.process_time())
        return True

    settings.is_first_failure = settings.on_report = note_time
    with suppress(AssertionError):
        campaign(test.__wrapped__, test.quorate_setup, range(first_seed, first_seed + 10_000))
    begun, found, reported = times
    return found - begun, reported - found
